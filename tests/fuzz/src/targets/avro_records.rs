//! Kafka records in Avro, and schemas.

use std::cell::RefCell;

use stoa_protocol::source::RecordFormat::Avro;

use super::Seed;
use crate::kafka_records::{Decoders, SEPARATOR, fixture_record, fixture_schema, split};

thread_local! {
    static DEFAULT: RefCell<Decoders> = Decoders::new(Avro, Some(&fixture_schema("item")), "$type").into();
}

/// A record, with or without its own schema. It is unusable, or gives rows that the store accepts.
pub fn run(data: &[u8]) {
    match split(data) {
        (value, Some(schema)) => Decoders::new(Avro, Some(schema), "$value").check(value),
        (value, None) => DEFAULT.with_borrow_mut(|decoders| decoders.check(value)),
    }
}

/// Each form of record, and one with its own schema.
pub fn seeds() -> Vec<Seed> {
    let names = [
        "avro",
        "avro_bare",
        "avro_single",
        "avro_container_null",
        "avro_container_deflate",
        "avro_container_snappy",
        "avro_container_zstandard",
    ];
    let with_schema = [&fixture_record("avro_bare"), SEPARATOR, fixture_schema("item").as_bytes()].concat();
    names.into_iter().map(|name| (name, fixture_record(name))).chain([("schema", with_schema)]).collect()
}
