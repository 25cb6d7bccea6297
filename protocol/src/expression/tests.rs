//! Syntax, errors and limits. `python/tests/test_on_demand_model.py` compares random expressions with a model.

use super::*;
use crate::on_demand::{OnDemand, OnDemandFeature};
use crate::{FeatureType as T, Value};

fn stored() -> [(&'static str, T, Value); 8] {
    [
        ("n", T::Int16, Value::Int(-7)),
        ("end", T::Decimal128 { scale: 2 }, Value::Decimal128(1_999)),
        ("price", T::Decimal128 { scale: 18 }, Value::Decimal128(2_048_990_000_000_000_000_000)),
        ("tiny", T::Decimal128 { scale: 23 }, Value::Decimal128(-1)),
        ("v", T::FixedArray { items: 5 }, Value::FixedArray(vec![1.0, 2.0, 3.0, 4.0, 5.0])),
        ("wide", T::FixedArray { items: 4_096 }, Value::Null),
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
        ("log(n)", 1, 1, "unknown function `log`; the functions are abs, ceil"),
        ("doc IS NULL", 1, 1, "`doc` has type Json"),
        ("dot(v, wide)", 1, 1, "`dot` cannot be applied"),
        ("dot(NULL, NULL)", 1, 1, "`dot` cannot be applied"),
        ("v = v", 1, 3, "`=` cannot be applied"),
        ("CASE WHEN TRUE THEN s ELSE 1 END", 1, 6, "`CASE` cannot be applied to (Bool, String, Int64)"),
        ("v", 1, 1, "the result must be"),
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

    let (program, long) = (compile("s").unwrap(), vec![b'a'; STRING_RESULT_BYTES_MAX / 512]);
    let fits = |rows| program.evaluate(rows, |_| Vector::repeat(T::String, Some(&long), rows)).is_ok();
    assert!(fits(512) && !fits(513));
}
