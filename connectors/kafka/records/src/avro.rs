//! Reads Avro onto a tape, by the writer's schema.
//!
//! The Avro libraries either build a tree of values for each record, or drop the field aliases and `connect.name`
//! properties of a schema.

mod container;
mod datum;
mod fingerprint;
mod schema;

pub use container::{CONTAINER_MAGIC, ContainerReader};
pub use datum::Evolution;
pub use schema::AvroSchema;
