use std::time::Duration;

use stoa_cluster::MetadataCommand;
use stoa_cluster::capacity::{Advisor, CapacityPolicy};
use stoa_cluster::health::Survey;
use stoa_cluster::repartitions::Repartitioning;
use stoa_cluster::sizing::{ApplyLoad, Candidate, SizeSettings, Sizing};
use stoa_protocol::health::Load;
use stoa_protocol::repartition::{RepartitionReport, RepartitionRequest, Stage};
use stoa_protocol::versions::PACKING_VERSION;
use stoa_protocol::{LogIndex, NodeId, PartitionId};

use crate::model::{MIB, Model, STEP};

/// `partitions: {}`.
const DEFAULTS: SizeSettings =
    SizeSettings { split_bytes: 512 * MIB, default_split_size: true, partitions_min: 3, default_minimum: true };

struct Scenario {
    model: Model,
    settings: SizeSettings,
    node: Load,
    /// The apply load of the partition with the lowest keys.
    first_load: Option<f64>,
}

impl Scenario {
    fn new(version: u32, partitions: u32, mib: u64) -> Self {
        let mut model = Model::created_at(version, 3, partitions);
        model.apply(MetadataCommand::RaiseVersion(PACKING_VERSION)).unwrap();
        model.sizes.values_mut().for_each(|size| size.0 = mib * MIB);
        let node = Load { memory_limit_bytes: 200 << 30, cpu_limit_millis: 64_000, ..Load::default() };
        Self { model, settings: DEFAULTS, node, first_load: Some(0.0) }
    }

    fn id(&self, at: usize) -> PartitionId {
        self.model.state.map.sets[0].partitions[at].id
    }

    fn due(&self) -> Option<RepartitionRequest> {
        let Model { state, sizes, .. } = &self.model;
        let candidate = |id| {
            let apply_load = if id == self.id(0) { self.first_load } else { Some(0.0) };
            Some(Candidate { bytes: sizes.get(&id)?.0, apply_load, may_request: true })
        };
        Sizing::new(state, &state.map.sets[0], self.settings, &self.node).due(candidate).map(|(_, asked, _)| asked)
    }

    fn execute(&mut self, asked: RepartitionRequest, until: Stage) {
        let Model { state, sizes, .. } = &mut self.model;
        let answering = state.map.nodes.iter().map(|node| node.id).collect();
        state.apply(&MetadataCommand::Repartition(Repartitioning { asked, answering })).unwrap();
        let plan = state.repartitions.last().unwrap().clone();
        let bytes: u64 = plan.source_parts().map(|of| sizes[&of.partition].0).sum();
        sizes.extend(plan.targets.iter().map(|of| (of.partition, (bytes / plan.targets.len() as u64, 0))));
        for stage in [Stage::Sealing, Stage::Switched, Stage::Ended].into_iter().filter(|stage| *stage <= until) {
            for source in plan.source_parts().map(|of| of.partition) {
                let indices = vec![LogIndex(1); if stage == Stage::Switched { 1 + plan.targets.len() } else { 0 }];
                let report = RepartitionReport { id: plan.id, source, stage, indices };
                state.apply(&MetadataCommand::ReportRepartition(report)).unwrap();
            }
        }
    }

    /// The number of partitions once nothing is due.
    fn settle(&mut self) -> usize {
        for _ in 0..200 {
            let Some(asked) = self.due() else { return self.model.state.map.sets[0].partitions.len() };
            self.execute(asked, Stage::Ended);
        }
        panic!("splits and merges do not converge");
    }
}

#[test]
fn the_split_size_follows_memory_unless_it_is_configured() {
    for (memory_mib, split_mib) in [(0, 4_096), (400_000, 4_096), (16_384, 1_024), (1_024, 128)] {
        for (mib, expected) in [(split_mib, 12), (split_mib + 1, 24)] {
            let mut scenario = Scenario::new(PACKING_VERSION, 12, mib);
            scenario.node.memory_limit_bytes = memory_mib * MIB;
            assert_eq!(scenario.settle(), expected, "{mib} of {memory_mib} MiB");
        }
    }
    let mut scenario = Scenario::new(PACKING_VERSION, 12, 513);
    scenario.settings.default_split_size = false;
    assert_eq!(scenario.settle(), 24);
}

#[test]
fn an_upgraded_cluster_keeps_its_thresholds() {
    for (mib, expected) in [(0, 3), (64, 64), (512, 64), (513, 128)] {
        let mut scenario = Scenario::new(PACKING_VERSION - 1, 64, mib);
        scenario.model.add(4..=60);
        scenario.first_load = Some(1.0);
        assert_eq!(scenario.settle(), expected, "{mib} MiB");
    }
}

#[test]
fn a_small_node_does_not_split_what_a_large_one_has_merged() {
    let mut scenario = Scenario::new(PACKING_VERSION, 48, 60);
    assert_eq!(scenario.settle(), 24);
    scenario.node.memory_limit_bytes = 1 << 30;
    assert_eq!(scenario.settle(), 24);
}

