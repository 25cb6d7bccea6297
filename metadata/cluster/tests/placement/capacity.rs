use stoa_cluster::capacity::{Advisor, CapacityPolicy, KEYS_PER_CORE_PER_S, ScheduledMinimum};
use stoa_cluster::health::Survey;
use stoa_protocol::health::Load;

use crate::model::{MIB, Model, STEP};

/// Two nodes per zone, each with 300 MiB of rows and four cores.
struct Scenario(Model, Advisor, CapacityPolicy);

impl Scenario {
    fn new() -> Self {
        Self(Model::new(6, 6), Advisor::default(), CapacityPolicy { shrink_after: STEP * 6, ..Default::default() })
    }

    /// The advice for zone a after `steps` steps with this load on every node.
    fn run(&mut self, steps: usize, load: Load) -> String {
        let Self(model, advisor, policy) = self;
        (1..=6).for_each(|node| model.node(node).load = Load { cpu_limit_millis: 4_000, ..load });
        let mut advice = Vec::new();
        for _ in 0..steps {
            advice = advisor.advise(&Survey::new(&model.state, &model.reports()), policy, STEP, 100);
        }
        format!("{} {}", advice[0].wanted, advice[0].reasons[0].signal)
    }
}

#[test]
fn two_zones_must_carry_the_peak() {
    let mut scenario = Scenario::new();
    assert_eq!(scenario.run(1, Load { cpu_millis: 2_400, ..Load::default() }), "3 cpu");
    scenario.0.down.extend([3, 6]);
    assert_eq!(scenario.run(1, Load { cpu_millis: 3_600, ..Load::default() }), "3 cpu", "the outage was planned for");
    assert_eq!(Scenario::new().run(1, Load { keys_per_s: 3_000_000, ..Load::default() }), "5 request_rate");
    assert_eq!(Scenario::new().run(1, Load { memory_limit_bytes: 400 * MIB, ..Load::default() }), "3 memory");
}

#[test]
fn the_read_target_follows_the_cores_of_the_smallest_node_unless_it_is_set_per_node() {
    let wanted = |cores: [u64; 3], per_core| {
        let (mut model, mut advisor) = (Model::new(3, 12), Advisor::default());
        advisor.keys_per_core_per_s = per_core;
        for (node, cores) in (1..).zip(cores) {
            model.node(node).load = Load { keys_per_s: 40_000_000, cpu_limit_millis: cores * 1_000, ..Load::default() };
        }
        advisor.advise(&Survey::new(&model.state, &model.reports()), &CapacityPolicy::default(), STEP, 0)[0].wanted
    };
    assert_eq!(wanted([64; 3], Some(KEYS_PER_CORE_PER_S)), 1);
    assert_eq!(wanted([64, 64, 8], Some(KEYS_PER_CORE_PER_S)), 8);
    assert_eq!(wanted([64; 3], None), 30);
    assert_eq!(wanted([0; 3], Some(KEYS_PER_CORE_PER_S)), 30, "no node reports its cores");
}

#[test]
fn it_shrinks_late_and_not_while_a_node_is_down() {
    let mut scenario = Scenario::new();
    assert_eq!(scenario.run(1, Load::default()), "2 recent_peak", "a new leader has no history");
    assert_eq!(scenario.run(1, Load { cpu_millis: 4_000, ..Load::default() }), "5 cpu");
    assert_eq!(scenario.run(5, Load::default()), "5 recent_peak");
    assert_eq!(scenario.run(1, Load::default()), "1 minimum");
    scenario.0.down.insert(2);
    assert_eq!(scenario.run(9, Load::default()), "2 health");
}

#[test]
fn latency_adds_nodes_only_when_it_lasts_and_the_cpu_is_busy() {
    let (mut scenario, slow) = (Scenario::new(), Load { reads_per_s: 1_000, read_p99_us: 9_000, ..Load::default() });
    assert_eq!(scenario.run(9, slow), "2 latency");
    assert_eq!(scenario.run(2, Load { cpu_millis: 1_500, ..slow }), "2 cpu");
    assert_eq!(scenario.run(1, Load { cpu_millis: 1_500, ..slow }), "3 latency");
}

#[test]
fn schedules_apply_to_their_period_and_pool_within_the_maximum() {
    let entry = |pool: &str, period_us, min_nodes| ScheduledMinimum {
        name: "sale".into(),
        pool: Some(pool.into()),
        period_us,
        min_nodes,
    };
    let mut scenario = Scenario::new();
    scenario.2.schedule = vec![entry("shared", 0..100, 9), entry("ads", 100..200, 8), entry("shared", 100..200, 7)];
    assert_eq!(scenario.run(1, Load::default()), "7 schedule");
    scenario.2.max_nodes = 4;
    assert_eq!(scenario.run(1, Load::default()), "4 maximum");
}
