//! Constant tables, their functions and limits. `python/tests/test_encoders.py` compares fits with scikit-learn.

use super::program::Step;
use super::*;
use crate::model::encoders::{ConstantTable, FittedOn};
use crate::model::on_demand::{OnDemand, OnDemandFeature};
use crate::values::types::FeatureType as T;
use crate::values::value::Value;

const STORED: [(&str, T); 3] = [("s", T::String), ("n", T::Int64), ("x", T::Float64)];

fn feature(name: &str, expression: &str) -> OnDemandFeature {
    OnDemandFeature { name: name.into(), expression: expression.into(), description: String::new() }
}

fn table(values: &str) -> OnDemandFeature {
    feature("table:t", values)
}

fn integers(count: usize) -> String {
    Vec::from_iter((0..count).map(|number| number.to_string())).join(",")
}

fn compile(features: Vec<OnDemandFeature>) -> Result<Program, CompileError> {
    Program::compile(&OnDemand { inputs: Vec::new(), features }, STORED)
}

/// The last feature, for these values of its one source.
fn evaluate(features: Vec<OnDemandFeature>, values: &Vector<'_>) -> Vec<Value> {
    let program = compile(features).unwrap();
    let (ty, columns) = (program.outputs().last().unwrap().ty, program.evaluate(values.rows(), |_| values.clone()));
    let column = columns.unwrap().pop().unwrap();
    let decode = |row| column.value(row).map_or(Value::Null, |bytes| Value::decode(ty, bytes).unwrap());
    (0..values.rows()).map(decode).collect()
}

fn texts<'a>(values: &[Option<&'a str>]) -> Vector<'a> {
    Vector::Bytes(values.iter().map(|value| value.map(str::as_bytes)).collect())
}

fn codes<const N: usize>(codes: [Option<i64>; N]) -> [Value; N] {
    codes.map(|code| code.map_or(Value::Null, Value::Int))
}

#[test]
fn unknown_values_and_nulls_have_defined_results() {
    let values = texts(&[Some("it's"), Some(""), Some("B"), None]);
    let of = |expression, list| evaluate(vec![feature("f", expression), table(list)], &values);
    assert_eq!(of("ordinal(s, t)", "'','b','it''s'"), codes([Some(2), Some(0), Some(-1), None]));
    assert_eq!(of("ordinal(s, t)", "NULL"), codes([Some(-1), Some(-1), Some(-1), Some(0)]));
    let rows = |rows: [[f32; 2]; 4]| rows.map(|row| Value::FixedArray(row.into()));
    assert_eq!(of("one_hot(s, t)", "'','it''s'"), rows([[0., 1.], [1., 0.], [0., 0.], [0., 0.]]));
    assert_eq!(of("one_hot(s, t)", "'B',NULL"), rows([[0., 0.], [0., 0.], [1., 0.], [0., 1.]]));

    let numbers = Vector::Int(vec![Some(i64::MIN), Some(7), Some(8), None]);
    let of = |expression, list| evaluate(vec![feature("f", expression), table(list)], &numbers);
    assert_eq!(of("ordinal(n, t)", "7,-9223372036854775808"), codes([Some(1), Some(0), Some(-1), None]));
    assert_eq!(of("bucket(n, t)", "-1e-7,7.5,8"), codes([Some(0), Some(1), Some(3), None]));
}

#[test]
fn interpolation_is_constant_beyond_its_points() {
    let features = vec![feature("f", "interpolate(x, t, u)"), table("1,2,4"), feature("table:u", "0,10,11")];
    let found = evaluate(features, &Vector::Float(vec![-5.0, 1.5, 2.0, 3.0, 4.0, 9.0, f64::NAN]));
    assert_eq!(found[..6], [0.0, 5.0, 10.0, 10.5, 11.0, 11.0].map(Value::Float64));
    assert_eq!(found[6], Value::Null);
}

#[test]
fn every_value_of_the_largest_table_is_found() {
    let words = Vec::from_iter((0..10_000).map(|number| format!("w{number}")));
    let entry = ConstantTable::new("t", words.iter().cloned().map(Value::String).collect()).unwrap().to_entry();
    let values = texts(&Vec::from_iter(words.iter().map(|word| Some(word.as_str()))));
    let expected = Vec::from_iter((0..10_000).map(Value::Int));
    assert_eq!(evaluate(vec![feature("f", "ordinal(s, t)"), entry], &values), expected);
}

#[test]
fn hashes_are_those_of_murmur3() {
    // Published test vectors, as signed integers.
    let hashes =
        [("", 0), ("foo", -156_908_512), ("test", 0xba6b_d213_u32.cast_signed()), ("Hello, world!", -1_070_186_941)];
    for (text, hash) in hashes {
        let found = evaluate(vec![feature("f", "hash_bucket(s, 1000003)")], &texts(&[Some(text), None]));
        assert_eq!(found, codes([Some(i64::from(hash).abs() % 1_000_003), None]), "{text}");
    }
    assert_eq!(
        evaluate(vec![feature("f", "hash_bucket(n, 99991)")], &Vector::Int(vec![Some(-12), Some(3)])),
        evaluate(vec![feature("f", "hash_bucket(s, 99991)")], &texts(&[Some("-12"), Some("3")]))
    );
}

