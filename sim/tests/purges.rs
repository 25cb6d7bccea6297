//! Purges during crashes, power losses, failed syncs, clock jumps, moves and splits.

use std::time::Duration;

use stoa_sim::plan::{MinimumWork, Plan, Workloads};
use stoa_sim::run::{RunHooks, run};

#[test]
fn a_finished_purge_leaves_no_value_on_any_disk() {
    for seed in [2, 3] {
        let work = Workloads { erasures: true, follower: true, repartitions: true, ..Workloads::default() };
        let chaos = Duration::from_secs(20);
        let plan = Plan { work, chaos, clients: 3, minimum_work: MinimumWork::default(), ..Plan::draw(seed) };
        let outcome = run(plan, None, &RunHooks::default()).expect("a run without a trace file needs nothing");
        assert_eq!(outcome.violations, [], "seed {seed}");
        assert!(outcome.counts.extra.purges > 0, "seed {seed}");
    }
}
