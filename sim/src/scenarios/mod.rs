//! Scripted scenarios, for situations that random runs rarely reach. The seed still determines whatever the script
//! leaves open (delays, election timeouts, clocks and event times), and the usual checkers apply. Random runs do not
//! depend on this module.
//!
//! Start reading at `harness.rs`. To add a scenario, write a function that takes a seed and returns violations, and add
//! it to [`ALL`].

mod back_again;
mod clocks_apart;
mod handed_over;
mod harness;
mod held_leader;
mod late_answers;
mod new_leader;
mod packed_writes;
mod restarted_voter;
mod resting_group;
mod rot_in_the_middle;
mod shorter_log;
mod slow_voter;

use crate::checkers::Violation;

pub use back_again::run as back_again;
pub use clocks_apart::run as clocks_apart;
pub use handed_over::{TRANSFER_LATENCY, run as handed_over};
pub use held_leader::run as held_leader;
pub use late_answers::run as late_answers;
pub use new_leader::run as new_leader;
pub use packed_writes::run as packed_writes;
pub use restarted_voter::run as restarted_voter;
pub use resting_group::run as resting_group;
pub use rot_in_the_middle::run as rot_in_the_middle;
pub use shorter_log::run as shorter_log;
pub use slow_voter::{THROTTLING, run as slow_voter};

/// A scenario.
pub struct Scenario {
    /// The name that `--only` accepts.
    pub name: &'static str,
    /// What the scenario tests.
    pub description: &'static str,
    /// Runs the scenario with a seed and returns its violations.
    pub run: fn(u64) -> Vec<Violation>,
}

/// All scenarios.
pub const ALL: [Scenario; 12] = [
    Scenario {
        name: "restarted_voter",
        description: "lease reads at a leader whose only voter restarts and is asked for its vote at once",
        run: restarted_voter,
    },
    Scenario {
        name: "clocks_apart",
        description: "lease reads at a leader with a slow clock, deposed by voters whose clocks run a fifth faster",
        run: clocks_apart,
    },
    Scenario {
        name: "late_answers",
        description: "lease reads at a leader whose voter's answers are late, and which is deposed meanwhile",
        run: late_answers,
    },
    Scenario {
        name: "held_leader",
        description: "strong reads that wait in a leader which stands still for 0.5, 1 and 5 leases, and is deposed meanwhile",
        run: held_leader,
    },
    Scenario {
        name: "new_leader",
        description: "strong reads at a leader that has just been elected and does not know yet what is committed",
        run: new_leader,
    },
    Scenario {
        name: "rot_in_the_middle",
        description: "a bit of acknowledged entries flips on a voter that would be a quorum with one that never had them",
        run: rot_in_the_middle,
    },
    Scenario {
        name: "back_again",
        description: "a voter that nobody reached for 20 s has what it lacks soon afterwards",
        run: back_again,
    },
    Scenario {
        name: "resting_group",
        description: "a group without heartbeats is written to, loses a voter, and loses its leader",
        run: resting_group,
    },
    Scenario {
        name: "handed_over",
        description: "leadership goes home under writes, and past a voter that has just died",
        run: handed_over,
    },
    Scenario {
        name: "shorter_log",
        description: "the follower that campaigns first lacks an entry, and the other is elected without a wait",
        run: shorter_log,
    },
    Scenario {
        name: "slow_voter",
        description: "a heavy writer is held while a voter's device is slow, and not while that hangs",
        run: slow_voter,
    },
    Scenario {
        name: "packed_writes",
        description: "concurrent, duplicate and rejected batches share log entries",
        run: packed_writes,
    },
];