#[test]
fn a_fused_scaling_has_the_bits_of_its_separate_operations() {
    let floats = Vector::Float(vec![f64::NAN, -0.0, 0.0, 0.1, -7.0, 1e39, f64::MAX, f64::MIN, 5e-324]);
    let integers = Vector::Int(vec![None, Some(0), Some(-3), Some(i64::MAX), Some(16_777_217)]);
    let forms = [
        "_",
        "coalesce(_, -1.5)",
        "_ - 1e308",
        "_ + 0.0",
        "(_ + 0.7) / 0.3",
        "_ / 0.0",
        "(_ - -1e308) / 1e300",
        "(coalesce(_, 0.3) - 0.1) / 3.0",
    ];
    for (name, values) in [("x", floats), ("n", integers)] {
        for form in forms.map(|form| form.replace('_', name)) {
            let fused = || vec![feature("f", &format!("CAST({form} AS Float32)"))];
            let steps = compile(fused()).unwrap().steps;
            assert!(steps.iter().all(|step| matches!(step, Step::Load(..) | Step::Scale(..) | Step::Skip)), "{form}");
            let separate = vec![feature("f", &format!("CAST(coalesce({form}, NULL) AS Float32)"))];
            let [fused, separate] = [fused(), separate].map(|features| format!("{:?}", evaluate(features, &values)));
            assert_eq!(fused, separate, "{form}");
        }
    }
}

#[test]
fn a_hidden_feature_is_computed_but_not_returned() {
    let features = || vec![feature("h", "n + 1").hidden(), feature("f", "ordinal(h, t)"), table("5,8")];
    let program = compile(features()).unwrap();
    assert_eq!(Vec::from_iter(program.outputs().iter().map(|of| (&of.name[..], of.sources.len()))), [("f", 1)]);
    assert_eq!(evaluate(features(), &Vector::Int(vec![Some(7)])), [Value::Int(1)]);
}

#[test]
fn the_cost_includes_one_hot_columns() {
    let program = compile(vec![feature("f", "one_hot(n, t)"), table(&integers(256))]).unwrap();
    assert!(program.cost(4_096, |_| unreachable!("no source is a string")).bytes > 4_096 * 256 * 4);
}

#[test]
fn invalid_tables_and_calls_are_refused_with_their_cause() {
    let with = |expression, list: &str| vec![feature("f", expression), table(list)];
    let wide = (0..9).map(|at| feature(&format!("f{at}"), "one_hot(n, t)")).chain([table(&integers(256))]);
    let many = |count, list: String| {
        let tables = (0..count).map(move |at| feature(&format!("table:t{at}"), &list));
        Vec::from_iter([feature("f", "n")].into_iter().chain(tables))
    };
    let fit = FittedOn::new("p/set", 1, vec!["other".into()]).unwrap().to_entry();
    for (features, cause) in [
        (with("ordinal(n, t)", &integers(10_001)), "1 to 10000; store the codes in a feature group"),
        (with("one_hot(n, t)", &integers(257)), "takes up to 256; use `ordinal`, or store the codes"),
        (wide.collect(), "2048 one-hot columns"),
        (many(129, "1".into()), "number of tables"),
        (many(11, integers(10_000)), "number of values in the view's tables"),
        (many(22, integers(10_000)), "size of the view's tables"),
        (with("ordinal(s, t)", &format!("'{}'", "a".repeat(1_025))), "up to 1024 bytes"),
        (with("ordinal(s, t)", "'a','a'"), "only once"),
        (with("ordinal(s, t)", "'a',1"), "a string in quotes"),
        (with("ordinal(s, t)", "'a' 'b'"), "malformed"),
        (with("ordinal(s, t)", ""), "malformed"),
        (with("bucket(x, t)", "1e999"), "finite"),
        (with("ordinal(s, t)", "1"), "cannot look up String"),
        (with("ordinal(x, t)", "1.5"), "cannot look up Float64"),
        (with("bucket(x, t)", "2,1"), "ascending"),
        (with("bucket(x, t)", "1,NULL"), "ascending"),
        (with("bucket(s, t)", "1"), "takes a number"),
        (with("ordinal(n, n)", "1"), "not `n`"),
        (with("ordinal(n)", "1"), "takes a value and the name"),
        (with("interpolate(x, t)", "1"), "names of two"),
        ([with("interpolate(x, t, u)", "1"), vec![feature("table:u", "1,2")]].concat(), "same length"),
        (with("t + 1", "1"), "can only follow the value"),
        (with("n", "1"), "unused (t)"),
        (vec![feature("h", "n").hidden()], "unused (h)"),
        (vec![feature("t", "ordinal(n, t)"), table("1")], "unique"),
        (vec![table("1"), feature("f", "ordinal(n, t)")], "features, then tables"),
        (vec![feature("f", "n"), fit], "values_of"),
        (vec![feature("f", "hash_bucket(s, 0)")], "literal from 1 to 16777216"),
        (vec![feature("f", "hash_bucket(s, n)")], "literal from 1 to 16777216"),
        (vec![feature("f", "hash_bucket(x, 8)")], "a String or an integer"),
    ] {
        let error = compile(features).map(drop).unwrap_err().to_string();
        assert!(error.contains(cause), "{error} lacks {cause}");
    }
}
