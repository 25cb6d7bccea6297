//! The integration tests are one binary, so that the generic code they share is compiled once. Tests that can reach
//! a node, even through `BUGS`, belong here: as unit tests they would compile the node again.

#![allow(clippy::unwrap_used)] // test helpers may panic

mod bounds;
mod bug_report;
mod bug_table;
mod checkers;
mod cluster;
mod expiry;
mod fail_stop;
mod judges;
mod moves;
mod observer;
mod placement_runs;
mod planted;
mod reference;
#[path = "replicas/main.rs"]
mod replicas;
mod scenarios;
mod timers;
mod wal_cleaning;
mod wal_recovery;
