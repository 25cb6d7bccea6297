//! Names, paths, event times and the store's limits.

use stoa_protocol::source::RecordFormat::Json;
use stoa_protocol::source::SourceDefinition;
use stoa_protocol::{Storage, Unit};
use stoa_records::{Decoder, Record};

use crate::support::*;

#[test]
fn names_match_exactly_by_alias_or_loosely() {
    let mut group = group("user_id:Int64", "unit_price:Int64 gone:Int64");
    group.features[0].aliases.push("cost".into());
    group.features[1].dropped = true;
    let mut reader = Reader::new(&source(Json), group);
    assert_eq!(reader.value(r#"{"User ID":1,"UNIT-PRICE":2,"gone":3}"#), "1 unit_price=2");
    assert_eq!(reader.value(r#"{"cost":3,"user_id":1}"#), "1 unit_price=3");
    assert_eq!(reader.value(r#"{"user_id":1,"Cost":2,"COST":3,"unit_price":4}"#), "1 unit_price=4");
    assert_unusable(&reader.value(r#"{"user_id":1,"Cost":2,"COST":3}"#), "not the only match");
    assert_unusable(&reader.value(r#"{"user_id":1,"cost":2,"unit_price":3}"#), "not the only match");
}

#[test]
fn a_record_without_features_or_key_lists_the_names() {
    let mut reader = Reader::new(&source(Json), group("id:Int64", "price:Int64"));
    assert_unusable(&reader.value(r#"{"id":1,"prize":2}"#), r#"expected any of "price"; found "id", "prize""#);
    assert_unusable(&reader.keyed("1", r#"{"price":2}"#), "`fields: {id: $key}`");
    assert_unusable(&reader.value(r#"{"id":null,"price":2}"#), "null");
    assert_unusable(&reader.value(r#"{"op":"c","before":null,"after":{}}"#), "format: debezium");
}

#[test]
fn paths_reach_into_the_value_key_timestamp_and_headers() {
    let fields =
        [("id", "$key"), ("a", "items[1].n"), ("b", "$headers.trace"), ("c", "$timestamp"), ("d", "$key.shop")];
    let mut reader = Reader::new(&mapped(Json, &fields), group("id:Int64", "a:Int64 b:Int64 c:Timestamp d:String"));
    assert!(reader.decoder.needs_headers());
    let full = record(Some(br#"{"shop":"x","id":1}"#), Some(br#"{"a":0,"items":[{"n":[]},{"n":2}]}"#));
    let full = Record { headers: &[("trace", Some(b"0")), ("trace", Some(b"7"))], ..full };
    assert_eq!(reader.read(&full), "1 a=2 b=7 c=2025-12-31T00:00:00Z d=x");
    let mut reader = Reader::new(&mapped(Json, &fields[..2]), group("id:Int64", "a:Int64 b:Int64"));
    assert!(!reader.decoder.needs_headers());
    assert_eq!(reader.keyed("1", r#"{"items":null}"#), "1 a=null");
    assert_eq!(reader.keyed("1", r#"{"items":[],"b":1}"#), "1 b=1");
    let mut reader = Reader::new(&mapped(Json, &[("id", "$key"), ("a", "$value")]), group("id:String", "a:Int64"));
    assert_eq!(reader.keyed("k", "5"), "k a=5");
}

#[test]
fn fields_must_name_columns_of_the_group() {
    let error =
        Decoder::new(&mapped(Json, &[("prize", "p")]), &Default::default(), &group("id:Int64", "price:Int64"), None)
            .unwrap_err();
    assert!(error.contains(r#"maps prize, but the columns of test/prices@1 are "id", "price""#), "{error}");
}

#[test]
fn the_event_time_comes_from_the_path_the_column_or_the_record() {
    let group = timed(group("id:Int64", "a:Int64"), "ts");
    let mut reader = Reader::new(&source(Json), group.clone());
    for ts in ["1740000000", "1740000000000", "1740000000000000000", "1.74e9", r#""2025-02-19 22:20:00+01:00""#] {
        assert_eq!(reader.value(format!(r#"{{"id":1,"a":2,"ts":{ts}}}"#)), "1 a=2 @2025-02-19T21:20:00Z", "{ts}");
    }
    assert_unusable(&reader.value(r#"{"id":1,"a":2}"#), "`event_time: $timestamp`");
    assert_unusable(&reader.value(r#"{"id":1,"a":2,"ts":864000}"#), "the `unit` of the feature group's `event_time`");
    assert_eq!(reader.value(r#"{"id":1,"a":2,"ts":"2026-01-01T00:04:45Z"}"#), "1 a=2 @2026-01-01T00:04:45Z");
    assert_unusable(&reader.value(r#"{"id":1,"a":2,"ts":"2026-01-01T00:04:59Z"}"#), "future");

    let by_record = SourceDefinition { event_time: Some("$timestamp".into()), ..source(Json) };
    assert_eq!(Reader::new(&by_record, group).value(r#"{"id":1,"a":2,"ts":"x"}"#), "1 a=2");
    let mut reader = Reader::new(&source(Json), crate::support::group("id:Int64", "a:Int64"));
    let untimed = Record { timestamp_ms: Some(-1), ..record(None, Some(br#"{"id":1,"a":2}"#)) };
    assert_unusable(&reader.read(&untimed), "no timestamp");
}

#[test]
fn a_defined_unit_settles_small_numbers_and_rejects_other_units() {
    let mut group = timed(group("id:Int64", "ts:Timestamp"), "ts");
    group.event_time_unit = Some(Unit::Seconds);
    let mut reader = Reader::new(&source(Json), group);
    assert_eq!(reader.value(r#"{"id":1,"ts":60}"#), "1 ts=1970-01-01T00:01:00Z @1970-01-01T00:01:00Z");
    assert_unusable(&reader.value(r#"{"id":1,"ts":1740000000000}"#), "looks like a time in unit ms");
}

#[test]
fn rows_beyond_the_limits_of_the_store_are_unusable() {
    let texts: String = (0..17).map(|at| format!(" t{at}:String")).collect();
    let mut group = group("id:String", &format!("half:Float32 list:Array<Int64>{texts}"));
    group.features[0].storage = Some(Storage::Float16);
    let mut reader = Reader::new(&source(Json), group);
    let long = "x".repeat(65_536);
    assert!(reader.value(format!(r#"{{"id":1,"t0":"{long}"}}"#)).starts_with("1 t0=x"));
    assert_unusable(&reader.value(format!(r#"{{"id":1,"t0":"{long}x"}}"#)), "over the limit");
    assert_unusable(&reader.value(format!(r#"{{"id":1,"list":[{}1]}}"#, "1,".repeat(8_192))), "over the limit");
    assert_unusable(&reader.value(format!(r#"{{"id":"{}","half":1}}"#, &long[..1_025])), "over the limit");
    assert_unusable(&reader.value(r#"{"id":1,"half":70000}"#), "feature half");
    let fields: String = (0..17).map(|at| format!(r#","t{at}":"{long}""#)).collect();
    assert_unusable(&reader.value(format!(r#"{{"id":1{fields}}}"#)), "the row's key and values");
    assert_unusable(&reader.value(r#"{"id":1.0,"half":1}"#), "float");
    assert_unusable(&reader.value(r#"{"id":"","half":1}"#), "empty");
}
