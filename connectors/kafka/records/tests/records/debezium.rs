//! Debezium's change events.

use stoa_protocol::source::RecordFormat::Debezium;
use stoa_records::Record;

use crate::mock::Mock;
use crate::support::*;

const KEY: &str = r#"{"id":1}"#;
const COMMIT: &str = "@2025-02-19T21:20:00Z";

pub fn event(op: &str, before: &str, after: &str) -> String {
    format!(
        r#"{{"before":{before},"after":{after},"source":{{"ts_ms":1740000000000}},"op":"{op}","ts_ms":1750000000000}}"#
    )
}

fn reader(features: &str) -> Reader {
    Reader::new(&source(Debezium), group("id:Int64", features))
}

#[test]
fn operations_happen_at_their_commit_time() {
    let mut reader = reader("a:Int64");
    for op in ["c", "u", "r"] {
        assert_eq!(reader.value(event(op, "null", r#"{"id":1,"a":2}"#)), format!("1 a=2 {COMMIT}"));
    }
    assert_eq!(reader.value(event("d", KEY, "null")), format!("delete 1 {COMMIT}"));
    assert_eq!(reader.keyed(KEY, event("d", "null", "null")), format!("delete 1 {COMMIT}"));
    assert_unusable(&reader.value(event("t", "null", "null")), "truncated");
    assert_has(&reader.value(r#"{"op":"m","source":{},"message":{}}"#), "skip", "message");
    let wrapped = format!(r#"{{"schema":{{"type":"struct"}},"payload":{}}}"#, event("c", "null", r#"{"id":1,"a":2}"#));
    assert_eq!(reader.value(wrapped), format!("1 a=2 {COMMIT}"));
}

#[test]
fn a_delete_is_never_older_than_its_row() {
    let mut reader = Reader::new(&source(Debezium), timed(group("id:Int64", "a:Int64"), "ts"));
    for before in [KEY, r#"{"id":1,"a":0,"ts":0}"#, r#"{"id":1,"ts":null}"#, r#"{"id":1,"ts":"2020-01-01"}"#] {
        assert_eq!(reader.value(event("d", before, "null")), format!("delete 1 {COMMIT}"));
    }
    assert_eq!(reader.value(event("d", r#"{"id":1,"ts":1740000000700}"#, "null")), "delete 1 @2025-02-19T21:20:00.7Z");
}

#[test]
fn a_zero_outside_the_primary_key_does_not_delete_row_zero() {
    let delete = event("d", r#"{"pk":5,"id":0}"#, "null");
    assert_unusable(&reader("a:Int64").keyed(r#"{"pk":5}"#, &delete), "REPLICA IDENTITY");
    assert_eq!(reader("a:Int64").keyed(r#"{"id":0}"#, &delete), format!("delete 0 {COMMIT}"));
}

#[test]
fn only_the_tombstone_right_after_its_delete_event_is_skipped() {
    let (mut reader, delete) = (reader("a:Int64"), event("d", KEY, "null"));
    reader.keyed(KEY, &delete);
    assert_eq!(reader.read(&Record { partition: 1, ..record(Some(KEY.as_bytes()), None) }), "delete 1");
    assert_has(&reader.tombstone(KEY), "skip", "tombstone");
    assert_eq!(reader.tombstone(KEY), "delete 1");
    reader.keyed(KEY, &delete);
    assert_eq!(reader.tombstone(r#"{"id":2}"#), "delete 2");
    reader.keyed(KEY, &delete);
    reader.keyed(KEY, event("c", "null", r#"{"id":1,"a":2}"#));
    assert_eq!(reader.tombstone(KEY), "delete 1");
}

#[test]
fn placeholders_leave_their_features_unchanged() {
    let text = r#""__debezium_unavailable_value""#;
    for (ty, placeholder) in [
        ("String", text.to_owned()),
        ("Json", format!("{{{text}:{text}}}")),
        ("Binary", r#""X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==""#.to_owned()),
        ("Array<String>", format!("[{text}]")),
        ("Array<Int32>", format!("{:?}", b"__debezium_unavailable_value")),
    ] {
        let mut reader = reader(&format!("a:Int64 big:{ty}"));
        let mut update = |a| reader.value(event("u", "null", &format!(r#"{{"id":1,{a}"big":{placeholder}}}"#)));
        assert_eq!(update(r#""a":2,"#), format!("1 a=2 {COMMIT}"));
        assert_has(&update(""), "skip", "no feature changed");
        let moved = event("c", "null", &format!(r#"{{"id":2,"a":2,"big":{placeholder}}}"#));
        assert_unusable(&reader.value(moved), "new primary key");
    }
}

#[test]
fn flattened_rows_without_a_schema_are_read() {
    let mut reader = reader("price:Decimal128(2) day:Date raw:Binary");
    let row = r#"{"id":1,"price":"1.5","day":1,"raw":"3q0=","__deleted":"false"}"#;
    assert_eq!(reader.value(row), "1 price=1.50 day=1970-01-02 raw=dead");
    assert_eq!(
        reader.keyed(KEY, r#"{"id":1,"__deleted":"true","__source_ts_ms":1740000000000}"#),
        format!("delete 1 {COMMIT}")
    );
    assert_has(&reader.tombstone(KEY), "skip", "tombstone");
    for price in [r#""B88=""#, r#""Ft12""#, r#"{"scale":2,"value":"B88="}"#] {
        assert_unusable(&reader.value(format!(r#"{{"id":1,"price":{price}}}"#)), "decimal.handling.mode");
    }
}

#[test]
fn avro_and_protobuf_events_are_read() {
    let mock = Mock::start();
    let features = "price:Decimal128(2) day:Date seen:Timestamp doc:Json photo:Binary";
    let mut reader = mock.reader(&source(Debezium), group("id:Int64", features));
    let expected = format!("1 price=20.00 day=1970-01-02 seen=1970-01-01T00:00:00.000001Z doc=12 {COMMIT}");
    assert_eq!(reader.value(fixture("debezium_avro")), expected);
    assert_eq!(reader.value(fixture("debezium_proto")), format!("4 price=0.00 day=null seen=null doc=null {COMMIT}"));
}

#[test]
fn infinite_dates_become_the_first_and_last_day() {
    for (ty, stored, values) in [
        ("Timestamp", "9999-12-31T23:59:59.999999Z", r#""infinity" 9223372036825200000 9223372036825200 -29575808000"#),
        ("Timestamp", "0001-01-01T00:00:00Z", r#""-infinity" -9223372036832400000 "+292269055-12-02T23:00:00Z""#),
        ("Timestamp", "9999-12-31T23:59:59Z", "253402300799000000 -4852116232933722624"),
        ("Date", "9999-12-31", r#"-2147472692 -622191234 "-5877611-06-21Z" "+292278994-08-16Z" "9999-12-31Z""#),
        ("Date", "0001-01-01", r#"-2147472691 -625821272 "-5877611-06-22Z" -735160"#),
    ] {
        for value in values.split(' ') {
            let event = event("u", "null", &format!(r#"{{"id":1,"a":{value}}}"#));
            assert_eq!(reader(&format!("a:{ty}")).value(event), format!("1 a={stored} {COMMIT}"), "{value}");
        }
    }
}
