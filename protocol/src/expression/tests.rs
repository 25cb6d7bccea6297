//! Syntax, errors and limits. `python/tests/test_on_demand_model.py` compares random expressions with a model,
//! and `test_on_demand_functions.py` compares functions with DuckDB.

use super::*;
use crate::model::catalog::KeyColumn;
use crate::model::on_demand::{OnDemand, OnDemandFeature};
use crate::values::key::KeyType;
use crate::values::types::{FeatureType as T, ItemType};
use crate::values::value::Value;

fn stored() -> [(&'static str, T, Value); 12] {
    [
        ("n", T::Int16, Value::Int(-7)),
        ("end", T::Decimal128 { scale: 2 }, Value::Decimal128(1_999)),
        ("price", T::Decimal128 { scale: 18 }, Value::Decimal128(2_048_990_000_000_000_000_000)),
        ("tiny", T::Decimal128 { scale: 23 }, Value::Decimal128(-1)),
        ("v", T::FixedArray { items: 5 }, Value::FixedArray(vec![1.0, 2.0, 3.0, 4.0, 5.0])),
        ("wide", T::FixedArray { items: 4_096 }, Value::Null),
        ("a", T::Array(ItemType::Int16), Value::Array(vec![Value::Int(3), Value::Int(-7)])),
        ("days", T::Array(ItemType::Date), Value::Array(vec![Value::Date(0)])),
        ("rates", T::Array(ItemType::Float32), Value::Array([0.1, -0.1, 19.99].map(Value::Float32).into())),
        ("absent", T::Array(ItemType::Int8), Value::Null),
        ("doc", T::Json, Value::Null),
        ("s", T::String, Value::String("it's é".into())),
    ]
}

fn compile(expression: &str) -> Result<Program, CompileError> {
    let feature = OnDemandFeature { name: "f".into(), expression: expression.into(), description: String::new() };
    Program::compile(
        &OnDemand { inputs: Vec::new(), features: vec![feature] },
        stored().map(|(name, ty, _)| (name, ty)),
    )
}

fn evaluate(expression: &str) -> Value {
    let program = compile(expression).unwrap();
    let encoded = stored().map(|(_, ty, value)| {
        let mut bytes = Vec::new();
        value.encode(ty, &mut bytes).unwrap();
        (ty, (value != Value::Null).then_some(bytes))
    });
    let columns = program.evaluate(1, |source| match source {
        Source::Stored(at) => Vector::repeat(encoded[at].0, encoded[at].1.as_deref(), 1),
        _ => Vector::Int(vec![Some(-1)]),
    });
    columns.unwrap()[0].value(0).map_or(Value::Null, |bytes| Value::decode(program.outputs()[0].ty, bytes).unwrap())
}

#[test]
fn a_decimal_is_compared_by_its_digits() {
    for (expression, expected) in [
        ("price = 2048.99", true),
        ("price = 2048.990000000000000001", false),
        ("2048.990000000000000001 > price", true),
        ("price BETWEEN 2048.98 AND 204898.9999999999999999e-2", false),
        ("price NOT IN (2048.990000000000000001, n) AND tiny = -1e-23", true),
        ("tiny > -1e308 AND tiny < 1e-300", true),
        ("CAST(price AS Float64) = 2048.990000000000000001", true),
    ] {
        assert_eq!(evaluate(expression), Value::Bool(expected), "{expression}");
    }
}

#[test]
fn precedence_literals_and_nulls_follow_sql() {
    for (expression, expected) in [
        ("1 + 2 * 3 - 4 - -N % 4", Value::Int(0)),
        ("n / 2 / .5e+1 -- a comment\n", Value::Float64(-0.7)),
        ("TRUE or true AND false", Value::Bool(true)),
        ("NOT n = 1 AND FALSE", Value::Bool(false)),
        ("n + 1 NOT BETWEEN -5 AND 0 AND wide IS NULL", Value::Bool(true)),
        ("n NOT IN (1, NULL)", Value::Null),
        ("CASE s WHEN 'it''s é' THEN '' WHEN 'END' THEN NULL END", Value::String(String::new())),
        ("coalesce(NULL, NULL, \"end\", 0)", Value::Float64(19.99)),
        ("price = 2048.99 AND tiny = -1e-23", Value::Bool(true)),
        ("(CAST(dot(v, v) AS real))", Value::Float32(55.0)),
        ("CAST(1e39 AS Float32)", Value::Null),
        ("CAST(9223372036854775808.0 AS Int64)", Value::Null),
        ("(-9223372036854775807 - 1) % -1", Value::Int(0)),
        ("power(NULL, 0)", Value::Null),
        ("hour(now()) * 10 + isodow(now())", Value::Int(233)),
        ("'n' || n + 1 || '' = 'n-6'", Value::Bool(true)),
        ("array_position(a, n) * len(a)", Value::Int(4)),
        ("absent IS NULL AND a IS NOT NULL", Value::Bool(true)),
        ("list_position(rates, 0.1) * 10 + list_position(rates, -0.1)", Value::Int(12)),
        ("list_position(rates, \"end\")", Value::Int(3)),
        ("list_contains(rates, CAST(0.1 AS DOUBLE))", Value::Bool(false)),
        ("list_cosine_similarity(a, v)", Value::Null),
        ("round(coalesce(tiny, 0) + 1.005, 2)", Value::Float64(1.01)),
        ("round(CAST(tiny AS DOUBLE) + 1.005, 2)", Value::Float64(1.0)),
        ("round(9223372036854775807, -1)", Value::Null),
        ("round(n, -9223372036854775807 - 1)", Value::Int(0)),
        ("substr(s, 6, 9223372036854775807) || right(s, -9223372036854775807 - 1)", Value::String("é".into())),
        ("minute(now() AT TIME ZONE 'asia/kolkata')", Value::Int(29)),
    ] {
        assert_eq!(evaluate(expression), expected, "{expression}");
    }
}

#[test]
fn errors_have_a_line_and_column() {
    for (expression, line, column, message) in [
        ("", 1, 1, "expected a value, found the end"),
        ("n +\n  'é' * 2", 2, 7, "`*` cannot be applied to (String, Int64)"),
        ("n n", 1, 3, "expected an operator, found `n`"),
        ("(n\n", 1, 3, "expected `)`"),
        ("s = 'a''", 1, 5, "the quote is not closed"),
        ("n; DROP", 1, 2, "unexpected character `;`"),
        ("9223372036854775808", 1, 1, "expected an Int64 or Float64 number"),
        ("1 + f", 1, 5, "`f` is not a stored feature"),
        ("log(n)", 1, 1, "unknown function `log`; the functions are abs, acos, asin"),
        ("doc IS NULL", 1, 1, "`doc` has type Json"),
        ("dot(v, wide)", 1, 1, "`dot` cannot be applied"),
        ("dot(NULL, NULL)", 1, 1, "`dot` cannot be applied"),
        ("v = v", 1, 3, "`=` cannot be applied"),
        ("CASE WHEN TRUE THEN s ELSE 1 END", 1, 6, "`CASE` cannot be applied to (Bool, String, Int64)"),
        ("v", 1, 1, "the result must be"),
        ("a", 1, 1, "the result must be"),
        ("dot(a, a)", 1, 1, "`dot` takes two FixedArray values"),
        ("len(coalesce(a, a))", 1, 5, "`coalesce` cannot be applied"),
        ("array_has(a, s)", 1, 1, "`array_has` cannot be applied to (Array<Int16>, String); it takes an array and"),
        ("list_distance(v, wide)", 1, 1, "`list_distance` cannot be applied"),
        ("len()", 1, 1, "`len` cannot be applied"),
        ("s || 1.5", 1, 3, "`||` cannot be applied"),
        ("hour(timezone('Europe/Bonn', now()))", 1, 15, "unknown time zone"),
        ("hour(timezone('Etc/Unknown', now()))", 1, 15, "unknown time zone"),
        ("hour(timezone(s, now()))", 1, 15, "unknown time zone"),
        ("now() < now() AT TIME ZONE 'UTC'", 1, 15, "a local time can only"),
        ("day(timezone('UTC', least(now(), list_extract(days, 1))))", 1, 5, "a Date has no time zone"),
    ] {
        let Err(CompileError::Expression(_, error)) = compile(expression) else { panic!("{expression} compiled") };
        assert_eq!((error.line, error.column), (line, column), "{expression}");
        assert!(error.message.starts_with(message), "{error}");
    }
}

#[test]
fn limits_are_exact() {
    let check = |make: fn(usize) -> String, limit, message| {
        compile(&make(limit)).unwrap();
        let error = compile(&make(limit + 1)).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    };
    check(|bytes| format!("{:bytes$}", "n"), EXPRESSION_BYTES_MAX, "the limit is 4096");
    check(|depth| "- ".repeat(depth - 1) + "n", EXPRESSION_DEPTH_MAX, "32 levels");
    check(|terms| vec!["n"; terms].join("+"), OPERATIONS_MAX, "1024 operations");
    check(|terms| vec!["dot(wide, wide)"; terms].join("+"), 7, "1024 operations");
    check(|calls| format!("least(s{})", ",s".repeat(calls)), 31, "1024 operations");
    check(|calls| format!("coalesce(s{})", ",s".repeat(calls)), 1_023, "1024 operations");
    check(|bytes| format!("'{:bytes$}' IN (s{})", "", ",s".repeat(99)), 128, "1024 operations");
    check(|terms| vec!["len(a) + len(s)"; terms].join("+"), 15, "1024 operations");

    let (program, long) = (compile("s").unwrap(), vec![b'a'; STRING_RESULT_BYTES_MAX / 512]);
    let fits = |rows| program.evaluate(rows, |_| Vector::repeat(T::String, Some(&long), rows)).is_ok();
    assert!(fits(512) && !fits(513));
}

#[test]
fn built_strings_are_bounded() {
    let fits = |expression, bytes, rows| {
        let (program, text) = (compile(expression).unwrap(), vec![b'a'; bytes]);
        program.evaluate(rows, |_| Vector::repeat(T::String, Some(&text), rows)).is_ok()
    };
    assert_eq!([5_792, 5_793, 65_536].map(|bytes| fits("replace(s, 'a', s)", bytes, 1)), [true, false, false]);
    assert_eq!([256, 257].map(|rows| fits("s || s || '' IS NULL", 32_768, rows)), [true, false]);
}

#[test]
fn a_long_string_affects_only_its_row() {
    let text = vec![b'a'; 32_769];
    let lengths = |expression| {
        let program = compile(expression).unwrap();
        let strings = |_| Vector::Bytes([32_769, 32_768, 1].map(|bytes| Some(&text[..bytes])).into());
        let column = program.evaluate(3, strings).unwrap().remove(0);
        [0, 1, 2].map(|row| column.value(row).map(<[u8]>::len))
    };
    assert_eq!(lengths("concat(s, s, '')"), [None, Some(65_536), Some(2)]);
    assert_eq!(lengths("substr(replace(s, 'a', 'abc'), 98301)"), [Some(7), Some(4), Some(0)]);
}

#[test]
fn other_columns_hide_keys() {
    let feature = OnDemandFeature { name: "f".into(), expression: "a + b + c".into(), description: String::new() };
    let inputs = vec![crate::model::on_demand::RequestInput { name: "b".into(), ty: T::Int8 }];
    let keys = ["a", "b", "c"].map(|name| KeyColumn { name: name.into(), ty: KeyType::Int8 });
    let definition = OnDemand { inputs, features: vec![feature] };
    let program = Program::compile_with_keys(&definition, [("a", T::Int8)], &keys).unwrap();
    let used = Vec::from_iter(program.outputs()[0].sources.iter().map(|source| program.key(*source)));
    assert_eq!(used, [None, None, Some(&keys[2])]);
}

/// Replicas must agree on which zones exist. If an update of the database adds one, gate it on a cluster version.
#[test]
fn the_set_of_time_zones_is_fixed() {
    assert_eq!(jiff::tz::TimeZoneDatabase::bundled().available().count(), 598);
}

#[test]
fn sources_share_the_scalar_functions() {
    for (text, expected) in [
        ("upper(trim(' é ')) || x", "'É1234'"),
        ("split_part('a-7', '-', -1) + len(x)", "11"),
        ("concat(NULL, 'a', NULL, substring(x, 2, 2))", "'a23'"),
        ("replace('a', 'a', NULL)", "NULL"),
        ("replace('a', NULL, left(x, lower('A')))", "`left` cannot be applied to (1234, 'a')"),
        ("cos(pi())", "-1.0"),
        ("year(x)", "1970"),
        ("array_has(x, 1)", "`array_has` is not available in sources"),
        ("hour(x AT TIME ZONE 'UTC')", "time zones are not available in sources"),
    ] {
        let result = RecordExpression::compile(text)
            .map(|of| of.evaluate(|_| Scalar::Exact(1_234.into()), |text| text.parse().ok()).to_string());
        let result = result.unwrap_or_else(|error| error.message);
        assert!(result.starts_with(expected), "{text}: {result}");
    }
}

#[test]
fn filters_and_checks_refuse_functions() {
    let group = crate::model::catalog::FeatureGroup::simple(1, "g", &[("id", KeyType::Bool)], &[("s", T::String)]);
    for text in ["lower(s) = 'a'", "s || s = 'a'", "contains(s, 'a')", "pi() > 3"] {
        assert!(Filter::compile(text, &group.features).unwrap_err().message.starts_with("a filter can only"));
        let error = predicate::Predicate::compile(text, &group.features).err().unwrap();
        assert!(error.message.starts_with("a check can only"));
    }
}

/// Evaluates an expression for these values of `s`, with `n` = 2. Returns the results and the number of polls.
fn evaluate_rows(expression: &str, texts: &[&str]) -> (Vec<Option<Vec<u8>>>, usize) {
    let (program, polls) = (compile(expression).unwrap(), std::cell::Cell::new(0));
    let columns = program.evaluate_until(texts.len(), load(texts), &|| {
        polls.set(polls.get() + 1);
        false
    });
    let column = columns.unwrap().remove(0);
    ((0..texts.len()).map(|row| column.value(row).map(<[u8]>::to_vec)).collect(), polls.get())
}

/// An empty text stands for null. The other bytes also serve as the items of arrays.
fn load<'a>(texts: &'a [&'a str]) -> impl Fn(Source) -> Vector<'a> {
    move |source| match source {
        Source::Stored(0) => Vector::Int(vec![Some(2); texts.len()]),
        _ => Vector::Bytes(texts.iter().map(|text| (!text.is_empty()).then_some(text.as_bytes())).collect()),
    }
}

const LINEAR: [&str; 8] = [
    "trim(s, left(s, n))",
    "ltrim(s, 'a😀')",
    "rtrim('abé😀', s)",
    "strpos(s, 'é')",
    "contains(s, 'b')",
    "replace(s, 'a', s)",
    "list_position(absent, 98)",
    "list_distance(absent, absent)",
];

#[test]
fn a_result_does_not_depend_on_the_other_rows() {
    let samples = ["abba", "😀é😀a", "", "ébcd", "é😀", "ca"];
    for expression in LINEAR {
        let alone = samples.map(|text| evaluate_rows(expression, &[text]).0.remove(0));
        // With the longest run, all rows have the same arguments.
        for run in [1, 7, 600] {
            let sample = |row: usize| row / run % samples.len();
            let (results, _) = evaluate_rows(expression, &Vec::from_iter((0..600).map(|row| samples[sample(row)])));
            assert_eq!(results, Vec::from_iter((0..600).map(|row| alone[sample(row)].clone())), "{expression}");
        }
    }
    assert_eq!(evaluate("trim('😀éaéb😀', 'bé😀')"), Value::String("a".into()));
}

#[test]
fn long_functions_can_be_interrupted_and_compute_equal_rows_once() {
    let different = Vec::from_iter(["ab", "ba"].into_iter().cycle().take(4_096));
    for expression in LINEAR {
        let [one, same, all] =
            [&["ab"][..], &["ab"; 4_096], &different].map(|texts| evaluate_rows(expression, texts).1);
        assert!(same == one && all >= one + 15, "{expression}: {one}, {same} and {all} polls");
        let program = compile(expression).unwrap();
        for stop in [1, all] {
            let left = std::cell::Cell::new(stop);
            let result =
                program.evaluate_until(different.len(), load(&different), &|| left.replace(left.get() - 1) == 1);
            assert_eq!(result.err(), Some(EvaluationError::Interrupted), "{expression}");
        }
    }
}

#[test]
fn the_cost_follows_the_bytes_that_are_read_and_built() {
    let cost = |expression, texts: &[&str]| compile(expression).unwrap().cost(texts.len(), load(texts));
    let long = "a".repeat(2_000);
    let [short, long] = [["ab", "ba"], [&long[..1_000], &long[1_000..]]].map(|two| two.repeat(500));
    for expression in LINEAR {
        assert!(cost(expression, &long).cpu > 10 * cost(expression, &short).cpu, "{expression}");
        assert!(cost(expression, &short).cpu < std::time::Duration::from_millis(1), "{expression}");
    }
    assert!(cost("length(s)", &long).cpu > 100 * cost("length(s)", &[long[0]; 1_000]).cpu);
    // The strings that each builds and returns, for 1 MB of arguments.
    for (expression, bytes) in [
        ("s IS NULL", 0),
        ("coalesce(s, '')", 1_000_000),
        ("length(s || s)", 2_000_000),
        ("length(upper(s))", 1_500_000),
        ("replace(s, 'a', 'abcde')", 10_000_000),
        ("length(replace(s, 'a', s))", STRING_RESULT_BYTES_MAX),
    ] {
        let estimate = cost(expression, &long).bytes;
        assert!((bytes..2 * bytes + 200_000).contains(&estimate), "{expression}: {estimate}");
    }
}
