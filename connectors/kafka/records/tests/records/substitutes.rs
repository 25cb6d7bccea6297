//! Values that Debezium or its converter sends in place of those in the table.
//!
//! The JSON events are from the real Debezium. `tests/fixtures/generate_debezium.py` has their table and connectors.

use serde_json::{Value as Json, json};
use stoa_protocol::source::RecordFormat::Debezium;
use stoa_records::Record;

use crate::support::*;

const NULL_ARRAY: &str = "REPLICA IDENTITY to FULL";
const REPLACED_NULL: &str = "replace.null.with.default to false";

fn reader(features: &str) -> Reader {
    Reader::new(&source(Debezium), group("product_id:Int64", features))
}

fn shaped(features: &str, options: &str) -> Reader {
    Reader::shaped(&source(Debezium), group("product_id:Int64", features), options).unwrap()
}

/// Reads the event `CONNECTOR/CHANGE`.
fn recorded(mut reader: Reader, name: &str) -> String {
    let events: Json = serde_json::from_str(include_str!("../fixtures/debezium.json")).unwrap();
    let event = &events[name];
    let headers = event["headers"].as_object().unwrap().iter();
    let headers = Vec::from_iter(headers.map(|(name, value)| (name.as_str(), value.as_str().map(str::as_bytes))));
    let [key, value] = ["key", "value"].map(|part| event[part].as_str().map(str::as_bytes));
    reader.read(&Record { headers: &headers, ..record(key, value) })
}

#[test]
fn a_null_array_is_unusable_if_it_may_be_unchanged() {
    for name in ["standard/update", "standard/new_key", "plain/update", "plain/new_key"] {
        for features in ["embedding:FixedArray<Float32,768>", "weights:Array<Float32>"] {
            assert_unusable(&recorded(reader(features), name), NULL_ARRAY);
        }
        let item =
            Reader::new(&mapped(Debezium, &[("first", "weights[0]")]), group("product_id:Int64", "first:Float32"));
        assert_unusable(&recorded(item, name), NULL_ARRAY);
        let filtered = shaped("weights:Array<Float32>", "filter: weights IS NOT NULL");
        assert_unusable(&recorded(filtered, name), NULL_ARRAY);
    }
    assert_unusable(&recorded(reader("embedding:Json"), "standard/update"), NULL_ARRAY);
    assert_unusable(&recorded(shaped("price:Int32", "filter: embedding IS NOT NULL"), "standard/update"), NULL_ARRAY);
    let mut ignoring_deletes = source(Debezium);
    ignoring_deletes.deletes = stoa_protocol::source::Deletes::Ignore;
    let exploded = Reader::shaped(&ignoring_deletes, group("product_id:Int64", "weights:Float32"), "explode: weights");
    assert_unusable(&recorded(exploded.unwrap(), "plain/update"), NULL_ARRAY);
}

#[test]
fn a_null_array_is_written_by_inserts_and_whole_updates_and_harmless_if_unused() {
    for name in ["standard/nulls", "plain/nulls", "plain/full_update"] {
        assert_eq!(recorded(reader("weights:Array<Float32>"), name), "3 weights=null");
    }
    assert_eq!(recorded(reader("price:Int32"), "standard/update"), "1 price=6");
}

