//! Conversions to the types of features.

use stoa_protocol::source::RecordFormat::Json;

use crate::support::*;

fn convert(ty: &str, json: &str) -> String {
    Reader::new(&source(Json), group("id:Int64", &format!("v:{ty}"))).value(format!(r#"{{"id":1,"v":{json}}}"#))
}

#[test]
fn values_convert_without_loss() {
    for (ty, json, expected) in [
        ("Int8", "3.0", "3"),
        ("Int32", r#"" 42 ""#, "42"),
        ("Int32", "true", "1"),
        ("Int32", "NaN", "null"),
        ("Int32", r#""""#, "null"),
        ("Int64", "-9223372036854775808", "-9223372036854775808"),
        ("Int64", "1E+12", "1000000000000"),
        ("Bool", "0", "false"),
        ("Bool", r#""yes""#, "true"),
        ("Float64", "NaN", "NaN"),
        ("Float32", "-Infinity", "-inf"),
        ("Float64", r#""1,234.5""#, "1234.5"),
        ("Float64", "18446744073709551616", "1.8446744073709552e19"),
        ("Decimal128(2)", "12345678901234567890123.45", "12345678901234567890123.45"),
        ("Decimal128(2)", r#""19.9""#, "19.90"),
        ("Decimal128(2)", "7", "7.00"),
        ("Date", r#""31/12/2024""#, "2024-12-31"),
        ("Date", "20241231", "2024-12-31"),
        ("Timestamp", "1709337600.000001", "2024-03-02T00:00:00.000001Z"),
        ("Timestamp", r#""1709337600000""#, "2024-03-02T00:00:00Z"),
        ("String", "1.50", "1.50"),
        ("String", r#""NULL""#, "NULL"),
        ("String", r#""""#, ""),
        ("String", "NaN", "null"),
        ("Binary", r#""0xDEAD""#, "dead"),
        ("Binary", r#""00000000-0000-0000-0000-0000000000ff""#, "000000000000000000000000000000ff"),
        ("Json", r#"{"a": [1.10, NaN, "\n"]}"#, r#"{"a":[1.10,null,"\n"]}"#),
        ("Json", r#""{\"a\": 1}""#, r#"{"a": 1}"#),
        ("Json", r#""{oops""#, r#""{oops""#),
        ("Array<Int8>", r#"[1, 2.0, "3"]"#, "[1, 2, 3]"),
        ("Array<Int8>", r#""[1, 2]""#, "[1, 2]"),
        ("FixedArray<Float32,2>", "[0.1, 2]", "[0.1, 2]"),
    ] {
        assert_eq!(convert(ty, json), format!("1 v={expected}"), "{json} as {ty}");
    }
}

#[test]
fn values_that_would_change_are_unusable() {
    for (ty, json, reason) in [
        ("Int8", "128", "out of range"),
        ("Int8", r#""128""#, "out of range"),
        ("Int32", "3.5", "without loss"),
        ("Int64", "9223372036854775808", "without loss"),
        ("Int64", "1.2345678901234568e17", "without loss"),
        ("Int64", "Infinity", "without loss"),
        ("Bool", "2", "without loss"),
        ("Float32", "1e39", "without loss"),
        ("Float64", r#""1,234""#, "ambiguous"),
        ("Float64", "{}", "found an object"),
        ("Decimal128(2)", "0.001", "without loss"),
        ("Decimal128(38)", "2", "without loss"),
        ("Date", r#""03/04/2026""#, "ambiguous"),
        ("Date", r#""2024-03-02T10:00:00Z""#, "time of day"),
        ("Date", "19800", "ambiguous"),
        ("Timestamp", "864000", "the feature's `unit`"),
        ("String", "[]", "Json feature"),
        ("Binary", r#""3q0=""#, "hexadecimal"),
        ("Array<Int8>", "[1, null]", "item 1: array items cannot be null"),
        ("Array<Int8>", r#""[300]""#, "out of range"),
        ("FixedArray<Float32,2>", "[1]", "found 1 items"),
    ] {
        assert_unusable(&convert(ty, json), reason);
    }
}
