//! The expressions of `computed` and `filter`.

use stoa_protocol::source::RecordFormat::Json;

use crate::support::*;

const RECORD: &str = r#"{"id":1,"price":19.99,"qty":3,"big":9007199254740993,"text":"100.10","nine":"9","no":null,
    "word":"abc","at":"2025-03-02T10:00:00+02:00","ms":1740909600000,"a":{"Größe":[4,5],"b.c":6},"unit price":7}"#;

fn compute(ty: &str, expression: &str) -> String {
    let reader = Reader::shaped(&source(Json), group("id:Int64", &format!("v:{ty}")), &format!("v: {expression}"));
    reader.map_or_else(|why| format!("refused: {why}"), |mut reader| reader.value(RECORD))
}

#[test]
fn results_are_exact_and_follow_sql() {
    for (ty, expression, expected) in [
        ("Decimal128(2)", "price * qty", "59.97"),
        ("Decimal128(2)", "text * qty - 0.1 - 0.2", "300.00"),
        ("Decimal128(2)", "big / 100", "90071992547409.93"),
        ("Decimal128(2)", "round(price / qty, 2)", "6.66"),
        ("Decimal128(2)", "round(-1.005, 2)", "-1.01"),
        ("Decimal128(2)", "12345678901234567890.12 + 1e-2", "12345678901234567890.13"),
        ("Int64", "big * 1000 + 1", "9007199254740993001"),
        ("Int64", "floor(-price) + ceil(price) * 10 + CAST(price AS Int64) % 10", "189"),
        ("Int64", r#"a.Größe[1] * a['b.c'] * "unit price""#, "210"),
        ("Int64", "floor(1799999999999999999 / 3600000000000)", "499999"),
        ("Decimal128(2)", "round(big / 7, 2)", "1286742750677284.71"),
        ("Decimal128(2)", "round(1 / qty * price, 2)", "6.66"),
        ("Int64", "qty / 0", "null"),
        ("Int64", "qty * missing", "null"),
        ("Int64", "coalesce(missing, no, qty, word * 2)", "3"),
        ("Int64", "CASE WHEN no THEN word * 2 ELSE greatest(qty, no, nine) END", "9"),
        ("Int64", "sqrt(nine) + hour(at)", "11"),
        ("Int64", "seconds_between(at, ms)", "7200"),
        ("String", "'it''s'", "it's"),
        ("Json", "coalesce(no, a.Größe)", "[4,5]"),
        ("Bool", "big > 9007199254740992 AND -0.5 < -0.25 AND text > nine AND text = 100.1", "true"),
        ("Bool", "text = '100.1' OR word = 1 OR word > 'b'", "false"),
        ("Bool", "at BETWEEN '2025-03-02' AND '2025-03-02T09:00:00Z' AND $timestamp > ms", "true"),
        ("Bool", "word > 1 AND qty = 4", "false"),
        ("Bool", "qty NOT IN (1, no)", "null"),
    ] {
        assert_eq!(compute(ty, expression), format!("1 v={expected}"), "{expression}");
    }
}

#[test]
fn a_result_that_does_not_fit_is_unusable() {
    for (ty, expression, expected) in [
        ("Int64", "big * big", "without loss"),
        ("Decimal128(2)", "price * 0.19", "without loss"),
        ("Decimal128(2)", "big * big * big / big", "not exact enough"),
        ("Int64", "coalesce(word * 2, 0)", "computed column v: `*` cannot be applied to ('abc', 2)"),
        ("Bool", "a = 1", "an object"),
    ] {
        assert_unusable(&compute(ty, expression), expected);
    }
}

#[test]
fn mistakes_that_need_no_record_are_refused() {
    for (options, expected) in [
        ("v: qty *", "column 6"),
        ("v: sum(qty)", "unknown function"),
        ("v: abs()", "cannot be applied"),
        ("v: 'a' * qty", "cannot be applied"),
        ("v: 'a'", "has type String"),
        ("v: hour(now())", "use $timestamp"),
        ("v: $index", "requires `explode`"),
        ("v: items[*].qty", "a field path"),
        ("w: 1", "not a key column or feature"),
        ("id: 1", "more than once"),
        ("filter: qty + 1", "a condition"),
        ("filter: $type = 'A'", "requires Avro or Protobuf"),
        ("filter: $op = 'c'", "debezium"),
        ("explode: $key", "the record's value"),
    ] {
        let error = Reader::shaped(&mapped(Json, &[("id", "$key")]), group("id:Int64", "v:Int64"), options).err();
        assert_has(&error.unwrap_or_default(), "", expected);
    }
}
