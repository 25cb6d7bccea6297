//! Invariant checkers, one per file. Each is a function or a small model that is given observations and returns a
//! message if they violate its invariant. Checkers never drive the cluster or take simulated time.
//!
//! Read checkers, listed in [`READ_CHECKERS`], compare a read with the clients' [`History`]. Replication checkers get
//! durable disk contents, responses and replica status from the [`Observer`](crate::cluster::observer::Observer). Start
//! reading at [`lost_row`] and [`election_safety`].

pub mod atomic_changes;
pub mod bounds;
pub mod can_stop;
pub mod catalog_monotonicity;
pub mod change_stream;
pub mod committed;
pub mod corruption_detection;
pub mod deltas;
pub mod digests;
pub mod disk_rollback;
pub mod durable_promises;
pub mod durable_quorum;
pub mod election_safety;
pub mod invented_value;
pub mod leader_completeness;
pub mod linearizable;
pub mod log_cleaning;
pub mod log_matching;
pub mod lost_row;
pub mod metadata_agreement;
pub mod newest_wins;
pub mod node_removal;
pub mod partial_rows;
pub mod placement_convergence;
pub mod progress;
pub mod purged;
pub mod quorum_intersection;
pub mod read_your_writes;
pub mod replica_ids;
pub mod single_move;
pub mod single_vote;
pub mod staleness;
pub mod torn_row;
pub mod ttl;
pub mod versions;
pub mod voter_sets;

use crate::model::history::{History, SeenRead};

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that reported it.
    pub checker: &'static str,
    /// What was observed, and what was expected.
    pub message: String,
}

/// Checks the result of reading one key.
pub type ReadChecker = fn(&History, &SeenRead) -> Option<String>;

/// The read checkers and their names.
pub const READ_CHECKERS: [(&str, ReadChecker); 8] = [
    ("no half row", torn_row::check),
    ("absent features keep their values", partial_rows::check),
    ("no invented value", invented_value::check),
    ("no acknowledged row lost", lost_row::check),
    ("own writes are read", read_your_writes::check),
    ("strong reads are linearizable", linearizable::check),
    ("no staler than said", staleness::check),
    ("the newest event time wins", newest_wins::check_read),
];

/// Runs all read checkers on the result of reading one key.
pub fn check_read(history: &History, seen: &SeenRead) -> Vec<Violation> {
    let run = |(name, checker): &(&'static str, ReadChecker)| {
        checker(history, seen).map(|message| Violation { checker: name, message })
    };
    READ_CHECKERS.iter().filter_map(run).collect()
}
