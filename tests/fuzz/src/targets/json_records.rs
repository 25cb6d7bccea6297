//! Kafka records in JSON, and expressions.

use std::cell::RefCell;

use stoa_protocol::source::RecordFormat::Json;

use super::Seed;
use crate::kafka_records::{Decoders, SEPARATOR, split};

thread_local! {
    static DEFAULT: RefCell<Decoders> = Decoders::new(Json, None, "round(price * vector % id, stock)").into();
}

/// A record, with or without its own expression. It is unusable, or gives rows that the store accepts.
pub fn run(data: &[u8]) {
    match split(data) {
        (value, Some(expression)) => Decoders::new(Json, None, expression).check(value),
        (value, None) => DEFAULT.with_borrow_mut(|decoders| decoders.check(value)),
    }
}

/// Each form of record, and one with its own expression.
pub fn seeds() -> Vec<Seed> {
    let row = r#"{"id":-7,"name":"a\ud83d\ude00é","price":19.99,"cost":"1,234.5","weight":NaN,"sold":true,"stock":2,
        "day":"2025-03-02","seen":1740909600.5,"code":"0aff","vector":[0.5,2e3],"pair":"[1,2]","extra":{"a":[null]}}"#;
    let connect = r#"{"schema":{"type":"struct","fields":[{"field":"price","type":"bytes","parameters":{"scale":"2"},
        "name":"org.apache.kafka.connect.data.Decimal"}]},"payload":{"id":1,"price":"B88="}}"#;
    let change = r#"{"op":"u","source":{"ts_ms":1},"before":{"id":1,"price":"2"},"after":{"id":1,"price":0}}"#;
    let expression = "CASE WHEN extra['a'][0] IS NULL AND day < seen THEN ceil(-price / 1e-3) + sqrt($index) END";
    vec![
        ("row", row.into()),
        ("utf16", row.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("connect", connect.into()),
        ("change", change.into()),
        ("expression", [row.as_bytes(), SEPARATOR, expression.as_bytes()].concat()),
    ]
}
