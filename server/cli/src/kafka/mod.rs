//! Commands for Kafka sources. Those that talk to Kafka run the separate `stoa-ingest` binary.

pub(crate) mod ingest;
pub(crate) mod source;
