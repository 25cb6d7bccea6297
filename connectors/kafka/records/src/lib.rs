//! Decodes Kafka records into the rows of a feature group. It does not depend on a Kafka client.
//!
//! A record passes three stages, the same for every format:
//!
//! ```text
//! bytes --reader (json, avro, protobuf)--> tape --envelope (debezium, hopsworks)--> change --shaper, mapping--> rows
//! ```
//!
//! Start reading at [`Decoder::decode`]. The manual is `docs/reference/kafka-formats.md`.

mod avro;
mod change;
mod change_event;
mod columns;
mod connect;
mod convert;
mod cursor;
mod debezium;
mod decoder;
mod extreme_time;
mod filter;
mod formula;
mod frame;
mod framed;
mod hopsworks;
mod json;
mod key;
mod mapping;
mod own_ids;
mod parts;
mod protobuf;
mod reader;
mod registry;
mod render;
mod rows;
mod schema;
mod shaper;
mod tally;
mod tape;

use stoa_protocol::Value;

pub use change_event::ChangeEvent;
pub use decoder::Decoder;
pub use frame::SchemaId;
pub use own_ids::SchemaHistory;
pub use registry::Registry;
pub use rows::Rows;

/// A Kafka record.
#[derive(Debug, Clone, Copy, Default)]
pub struct Record<'a> {
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value; `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// Its headers. May be left empty unless [`Decoder::needs_headers`].
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
    /// Its timestamp, in milliseconds since 1970.
    pub timestamp_ms: Option<i64>,
    /// Its Kafka partition.
    pub partition: i32,
}

impl<'a> Record<'a> {
    /// The value of the last header with this name.
    fn header(&self, name: &str) -> Option<&'a [u8]> {
        self.headers.iter().rfind(|(other, _)| *other == name)?.1
    }
}

/// A decoded row. Reused from record to record.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Row {
    /// Its canonical key.
    pub key: Vec<u8>,
    /// Its event time, in microseconds since 1970.
    pub event_time: i64,
    /// The positions in the group of the features that the record sets, ascending. Empty for a delete.
    pub features: Vec<u16>,
    /// Their values. The store accepts them.
    pub values: Vec<Value>,
    /// Its index in the exploded array, whatever the filter does with other elements.
    pub element: Option<u16>,
    /// Set if the source keeps a copy of a table.
    pub change: Option<ChangeEvent>,
}

/// What to do with a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Write the row.
    Upsert,
    /// Delete the row's key at the row's event time.
    Delete,
    /// Nothing, for this reason.
    Skip(&'static str),
}

/// Why a record was not decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The record is unusable and belongs in the dead-letter topic.
    Unusable(String),
    /// The schema registry is down or not configured. Try the record again later.
    Unavailable(String),
    /// The record's schema ID differs from that of earlier records, and there is no registry. Retrying cannot help.
    SchemaChanged(String),
}

impl Failure {
    /// Says which part of the record is unusable.
    fn at(self, place: &str) -> Self {
        match self {
            Self::Unusable(why) => Self::Unusable(format!("{place}: {why}")),
            other => other,
        }
    }
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self::Unusable(reason)
    }
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Self {
        Self::Unusable(reason.to_owned())
    }
}

const _: () = {
    const fn is_send<T: Send>() {}
    const fn is_shared<T: Send + Sync>() {}
    is_send::<Decoder>();
    is_shared::<Registry>();
};
