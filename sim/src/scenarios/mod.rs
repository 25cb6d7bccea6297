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

use crate::checkers::Broken;

pub use back_again::play as back_again;
pub use clocks_apart::play as clocks_apart;
pub use handed_over::{UNNOTICED, play as handed_over};
pub use held_leader::play as held_leader;
pub use late_answers::play as late_answers;
pub use new_leader::play as new_leader;
pub use packed_writes::play as packed_writes;
pub use restarted_voter::play as restarted_voter;
pub use resting_group::play as resting_group;
pub use rot_in_the_middle::play as rot_in_the_middle;
pub use shorter_log::play as shorter_log;
pub use slow_voter::{HELD_IF_IT_HELPS, play as slow_voter};

/// A scenario.
pub struct Scenario {
    /// The name that `--only` accepts.
    pub name: &'static str,
    /// What the scenario tests.
    pub what: &'static str,
    /// Runs the scenario with a seed and returns its violations.
    pub play: fn(u64) -> Vec<Broken>,
}

/// All scenarios.
pub const ALL: [Scenario; 12] = [
    Scenario {
        name: "restarted_voter",
        what: "lease reads at a leader whose only voter restarts and is asked for its vote at once",
        play: restarted_voter,
    },
    Scenario {
        name: "clocks_apart",
        what: "lease reads at a leader with a slow clock, deposed by voters whose clocks run a fifth faster",
        play: clocks_apart,
    },
    Scenario {
        name: "late_answers",
        what: "lease reads at a leader whose voter's answers are late, and which is deposed meanwhile",
        play: late_answers,
    },
    Scenario {
        name: "held_leader",
        what: "strong reads that wait in a leader which stands still for 0.5, 1 and 5 leases, and is deposed meanwhile",
        play: held_leader,
    },
    Scenario {
        name: "new_leader",
        what: "strong reads at a leader that has just been elected and does not know yet what is committed",
        play: new_leader,
    },
    Scenario {
        name: "rot_in_the_middle",
        what: "a bit of acknowledged entries flips on a voter that would be a quorum with one that never had them",
        play: rot_in_the_middle,
    },
    Scenario {
        name: "back_again",
        what: "a voter that nobody reached for 20 s has what it lacks soon afterwards",
        play: back_again,
    },
    Scenario {
        name: "resting_group",
        what: "a group without heartbeats is written to, loses a voter, and loses its leader",
        play: resting_group,
    },
    Scenario {
        name: "handed_over",
        what: "leadership goes home under writes, and past a voter that has just died",
        play: handed_over,
    },
    Scenario {
        name: "shorter_log",
        what: "the follower that campaigns first lacks an entry, and the other is elected without a wait",
        play: shorter_log,
    },
    Scenario {
        name: "slow_voter",
        what: "a heavy writer is held while a voter's device is slow, and not while that hangs",
        play: slow_voter,
    },
    Scenario {
        name: "packed_writes",
        what: "concurrent, duplicate and rejected batches share log entries",
        play: packed_writes,
    },
];