#[test]
fn a_previous_row_with_only_an_index_does_not_show_that_an_array_is_null() {
    for name in ["standard/index_update", "plain/index_update", "kept/index_update"] {
        assert_unusable(&recorded(reader("weights:Array<Float32>"), name), NULL_ARRAY);
        assert_eq!(recorded(reader("stock:Int32"), name), "2 stock=2");
    }
    assert_eq!(recorded(reader("weights:Array<Float32>"), "kept/full_restock"), "3 weights=null");
    let update = |before: &str, after: &str| {
        let [before, after] = [before, after].map(|columns| format!(r#"{{"product_id":1,{columns}}}"#));
        reader("a:Array<Float32>").keyed(r#"{"product_id":1}"#, crate::debezium::event("u", &before, &after))
    };
    assert_unusable(&update(r#""a":null,"b":1,"c":null"#, r#""a":null,"b":2,"c":3"#), NULL_ARRAY);
    for (before, after) in [
        (r#""a":[1],"b":1,"c":null"#, r#""a":null,"b":2,"c":3"#),
        (r#""a":null,"b":1,"c":null"#, r#""a":null,"b":1,"c":3"#),
        (r#""a":null,"b":0,"c":null"#, r#""a":null,"b":1,"c":3"#),
        (r#""a":null,"b":1,"c":null"#, r#""a":null,"b":null,"c":3"#),
    ] {
        assert_has(&update(before, after), "1 a=null", "");
    }
}

#[test]
fn a_flattened_row_must_show_that_it_is_no_postgresql_update() {
    let read = |more: &str| reader("a:Array<Float32>").value(format!(r#"{{"product_id":1,"a":null{more}}}"#));
    for more in ["", r#","__op":"u""#, r#","__source_connector":"postgresql""#] {
        assert_unusable(&read(more), NULL_ARRAY);
    }
    for more in [r#","__op":"c""#, r#","__op":"r""#, r#","__op":"u","__source_connector":"mongodb""#] {
        assert_eq!(read(more), "1 a=null");
    }
}

#[test]
fn the_placeholder_of_a_date_array_leaves_it_unchanged() {
    for name in ["standard/update", "plain/update"] {
        assert_eq!(recorded(reader("price:Int32 days:Array<Date>"), name), "1 price=6");
    }
}

#[test]
fn a_default_is_unusable_if_the_converter_sends_it_for_null() {
    for features in ["discount:Int32", "tier:String"] {
        assert_unusable(&recorded(reader(features), "standard/nulls"), REPLACED_NULL);
    }
    assert_unusable(&recorded(shaped("price:Int32", "filter: tier = 'basic'"), "standard/nulls"), REPLACED_NULL);
    assert_eq!(recorded(reader("price:Int32 stock:Int32"), "standard/nulls"), "3 price=5 stock=0");
    assert_eq!(recorded(reader("discount:Int32 tier:String"), "standard/update"), "1 discount=20 tier=gold");
    assert_eq!(recorded(reader("discount:Int32 tier:String"), "kept/nulls"), "3 discount=null tier=null");
    assert_eq!(recorded(reader("discount:Int32 tier:String"), "kept/defaults"), "4 discount=10 tier=basic");
}

#[test]
fn a_change_without_a_schema_is_unusable_if_the_converter_replaces_nulls() {
    assert_unusable(&recorded(reader("discount:Int32 tier:String"), "bare/nulls"), REPLACED_NULL);
    assert_eq!(recorded(reader("discount:Int32 tier:String"), "plain/nulls"), "3 discount=null tier=null");
}

#[test]
fn bytes_that_could_be_hexadecimal_or_base64_are_unusable() {
    assert_unusable(&recorded(reader("photo:Binary"), "plain/snapshot"), "hexadecimal or base64");
    assert_eq!(recorded(reader("photo:Binary"), "standard/update"), "1 photo=deadbeef");
    let read = |text: &str| reader("a:Binary").value(format!(r#"{{"product_id":1,"a":"{text}"}}"#));
    assert_unusable(&read("DEADBEEF"), "binary.handling.mode");
    assert_eq!([read("AbAb"), read("")], ["1 a=01b01b", "1 a="]);
}

/// An update without `before`, with the schema that Confluent's converter derives for a column `a` of these types.
fn avro_update(ty: &str, types: Json, default: Json, value: &[u8], snapshot: &[u8]) -> String {
    let field = |name: &str, ty: Json| json!({"name": name, "type": ty});
    let record = |name: &str, fields: Vec<Json>| json!({"type": "record", "name": name, "fields": fields});
    let column = json!({"name": "a", "type": types, "default": default});
    let marker = json!({"name": "snapshot", "type": ["string", "null"], "default": "false"});
    let envelope = vec![
        field("after", record("Value", vec![field("product_id", json!("long")), column])),
        field("source", record("Source", vec![marker])),
        field("op", json!("string")),
    ];
    let source = with_schema(Debezium, &record("Envelope", envelope).to_string());
    Reader::new(&source, group("product_id:Int64", &format!("a:{ty}")))
        .value([b"\x02", value, snapshot, b"\x02u"].concat())
}

#[test]
fn avro_schemas_show_defaults_and_arrays() {
    let (replaced, kept) = (b"\x00\x0afalse", b"\x02");
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "scale": 0});
    for (branch, default, same, other) in [
        (json!("int"), json!(10), &b"\x00\x14"[..], &b"\x00\x16"[..]),
        (json!("boolean"), json!(true), b"\x00\x01", b"\x00\x00"),
        (json!("string"), json!("x"), b"\x00\x02x", b"\x00\x02y"),
        (json!("float"), json!(0.1), b"\x00\xcd\xcc\xcc\x3d", b"\x00\0\0\0\0"),
        (json!("double"), json!(2), b"\x00\0\0\0\0\0\0\0\x40", b"\x00\0\0\0\0\0\0\0\0"),
        (decimal, json!("\u{ff}"), b"\x00\x02\xff", b"\x00\x02\x01"),
    ] {
        let read = |value, snapshot| avro_update("String", json!([branch, "null"]), default.clone(), value, snapshot);
        assert_unusable(&read(same, replaced), "ignore.default.for.nullables to true");
        assert_has(&read(other, replaced), "1 a=", "");
        assert_has(&read(same, kept), "1 a=", "");
        assert_eq!(read(b"\x02", kept), "1 a=null");
    }
    let array = json!(["null", {"type": "array", "items": "float"}]);
    assert_unusable(&avro_update("Json", array, Json::Null, b"\x00", kept), NULL_ARRAY);
}

/// An event for product 1. Its other fields are not set, and `label` is that of the nullable ones.
fn protobuf_event(features: &str, label: &str, op: &[u8; 1], snapshot: &str) -> String {
    let schema = format!(
        r#"syntax = "proto3";
        message Envelope {{ Value after = 2; Source source = 3; string op = 4; }}
        message Value {{ int64 product_id = 1; {label} int32 price = 2; int32 stock = 3; repeated float weights = 4; }}
        message Source {{ {label} string snapshot = 1; }}"#
    );
    let sized = |tag: u8, bytes: &[u8]| [&[tag, bytes.len() as u8], bytes].concat();
    let source = if snapshot.is_empty() { Vec::new() } else { sized(0x0a, snapshot.as_bytes()) };
    let event = [sized(0x12, b"\x08\x01"), sized(0x1a, &source), sized(0x22, op)].concat();
    Reader::new(&with_schema(Debezium, &schema), group("product_id:Int64", features)).value(event)
}

#[test]
fn protobuf_rows_are_unusable_unless_the_converter_keeps_nulls() {
    for (label, op, snapshot) in [("", b"r", "true"), ("", b"c", "false"), ("", b"c", ""), ("optional", b"c", "false")]
    {
        assert_unusable(&protobuf_event("price:Int32", label, op, snapshot), "optional.for.nullables");
    }
    for (op, snapshot) in [(b"r", "true"), (b"u", "")] {
        assert_eq!(protobuf_event("price:Int32 stock:Int32", "optional", op, snapshot), "1 price=null stock=0");
    }
    assert_unusable(&protobuf_event("weights:Array<Float32>", "optional", b"u", ""), NULL_ARRAY);
}
