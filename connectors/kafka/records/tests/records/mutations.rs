//! Damaged records of every format never panic, and [`Reader::read`] checks that the store accepts their rows.

use stoa_protocol::source::RecordFormat::{Avro, Debezium, Hopsworks, Json, Protobuf};

use crate::mock::Mock;
use crate::support::*;
use crate::{avro, debezium, hopsworks, protobuf};

const TYPES: &str = "Bool Int8 Int64 Float32 Float64 Decimal128(2) Date Timestamp String Binary Json Array<Date> \
                     Array<Int8> Array<String> FixedArray<Float32,2>";
const PIECES: &str = r#"" \ \u { } [ ] , : - . e 0 9 é 1e999 null NaN T Z + / 99999999999999999999"#;

/// Set `MUTATIONS` for a longer search.
fn mutate(original: &[u8], mut check: impl FnMut(&[u8])) {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = |end: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % end
    };
    let pieces: Vec<_> = PIECES.split(' ').collect();
    for _ in 0..std::env::var("MUTATIONS").map_or(300, |count| count.parse().unwrap()) {
        let mut bytes = original.to_vec();
        for _ in 0..=random(3) {
            let at = random(bytes.len() + 1);
            let end = bytes.len().min(at + random(3));
            let new = match random(8) {
                0 => vec![0xff; random(12)],
                1 => Vec::new(),
                2..5 => vec![random(256) as u8; end - at],
                _ => pieces[random(pieces.len())].into(),
            };
            bytes.splice(at..end, new);
        }
        check(&bytes);
    }
}

#[test]
fn damaged_values_of_every_format() {
    let mock = Mock::start();
    let row = r#"{"id":-7,"name":"a\u00e9","price":19.99,"day":"2025-03-02","vector":[0.5,2],"extra":{"a":[null]}}"#;
    let wrapped = r#"{"schema":{"type":"struct","fields":[{"field":"price","type":"bytes","parameters":{"scale":"2"},
        "name":"org.apache.kafka.connect.data.Decimal"}]},"payload":{"id":1,"price":"B88="}}"#;
    let mut cases = vec![
        (source(Json), avro::items(), row.as_bytes().to_vec()),
        (source(Json), avro::items(), wrapped.into()),
        (source(Debezium), avro::items(), debezium::event("d", row, "null").into()),
        (source(Debezium), avro::items(), fixture("debezium_avro")),
        (source(Protobuf), protobuf::items(), fixture("proto")),
        (with_fixture_schema(Protobuf, "proto"), protobuf::items(), fixture("proto_bare")),
        (with_fixture_schema(Hopsworks, "hopsworks_new"), hopsworks::prices(), fixture("hopsworks_new")),
    ];
    for name in ["avro", "avro_single", "avro_container_null", "avro_container_snappy", "avro_container_zstandard"] {
        cases.push((with_fixture_schema(Avro, "item"), avro::items(), fixture(name)));
    }
    for (source, group, original) in cases {
        let (mut reader, mut rows) = (mock.reader(&source, group), 0);
        mutate(&original, |bytes| {
            let result = reader.value(bytes);
            assert!(!result.starts_with("unavailable"), "{result}");
            rows += usize::from(!result.starts_with("unusable"));
        });
        assert!(rows > 0, "{original:?}");
    }
}

#[test]
fn damaged_values_into_every_type() {
    let values = [
        r#""2024-03-02T10:15:30.5+01:00""#,
        r#""20240302T101530Z""#,
        r#""1,234.50""#,
        "1709337600.5",
        "[1,2]",
        r#""[1,'a']""#,
    ];
    for ty in TYPES.split(' ') {
        let mut reader = Reader::new(&source(Json), group("id:Int64", &format!("v:{ty}")));
        for value in values {
            mutate(value.as_bytes(), |bytes| _ = reader.value([br#"{"id":1,"v":"#, bytes, b"}"].concat()));
        }
    }
}

#[test]
fn damaged_keys() {
    for keys in ["id:Int8", "id:Int64", "id:String", "id:Binary", "id:Date", "id:Timestamp b:Bool"] {
        let mut reader = Reader::new(&source(Json), group(keys, "v:Int64"));
        for key in [&br#"{"id":"2024-03-02","b":1}"#[..], b"12", &7_i64.to_be_bytes()] {
            mutate(key, |bytes| assert!(!reader.tombstone(bytes).starts_with("unavailable")));
        }
    }
}

#[test]
fn the_json_parser_agrees_with_serde_json() {
    let mut reader = Reader::new(&mapped(Json, &[("id", "$key"), ("v", "$value")]), group("id:Int64", "v:Json"));
    mutate(r#" {"a":[1,-0.5e+3,true,null],"b\n":"\ud83d\ude00é\\"}"#.as_bytes(), |bytes| {
        let result = reader.keyed("1", bytes);
        match (result.strip_prefix("1 v="), serde_json::from_slice::<serde_json::Value>(bytes)) {
            (ours, Ok(theirs)) => assert_eq!(ours.unwrap().parse::<serde_json::Value>().unwrap(), theirs),
            (Some(_), Err(error)) => {
                assert!(
                    bytes.windows(3).any(|word| word == b"NaN") || error.to_string().contains("out of range"),
                    "{result}"
                );
            }
            (None, Err(_)) => {}
        }
    });
}
