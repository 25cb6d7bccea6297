//! Runs with the placement planner reach the situations that their checkers are meant for.

use std::time::Duration;

use stoa_sim::cluster::placement::PlacementCounts;
use stoa_sim::plan::{FaultKind, Plan, Workloads};
use stoa_sim::run::{Outcome, RunHooks, run};

fn run_seed(seed: u64, faults: &[FaultKind], seconds: u64) -> Outcome {
    let plan = Plan {
        placement: true,
        faults: faults.to_vec(),
        fault_pause: Some(Duration::from_millis(500)),
        work: Workloads::default(),
        pace: Duration::from_millis(300),
        ..Plan::fault_free(seed, 1, Duration::from_secs(seconds))
    };
    let outcome = run(plan, None, &RunHooks::default()).expect("no trace file is written");
    assert_eq!(outcome.violations, [], "seed {seed}, {faults:?}");
    outcome
}

/// Runs seeds until their total counts are enough, so that no test depends on one seed's schedule.
fn reach(faults: &[FaultKind], seconds: u64, enough: fn(&PlacementCounts) -> bool) {
    let mut total = PlacementCounts::default();
    let reached = (1..=10).any(|seed| {
        total += run_seed(seed, faults, seconds).placement;
        enough(&total)
    });
    assert!(reached, "{faults:?}: {total}");
}

#[test]
fn metadata_moves_away_and_back_and_all_initial_nodes_retire_without_a_failed_read() {
    reach(&[], 25, |counts| counts.metadata_returns > 0 && counts.all_initial_removed > 0);
}

#[test]
fn a_lost_node_and_an_emptied_disk_are_repaired_automatically() {
    reach(&[FaultKind::LostNode], 5, |counts| counts.losses > 0 && counts.repairs > 0);
    reach(&[FaultKind::EmptiedDisk], 5, |counts| counts.emptied_disks > 0);
}

#[test]
fn runs_with_the_planner_are_deterministic() {
    let trace = || run_seed(1, &[FaultKind::CrashProcess], 8).trace;
    assert_eq!(trace(), trace());
}

mod slow {
    use super::*;

    #[test]
    fn health_is_checked_under_each_long_fault() {
        for fault in FaultKind::LONG {
            reach(&[fault], 15, |counts| counts.degraded_health_reports > 0);
        }
    }
}
