//! Decodes records through the crate's public interface.
#![allow(clippy::unwrap_used)] // helpers of tests

mod avro;
mod debezium;
mod deletes;
mod expressions;
mod hopsworks;
mod json;
mod mapping;
mod mock;
mod mutations;
mod protobuf;
mod registry;
mod shapes;
mod substitutes;
mod support;
mod values;
