//! Tombstones, delete markers and the formats of keys.

use stoa_protocol::source::RecordFormat::{Avro, Json};
use stoa_protocol::source::{DeleteMarker, Deletes, KeyFormat, SourceDefinition};

use crate::mock::Mock;
use crate::support::*;

fn delete(key_format: KeyFormat, keys: &str, key: &[u8]) -> String {
    Reader::new(&SourceDefinition { key_format, ..source(Json) }, group(keys, "a:Int64")).tombstone(key)
}

#[test]
fn common_keys_are_detected() {
    for (keys, key, expected) in [
        ("id:Int64", &b"1234"[..], "1234"),
        ("id:Int64", br#""12""#, "12"),
        ("id:Int64", br#"{"ID":5,"x":1}"#, "5"),
        ("id:Int64", br#"{"schema":{"type":"int32"},"payload":5}"#, "5"),
        ("id:Int64", b"\0\0\0\0\x07{\"id\":5}", "5"),
        ("id:Int32", &42_i32.to_be_bytes(), "42"),
        ("id:Int32", &(-2_i32).to_be_bytes(), "-2"),
        ("id:Int64", &42_i64.to_be_bytes(), "42"),
        ("id:Int64", &5_000_000_000_i64.to_be_bytes(), "5000000000"),
        ("id:String", b"007", "007"),
        ("id:String", br#""a b""#, "a b"),
        ("id:String", b"{a}", "{a}"),
        ("id:String", &42_i64.to_be_bytes(), "42"),
        ("id:Date", b"2024-03-02", "2024-03-02"),
        ("id:Binary", b"\0\x01\x02\x03\x04\xff", "0001020304ff"),
        ("shop:String id:Int64", br#"{"id":1,"shop":"x"}"#, "x 1"),
    ] {
        assert_eq!(delete(KeyFormat::Auto, keys, key), format!("delete {expected}"), "{key:?}");
    }
}

#[test]
fn ambiguous_keys_need_a_key_format() {
    for (keys, key, format, expected) in [
        ("id:Int64", &b"abcd"[..], KeyFormat::Integer, "1633837924"),
        ("id:Binary", b"dead", KeyFormat::Bytes, "64656164"),
        ("id:String", br#"{"x":1}"#, KeyFormat::String, r#"{"x":1}"#),
        ("id:String", b"caf\xe9", KeyFormat::Integer, "1667327721"),
    ] {
        assert_unusable(&delete(KeyFormat::Auto, keys, key), "key_format");
        assert_eq!(delete(format, keys, key), format!("delete {expected}"));
    }
    assert_unusable(&delete(KeyFormat::Auto, "id:Int64", b"\0\0\0\0\x07garbage"), "key_format");
    assert_unusable(&delete(KeyFormat::Auto, "a:String b:String", b"xy"), "object");
}

#[test]
fn the_key_subject_tells_a_framed_key_of_eight_bytes_from_a_long() {
    let (mock, key) = (Mock::start(), fixture("avro_key"));
    assert_eq!(key.len(), 8);
    let reader = || mock.reader(&source(Avro), group("id:Int64", "a:Int64"));
    assert_unusable(&reader().tombstone(&key), "key_format");
    assert_eq!(reader().tombstone(5_000_000_000_i64.to_be_bytes()), "delete 5000000000");
    mock.state().has_key_subject = true;
    assert_eq!(reader().tombstone(&key), "delete 10000");
    mock.state().forced = Some((503, String::new()));
    assert_has(&reader().tombstone(&key), "unavailable", "503");
}

#[test]
fn keys_are_read_only_when_needed() {
    let mut reader = Reader::new(&mapped(Json, &[("id", "user.number")]), group("id:Int64", "a:Int64"));
    assert_eq!(reader.keyed(b"\xff", r#"{"user":{"number":1},"a":2}"#), "1 a=2");
    assert_eq!(reader.tombstone(r#"{"number":1}"#), "delete 1");
    assert_unusable(&reader.read(&record(None, None)), "no key");
}

#[test]
fn deletes_can_be_ignored_or_marked() {
    let group = timed(group("id:Int64", "a:Int64"), "ts");
    let ignoring = SourceDefinition { deletes: Deletes::Ignore, ..source(Json) };
    assert_has(&Reader::new(&ignoring, group.clone()).tombstone("1"), "skip", "ignored");
    let deletes = Deletes::When(DeleteMarker { field: "meta.gone".into(), equals: "true".into() });
    let mut reader = Reader::new(&SourceDefinition { deletes, ..source(Json) }, group);
    assert_eq!(
        reader.value(r#"{"id":1,"ts":"2025-01-01","a":"x","meta":{"gone":true}}"#),
        "delete 1 @2025-01-01T00:00:00Z"
    );
    assert_eq!(reader.keyed("2", r#"{"meta":{"gone":"true"}}"#), "delete 2");
    assert_eq!(reader.value(r#"{"id":1,"ts":"2025-12-31","a":2,"meta":{"gone":false}}"#), "1 a=2");
    assert_eq!(reader.tombstone("1"), "delete 1");
}
