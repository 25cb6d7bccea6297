//! Purges during crashes, power losses, failed syncs, clock jumps, moves and splits.

use std::time::Duration;

use stoa_sim::plan::{Least, Plan, Work};
use stoa_sim::run::{Planted, run};

#[test]
fn a_finished_purge_leaves_no_value_on_any_disk() {
    for seed in [2, 3] {
        let work = Work { erasures: true, follower: true, repartitions: true, ..Work::default() };
        let chaos = Duration::from_secs(20);
        let plan = Plan { work, chaos, clients: 3, least: Least::default(), ..Plan::draw(seed) };
        let outcome = run(plan, None, &Planted::default()).expect("a run without a trace file needs nothing");
        assert_eq!(outcome.broken, [], "seed {seed}");
        assert!(outcome.counts.extra.purges > 0, "seed {seed}");
    }
}
