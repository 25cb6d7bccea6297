//! Kafka records in Protobuf, and schemas.

use std::cell::RefCell;

use stoa_protocol::source::RecordFormat::Protobuf;

use super::Seed;
use crate::kafka_records::{Decoders, SEPARATOR, fixture_record, fixture_schema, split};

thread_local! {
    static DEFAULT: RefCell<Decoders> = Decoders::new(Protobuf, Some(&fixture_schema("proto")), "$type").into();
}

/// A record, with or without its own schema. It is unusable, or gives rows that the store accepts.
pub fn run(data: &[u8]) {
    match split(data) {
        (value, Some(schema)) => Decoders::new(Protobuf, Some(schema), "$value").check(value),
        (value, None) => DEFAULT.with_borrow_mut(|decoders| decoders.check(value)),
    }
}

/// Each form of record, and one with its own schema.
pub fn seeds() -> Vec<Seed> {
    let names = ["proto", "proto_bare", "proto_nested", "debezium_proto"];
    let with_schema = [&fixture_record("proto_bare"), SEPARATOR, fixture_schema("proto").as_bytes()].concat();
    names.into_iter().map(|name| (name, fixture_record(name))).chain([("schema", with_schema)]).collect()
}
