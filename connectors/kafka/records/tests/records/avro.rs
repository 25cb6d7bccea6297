//! Avro with and without a registry.

use stoa_protocol::FeatureGroup;
use stoa_protocol::source::RecordFormat::Avro;
use stoa_records::{Decoder, Record};

use crate::mock::Mock;
use crate::support::*;

pub const ITEM: &str = "-7 name=thé price=-19.99 cost=1.5 weight=0.1 sold=true size=L day=2025-03-02 \
    seen=2025-03-02T10:15:30.123456Z local=2025-03-02T10:15:30.123Z code=00000000-0000-0000-0000-0000000000ff \
    vector=[0.5, 2] extra={\"a\":\"S\",\"b\":\"3q0=\",\"c\":{\"next\":{\"next\":null}}}";

pub fn items() -> FeatureGroup {
    let features = "name:String price:Decimal128(2) cost:Float64 weight:Float32 sold:Bool size:String day:Date \
                    seen:Timestamp local:Timestamp code:String vector:FixedArray<Float32,2> extra:Json";
    group("id:Int64", features)
}

#[test]
fn records_are_read_by_their_writers_schema() {
    let mock = Mock::start();
    let mut reader = mock.reader(&source(Avro), items());
    for _ in 0..2 {
        assert_eq!(reader.value(fixture("avro")), ITEM);
        assert_eq!(reader.value(fixture("avro_evolved")), "8 name=tea");
    }
    assert_eq!(mock.state().requests.len(), 2);
    assert_unusable(&reader.value(&fixture("avro")[..20]), "do not match schema");
    assert_unusable(&reader.value([fixture("avro"), vec![0]].concat()), "unexpected bytes");
    assert_unusable(&reader.value("{}"), "looks like JSON");
}

#[test]
fn references_are_fetched() {
    let mut reader = Mock::start().reader(&mapped(Avro, &[("a", "total.amount")]), group("id:Int64", "a:Float64"));
    assert_eq!(reader.value(fixture("avro_reference")), "9 a=2.5");
}

#[test]
fn a_header_can_name_the_schema() {
    let framed = fixture("avro");
    let header = [&[1][..], &u128::from(framed[4]).to_be_bytes()].concat();
    let record = Record { headers: &[("__value_schema_id", Some(&header))], ..record(None, Some(&framed[5..])) };
    assert_eq!(Mock::start().reader(&source(Avro), items()).read(&record), ITEM);
}

#[test]
fn the_sources_schema_reads_bare_single_object_and_framed_records() {
    let mut reader = Reader::new(&with_fixture_schema(Avro, "item"), items());
    for name in ["avro_bare", "avro_single", "avro"] {
        assert_eq!(reader.value(fixture(name)), ITEM, "{name}");
    }
    let mut other = fixture("avro_single");
    other[5] ^= 1;
    assert_unusable(&reader.value(other), "another schema");
    assert_has(&reader.value(fixture("avro_evolved")), "unusable", "--schema-registry");
}

#[test]
fn a_bare_datum_may_start_like_a_frame() {
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"a","type":["null","long"]},
        {"name":"id","type":"long"},{"name":"b","type":"string"}]}"#;
    let (source, group) = (with_schema(Avro, schema), group("id:Int64", "a:Int64 b:String"));
    assert_eq!(Reader::new(&source, group.clone()).value(b"\0\0\x06tea"), "0 a=null b=tea");
    assert_eq!(Mock::start().reader(&source, group).value(b"\0\0\x06tea"), "0 a=null b=tea");
}

#[test]
fn container_files_need_no_schema() {
    let mut reader = Reader::new(&source(Avro), items());
    for codec in ["null", "deflate", "snappy", "zstandard"] {
        assert_eq!(reader.value(fixture(&format!("avro_container_{codec}"))), ITEM, "{codec}");
    }
    assert_unusable(&reader.value(fixture("avro_container_two")), "2 rows");
    assert_unusable(&reader.value(fixture("avro_bare")), "no `schema`");
    assert_unusable(&reader.value(fixture("avro")), "--schema-registry");
    assert_has(&Reader::new(&source(Avro), items()).value(fixture("avro")), "unavailable", "--schema-registry");
}

#[test]
fn huge_lengths_and_endless_recursion_are_bounded() {
    let huge = b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f";
    for (schema, reason) in [
        (r#""bytes""#, "unexpected end"),
        (r#"{"type":"array","items":"null"}"#, "524,288 values"),
        (r#"{"type":"record","name":"R","fields":[{"name":"r","type":"R"}]}"#, "nesting"),
    ] {
        assert_unusable(&Reader::new(&with_schema(Avro, schema), items()).value(huge), reason);
    }
}

#[test]
fn the_sources_schema_stands_only_for_its_declared_ids() {
    let source = |ids: &str| {
        let fields = r#"[{"name":"id","type":"long"},{"name":"a","type":"long"}]"#;
        with_schema(Avro, &format!(r#"{{"type":"record","name":"R","stoa.schema.ids": {ids},"fields":{fields}}}"#))
    };
    let group = group("id:Int64", "a:Int64");
    let mut reader = Reader::new(&source(r#"[2, "00000000-0000-0000-0000-0000000000ff"]"#), group.clone());
    assert_unusable(&reader.value(b"\0\0\0\0\x01\x02\x04"), "schema ID 1 is not");
    assert_eq!(reader.value(b"\0\0\0\0\x02\x02\x04"), "1 a=2");
    let header = [&[1][..], &255_u128.to_be_bytes()].concat();
    let record = Record { headers: &[("__value_schema_id", Some(&header))], ..record(None, Some(b"\x02\x04")) };
    assert_eq!(reader.read(&record), "1 a=2");
    for ids in ["2", "[]", "[-1]"] {
        assert!(Decoder::new(&source(ids), &Default::default(), &group, None).unwrap_err().contains("must be a list"));
    }
}
