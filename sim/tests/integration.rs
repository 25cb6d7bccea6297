//! The integration tests are one binary, so that the generic code they share is compiled once.
//!
//! Every test that can reach a node belongs here, even if only through the table of bugs. As a unit test, it would
//! compile the whole node again, which takes minutes.
//!
//! Tests that run many seeds are in modules named `slow`, which the filter `slow::` selects.

mod bounds;
mod bugs;
mod checker_table;
mod checkers;
mod cluster;
mod expiry;
mod fail_stop;
mod federation;
mod moves;
mod observer;
mod placement_runs;
mod planted;
mod purges;
mod reference;
#[path = "replicas/main.rs"]
mod replicas;
mod scenarios;
mod timers;
mod wal_cleaning;
mod wal_recovery;