#[test]
fn a_growing_pool_splits_until_it_can_be_balanced() {
    let (mut scenario, mut nodes) = (Scenario::new(PACKING_VERSION, 12, 20), 3);
    for (per_zone, expected) in [(3, 12), (5, 24), (10, 48), (20, 96)] {
        scenario.model.add(std::mem::replace(&mut nodes, 3 * per_zone) + 1..=3 * per_zone);
        assert_eq!(scenario.settle(), expected);
        scenario.model.settle();
        assert!(scenario.model.deviation()[0] < 0.25, "{per_zone} nodes: {:?}", scenario.model.deviation());
    }
}

#[test]
fn four_nodes_per_zone_share_the_default_partitions() {
    let mut scenario = Scenario::new(PACKING_VERSION, 12, 20);
    scenario.model.add(4..=12);
    assert_eq!(scenario.settle(), 12);
}

#[test]
fn a_hot_key_causes_few_splits_and_only_with_an_idle_core() {
    let mut scenario = Scenario::new(PACKING_VERSION, 12, 1_024);
    (scenario.first_load, scenario.node.cpu_millis) = (Some(0.6), 63_500);
    assert_eq!(scenario.settle(), 12);
    scenario.node.cpu_millis = 1_000;
    assert_eq!(scenario.settle(), 16);
}

#[test]
fn partitions_merge_only_when_they_are_known_to_be_quiet() {
    let mut scenario = Scenario::new(PACKING_VERSION, 2, 0);
    (scenario.settings.partitions_min, scenario.settings.default_minimum) = (1, false);
    for (load, expected) in [(None, 2), (Some(0.2), 2), (Some(0.1), 1)] {
        scenario.first_load = load;
        assert_eq!(scenario.settle(), expected);
    }
}

#[test]
fn a_burst_is_not_sustained_load() {
    let (mut load, mut total) = (ApplyLoad::default(), Duration::from_secs(1_000));
    let mut run = |steps, busy| {
        for _ in 0..steps {
            total += STEP.mul_f64(busy);
            load.observe(total, STEP);
        }
        load.average().map(|average| average > 0.5)
    };
    assert_eq!([run(6, 0.0), run(7, 0.0), run(6, 1.0), run(18, 0.6)], [None, Some(false), Some(false), Some(true)]);
}

#[test]
fn the_largest_splits_first_unless_it_is_narrow_and_the_narrowest_merge_first() {
    let due = |partitions_min, layout: [(u64, Option<u64>); 3]| {
        let mut scenario = Scenario::new(PACKING_VERSION - 1, 3, 0);
        scenario.settings = SizeSettings { split_bytes: 100, partitions_min, ..DEFAULTS };
        scenario.model.sizes.clear();
        for ((id, (hash, bytes)), of) in (0..).zip(layout).zip(&mut scenario.model.state.map.sets[0].partitions) {
            (of.id, of.first_hash) = (PartitionId(id), hash);
            scenario.model.sizes.extend(bytes.map(|bytes| (of.id, (bytes, 0))));
        }
        scenario.due()
    };
    let (split, merge) = (RepartitionRequest::Split(PartitionId(1)), RepartitionRequest::Merge(PartitionId(1)));
    assert_eq!(due(1, [(0, Some(101)), (1 << 62, Some(300)), (1 << 63, Some(0))]), Some(split));
    assert_eq!(due(1, [(0, Some(300)), (1 << 40, Some(100)), (1 << 63, None)]), None);
    assert_eq!(due(1, [(0, Some(0)), (1 << 63, Some(12)), (3 << 62, Some(12))]), Some(merge));
    assert_eq!(due(3, [(0, Some(0)), (1 << 63, Some(12)), (3 << 62, Some(12))]), None);
    assert_eq!(due(1, [(0, Some(13)), (1 << 63, Some(12)), (3 << 62, None)]), None);
}

#[test]
fn a_split_waits_for_room_on_every_node_and_asks_for_no_new_ones() {
    let mut scenario = Scenario::new(PACKING_VERSION, 12, 100);
    let blocker = |scenario: &mut Scenario, limit_mib| {
        scenario.model.node(3).load.memory_limit_bytes = limit_mib * MIB;
        Survey::new(&scenario.model.state, &scenario.model.reports()).split_blocker(scenario.id(11))
    };
    assert_eq!([1_400, 1_500].map(|limit| blocker(&mut scenario, limit)), [Some(NodeId(3)), None]);
    for at in [2, 1, 0] {
        assert_eq!(blocker(&mut scenario, 2_000), None);
        scenario.execute(RepartitionRequest::Split(scenario.id(at)), Stage::Switched);
    }
    assert_eq!(blocker(&mut scenario, 2_000), Some(NodeId(3)), "three sources are still retained");
    let reports = scenario.model.reports();
    let survey = Survey::new(&scenario.model.state, &reports);
    assert_eq!(Advisor::default().advise(&survey, &CapacityPolicy::default(), STEP, 0)[0].wanted, 1);
}
