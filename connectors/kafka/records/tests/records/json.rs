//! JSON as producers write it.

use stoa_protocol::source::RecordFormat::Json;

use crate::support::*;

fn reader() -> Reader {
    Reader::new(&source(Json), group("id:Int64", "name:String price:Float64"))
}

#[test]
fn absent_fields_are_left_out_and_nulls_are_written() {
    let mut reader = reader();
    assert_eq!(reader.value(r#"{"id": 1, "name": "tea", "price": 2.5, "x": [{}]}"#), "1 name=tea price=2.5");
    assert_eq!(reader.value(r#"{"price":null,"id":2}"#), "2 price=null");
    assert_eq!(reader.value(" {\"name\":\"a\\n\\u00e9\\ud83d\\ude00\\\"z\",\"i\\u0064\":3}\n"), "3 name=a\né😀\"z");
}

#[test]
fn byte_order_marks_utf16_and_registry_framing_are_accepted() {
    let text = r#"{"id":1,"name":"é"}"#;
    let marked = format!("\u{feff}{text}");
    let mut values = vec![marked.clone().into_bytes(), [b"\0\0\0\0\x07", text.as_bytes()].concat()];
    for text in [text, &marked] {
        values.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
        values.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
    }
    for value in values {
        assert_eq!(reader().value(&value), "1 name=é", "{value:?}");
    }
}

#[test]
fn malformed_json_is_unusable() {
    for value in [
        &b""[..],
        b"\0",
        b"\0\0\0\0\x07garbage",
        b"{'id':1}",
        br#"{"id":1,"price":2"#,
        br#"{"id":1,"price":2,}"#,
        br#"{"id":01,"price":2}"#,
        br#"{"id":1,"price":2.}"#,
        br#"{"id":1,"price":2}{}"#,
        br#"{"id":1 "price":2}"#,
        b"{\"id\":1,\"name\":\"\xe9\"}",
        br#"{"id":1,"name":"\q"}"#,
        br#"{"id":1,"name":"\u12"}"#,
        br#"{,"id":1}"#,
    ] {
        assert_unusable(&reader().value(value), "invalid JSON");
    }
    assert_unusable(&reader().value("[".repeat(1_000_000)), "nesting");
    assert_unusable(&reader().value(format!("[{}0]", "0,".repeat(600_000))), "524,288 values");
    assert_unusable(&reader().value("null"), "null instead of an object");
    assert_unusable(&reader().value(r#""{\"id\":1}""#), "encoded twice");
}

#[test]
fn an_unpaired_surrogate_matters_only_in_a_needed_field() {
    assert_eq!(reader().value(r#"{"id":1,"price":1,"note":"\ud83d"}"#), "1 price=1");
    assert_unusable(&reader().value(r#"{"id":1,"name":"\ud83d"}"#), "surrogate");
}

#[test]
fn kafka_connect_wrappers_give_values_their_logical_types() {
    let value = r#"{"schema":{"type":"struct","fields":[
        {"type":"int64","field":"id"},
        {"type":"bytes","name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"},"field":"price"},
        {"type":"array","items":{"type":"int32","name":"org.apache.kafka.connect.data.Date"},"field":"days"},
        {"type":"int64","name":"org.apache.kafka.connect.data.Timestamp","field":"seen"},
        {"type":"bytes","field":"raw"}]},
        "payload":{"seen":1000,"id":1,"price":"+DE=","days":[1],"raw":"3q0="}}"#;
    let group = group("id:Int64", "price:Decimal128(3) days:Array<Date> seen:Timestamp raw:Binary");
    let mut reader = Reader::new(&source(Json), group);
    assert_eq!(reader.value(value), r#"1 price=-19.990 days=["1970-01-02"] seen=1970-01-01T00:00:01Z raw=dead"#);
    assert_eq!(reader.keyed("1", r#"{"schema":null,"payload":null}"#), "delete 1");
}

#[test]
fn a_wide_schema_over_many_items_takes_bounded_time() {
    let (fields, items) = (r#"{"field":"x"},"#.repeat(20_000), "{},".repeat(100_000));
    let schema = format!(r#"{{"type":"array","items":{{"type":"struct","fields":[{fields}{{}}]}}}}"#);
    assert_unusable(&reader().value(format!(r#"{{"schema":{schema},"payload":[{items}{{}}]}}"#)), "an array");
}
