//! Rows expire correctly in a fault-free cluster in which one wall clock is an hour ahead.

use std::time::Duration;

use stoa_sim::bugs::environments::wrong_wall_clock;
use stoa_sim::plan::{Plan, Workloads};
use stoa_sim::run::{RunHooks, run};

#[test]
fn rows_expire_on_time_although_one_wall_clock_is_wrong() {
    let hooks = RunHooks { world: wrong_wall_clock, ..RunHooks::default() };
    let work = Workloads { aging: true, ..Workloads::default() };
    let plan = Plan { work, ..Plan::fault_free(1, 1, Duration::from_secs(25)) };
    let outcome = run(plan, None, &hooks).expect("a run without a trace file needs nothing");
    assert_eq!(outcome.violations, []);
    let extra = outcome.counts.extra;
    assert!(extra.ttl_rows > 50 && extra.ttl_reads > 100 && extra.expired_reads > 10, "{extra}");
}
