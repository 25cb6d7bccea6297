//! The integration tests are one binary, so that the generic code they share is compiled once.

mod bounds;
mod cluster;
mod expiry;
mod fail_stop;
mod federation;
mod judges;
mod moves;
mod observer;
mod placement_runs;
mod planted;
mod purges;
#[path = "replicas/main.rs"]
mod replicas;
mod scenarios;
mod timers;
mod wal_cleaning;
mod wal_recovery;
