//! The targets of a split or merge must behave like a single partition that received all events.

#![allow(clippy::unwrap_used)] // test helpers may panic, like the tests themselves

use std::ops::RangeInclusive;

use bytes::Bytes;
use proptest::prelude::*;
use stoa_protocol::key::{KeyBlock, encode_key, partition_hash};
use stoa_protocol::limits::WRITER_SESSIONS_MAX;
use stoa_protocol::message::SessionSequence;
use stoa_protocol::read::{Projection, RowStatus};
use stoa_protocol::{
    ErrorCode, FeatureGroup, FeatureGroupId, FeatureType, KeyType, KeyValue, LogIndex, PartitionId, RowBatchBuilder,
    Storage, Value,
};
use stoa_store::{
    Command, ExportPart, Finish, Import, Outcome, Partition, PartitionReader, RepartitionStep, Round, StoreOptions,
    Sweep,
};

use crate::layers;

const KEYS: u8 = 8;
/// The number of features in the first and the last schema.
const FEATURES: (usize, usize) = (3, 6);
#[allow(clippy::single_range_in_vec_init, reason = "a list of key ranges")]
const WHOLE: [RangeInclusive<u64>; 1] = [0..=u64::MAX];
const HALVES: [RangeInclusive<u64>; 2] = [0..=u64::MAX / 2, u64::MAX / 2 + 1..=u64::MAX];

fn group(features: usize) -> FeatureGroup {
    use FeatureType::{FixedArray, Float32, Int32, Int64, String};
    let all =
        [("a", Int32), ("b", String), ("c", FixedArray { items: 4 }), ("d", Float32), ("e", String), ("f", Int64)];
    let mut group = FeatureGroup::simple(1, "g", &[("id", KeyType::String)], &all);
    group.features[2].storage = Some(Storage::Int8Scaled);
    group.features[4].default = Some(b"none".to_vec());
    group.features.truncate(features);
    FeatureGroup { schema_version: (features - FEATURES.0 + 1) as u32, ..group }
}

fn key(id: u32) -> Vec<u8> {
    let mut key = Vec::new();
    encode_key(&[KeyType::String], &[KeyValue::from(format!("key {id}").as_str())], &mut key).unwrap();
    key
}

/// A row with the features whose bits are set, or a delete.
fn write(group: &FeatureGroup, id: u32, (time, sequence): (i64, u64), bits: Option<u8>) -> Command {
    let features: Vec<u16> = (0..group.features.len() as u16).filter(|at| bits.unwrap_or(0) >> at & 1 == 1).collect();
    let value = |feature: &u16| match feature {
        _ if (sequence + u64::from(*feature)).is_multiple_of(5) => Value::Null,
        0 | 5 => Value::Int(sequence as i64),
        2 => Value::FixedArray(vec![0.3, sequence as f32, 1.0, -7.7]),
        3 => Value::Float32(sequence as f32),
        _ => Value::String(format!("text {}", sequence % 3)),
    };
    let mut batch = RowBatchBuilder::new(group, &features);
    match bits {
        Some(_) => batch.upsert(&key(id), time, sequence, &features.iter().map(value).collect::<Vec<_>>()).unwrap(),
        None => batch.delete(&key(id), time, sequence),
    }
    Command::Write { stamp_us: 0, step: None, batch: batch.finish().unwrap() }
}

struct Replica {
    partition: Partition,
    reader: PartitionReader,
    hashes: RangeInclusive<u64>,
    chunks: Vec<Bytes>,
}

impl Replica {
    fn new(hashes: RangeInclusive<u64>) -> Self {
        let (partition, reader) =
            Partition::new(StoreOptions { index_seed: hashes.start() ^ hashes.end(), ..StoreOptions::default() });
        Self { partition, reader, hashes, chunks: Vec::new() }
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.partition.apply(LogIndex(self.partition.applied().0 + 1), &Command::decode(&command.encode()).unwrap())
    }

    fn transfer(&mut self, transfer: RepartitionStep) -> LogIndex {
        match self.apply(&Command::Repartition { stamp_us: 0, transfer }) {
            Outcome::Repartitioned(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    /// Defines the feature group before its first write, as real partitions do.
    fn take(&mut self, group: &FeatureGroup, write: &Command) -> Outcome {
        self.apply(&Command::Define(group.clone()));
        self.apply(write)
    }

    fn restart(&mut self) {
        self.chunks = layers::over(&self.partition, &self.chunks).0;
        (self.partition, self.reader) = Partition::restore(StoreOptions::default(), self.chunks.clone()).unwrap();
    }

    fn read(&self, group: &FeatureGroup, id: u32) -> Option<(i64, Vec<Option<Vec<u8>>>)> {
        let mut keys = KeyBlock::new();
        keys.push(&key(id));
        let features = (0..group.features.len() as u16).collect();
        let rows =
            self.reader.read(&Projection { group: group.id, schema_version: 1, features }, &keys, LogIndex(0)).ok()?;
        let values = (0..group.features.len()).map(|at| rows.value(at, 0).map(<[u8]>::to_vec));
        (rows.status(0) == RowStatus::Found).then(|| (rows.event_time(0), values.collect()))
    }

    /// Copies one round, or only its first `parts_max` parts. Also returns the size of the copied rows.
    fn copy(&self, targets: &mut [Self], parts_max: usize) -> (Finish, usize) {
        let source = PartitionId(*self.hashes.start());
        let whole = targets
            .iter_mut()
            .map(|target| target.transfer(RepartitionStep::Mark(Round { source, as_of: LogIndex(0) })));
        let after = whole.min().unwrap();
        let mut export =
            self.partition.export(source, after, targets.iter().map(|of| of.hashes.clone()).collect(), |_| true);
        let (round, mut bytes) = (export.round(), 0);
        for part in export.by_ref().take(parts_max) {
            match part.unwrap() {
                ExportPart::Group(group) => {
                    targets.iter_mut().for_each(|of| _ = of.apply(&Command::Define(group.clone())))
                }
                ExportPart::Rows(at, import) => {
                    bytes += import.rows.len();
                    targets[at].transfer(RepartitionStep::Rows(import));
                }
                ExportPart::Pause => {}
            }
        }
        if export.next().is_none() {
            targets.iter_mut().for_each(|target| _ = target.transfer(RepartitionStep::Mark(round)));
        }
        (export.finish(0), bytes)
    }
}

fn home(replicas: &mut [Replica], id: u32) -> &mut Replica {
    replicas.iter_mut().find(|of| of.hashes.contains(&partition_hash(&key(id)))).unwrap()
}

fn finish(sources: &mut [Replica], targets: &mut [Replica]) {
    let count = sources.len() as u8;
    for source in sources {
        assert!(targets.iter().all(|target| target.reader.opened().is_none()));
        source.transfer(RepartitionStep::Seal(1));
        let (last, _) = source.copy(targets, usize::MAX);
        targets
            .iter_mut()
            .for_each(|target| _ = target.transfer(RepartitionStep::Finish(Finish { sources: count, ..last.clone() })));
    }
    targets.iter_mut().for_each(Replica::restart);
    assert!(targets.iter().all(|target| target.reader.opened().is_some()));
}

#[derive(Debug, Clone)]
enum Step {
    Write(u8, i64, Option<u8>),
    Grow,
    Copy(prop::sample::Index, usize),
    Snapshot(prop::sample::Index),
    Restart(prop::sample::Index),
}

fn any_write() -> impl Strategy<Value = Step> {
    let bits = prop::option::weighted(0.85, prop_oneof![Just(u8::MAX), any::<u8>()]);
    (0..KEYS, 0..10i64, bits).prop_map(|(id, time, bits)| Step::Write(id, time, bits))
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => any_write(),
        1 => Just(Step::Grow),
        4 => (any::<prop::sample::Index>(), prop_oneof![0..3usize, Just(usize::MAX)]).prop_map(|(of, parts)| Step::Copy(of, parts)),
        1 => any::<prop::sample::Index>().prop_map(Step::Snapshot),
        2 => any::<prop::sample::Index>().prop_map(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(25), ..ProptestConfig::with_cases(128) })]

    #[test]
    fn targets_behave_like_one_partition_with_all_events_including_late_ones(
        is_split: bool,
        before in prop::collection::vec(any_step(), 0..60),
        after in prop::collection::vec(any_write(), 0..12),
    ) {
        let (from, to) = if is_split { (&WHOLE[..], &HALVES[..]) } else { (&HALVES[..], &WHOLE[..]) };
        let [mut sources, mut targets] = [from, to].map(|all| all.iter().cloned().map(Replica::new).collect::<Vec<_>>());
        let (mut model, mut now) = (Replica::new(0..=u64::MAX), group(FEATURES.0));
        sources.iter_mut().for_each(|source| _ = source.transfer(RepartitionStep::Begin(1)));
        for (sequence, step) in (0..).zip(before) {
            let mut all: Vec<_> = sources.iter_mut().chain(&mut targets).collect();
            match step {
                Step::Write(id, time, bits) => {
                    let write = write(&now, id.into(), (time, sequence), bits);
                    home(&mut sources, id.into()).take(&now, &write);
                    model.take(&now, &write);
                }
                Step::Grow => {
                    now = group(FEATURES.1.min(now.features.len() + 1));
                    let knowing = all.into_iter().chain([&mut model]).filter(|of| of.reader.has_group(now.id));
                    knowing.for_each(|of| assert_eq!(of.apply(&Command::Define(now.clone())), Outcome::Defined));
                }
                Step::Copy(source, parts) => _ = source.get(&sources).copy(&mut targets, parts),
                Step::Snapshot(which) => {
                    let replica = which.get_mut(&mut all);
                    replica.chunks = layers::over(&replica.partition, &replica.chunks).0;
                }
                Step::Restart(which) => which.get_mut(&mut all).restart(),
            }
        }
        finish(&mut sources, &mut targets);
        for (sequence, step) in (100..).zip(after) {
            let Step::Write(id, time, bits) = step else { unreachable!() };
            let write = write(&now, id.into(), (time, sequence), bits);
            let outcomes = [home(&mut targets, id.into()).take(&now, &write), model.take(&now, &write)];
            let [Outcome::Wrote(ours), Outcome::Wrote(theirs)] = outcomes else { panic!("{outcomes:?}") };
            prop_assert_eq!(ours.older, theirs.older);
        }
        for id in 0..KEYS.into() {
            prop_assert_eq!(home(&mut targets, id).read(&now, id), model.read(&now, id), "key {}", id);
        }
        prop_assert_eq!(targets.iter().map(|of| of.reader.rows()).sum::<u64>(), model.reader.rows());
        targets.iter().for_each(|target| target.partition.check());
    }
}

#[test]
fn a_round_copies_only_changes_and_the_digests_of_the_halves_add_up() {
    let (mut sources, mut targets, now) = (WHOLE.map(Replica::new), HALVES.map(Replica::new), group(FEATURES.1));
    sources[0].apply(&Command::Define(now.clone()));
    (0..10_000).for_each(|id| _ = sources[0].apply(&write(&now, id, (1, 1), Some(u8::MAX))));
    sources[0].transfer(RepartitionStep::Begin(1));
    let (_, all) = sources[0].copy(&mut targets, usize::MAX);
    (0..100).for_each(|id| _ = sources[0].apply(&write(&now, id, (2, 1), Some(u8::MAX))));
    let (_, changed) = sources[0].copy(&mut targets, usize::MAX);
    assert!(changed > 0 && changed <= all / 100, "{changed} of {all}");
    assert_eq!(sources[0].copy(&mut targets, usize::MAX).1, 0);
    finish(&mut sources, &mut targets);
    let total = |of: &Replica| of.reader.digest().groups[1].1;
    assert_eq!(total(&targets[0]).wrapping_add(total(&targets[1])), total(&sources[0]));
}

#[test]
fn a_source_skips_sweeps_and_once_sealed_accepts_only_retries_until_aborted() {
    let (mut source, now) = (Replica::new(0..=u64::MAX), group(FEATURES.0));
    let step = |sequence| match write(&now, 1, (1, sequence), None) {
        Command::Write { batch, .. } => {
            Command::Write { stamp_us: 0, step: Some(SessionSequence { session: 1, sequence }), batch }
        }
        _ => unreachable!(),
    };
    let sweep =
        Command::Sweep(Sweep { stamp_us: 1 << 60, group: now.id, first_hash: 0, last_hash: u64::MAX, rows_max: 9 });
    source.take(&now, &step(1));
    source.transfer(RepartitionStep::Begin(1));
    assert_eq!(source.apply(&sweep), Outcome::Swept(0));
    let sealed = source.transfer(RepartitionStep::Seal(1));
    source.restart();
    assert_eq!(source.reader.sealed(), Some(sealed));
    assert!(matches!(source.apply(&step(1)), Outcome::Wrote(answer) if answer.repeated));
    for refused in [step(2), write(&now, 2, (1, 1), None)] {
        assert!(matches!(source.apply(&refused), Outcome::Refused(error) if error.code == ErrorCode::Sealed));
    }
    let (mut sources, mut targets) = ([source], HALVES.map(Replica::new));
    finish(&mut sources, &mut targets);
    assert_eq!((targets[0].partition.newest_session(0), targets[0].partition.session(1).last), (Some(1), 0));
    let [mut source] = sources;
    source.transfer(RepartitionStep::Abort(1));
    assert_eq!(source.apply(&sweep), Outcome::Swept(1));
    assert!(matches!(source.apply(&step(2)), Outcome::Wrote(answer) if !answer.repeated));
}

#[test]
fn each_project_keeps_its_sessions_through_restarts_a_split_and_a_merge() {
    let of_project =
        |id, project: &str| FeatureGroup { id: FeatureGroupId(id), project: project.into(), ..group(FEATURES.0) };
    let (shop, ads, max) = (of_project(1, "shop"), of_project(2, "ads"), WRITER_SESSIONS_MAX as u64);
    // Every other session starts with a batch whose rows have all been erased.
    let start = |replica: &mut Replica, group: &FeatureGroup, prefixes: std::ops::Range<u64>| {
        for prefix in prefixes {
            let step = Some(SessionSequence { session: u128::from(prefix) << 64, sequence: 1 });
            let Command::Write { batch, .. } = write(group, 1, (1, 1), None) else { unreachable!() };
            let command = match prefix % 2 {
                0 => Command::Write { stamp_us: 0, step, batch },
                _ => Command::rewritten(0, step, &batch, None, None).with_group(group.id),
            };
            assert!(matches!(replica.take(group, &command), Outcome::Wrote(_)));
        }
        replica.restart();
        replica.partition.check();
    };
    let kept = |replica: &Replica| [0, 1, 2].map(|prefix| replica.partition.newest_session(prefix).is_some());

    let mut source = Replica::new(0..=u64::MAX);
    source.apply(&Command::SeparateSessions);
    start(&mut source, &shop, 0..2);
    start(&mut source, &ads, 2..max + 3);
    assert_eq!(kept(&source), [true, true, false]);
    assert_eq!(source.partition.evicted_through("shop"), Some(LogIndex(0)));
    assert!(source.partition.evicted_through("ads") > Some(LogIndex(0)));

    let mut sources = vec![source];
    for (round, ranges) in [(2, &HALVES[..]), (4, &WHOLE[..])] {
        let mut targets = Vec::from_iter(ranges.iter().cloned().map(Replica::new));
        sources.iter_mut().for_each(|source| _ = source.transfer(RepartitionStep::Begin(1)));
        finish(&mut sources, &mut targets);
        start(&mut targets[0], &ads, round * max..(round + 1) * max + 1);
        assert_eq!((kept(&targets[0]), targets[0].reader.sessions() as u64), ([true, true, false], max + 2));
        sources = targets;
    }
}

#[test]
fn corrupt_imports_never_panic_or_break_a_targets_invariants() {
    let (mut source, now) = (Replica::new(0..=u64::MAX), group(FEATURES.1));
    for (id, bits) in [(0, Some(u8::MAX)), (1, Some(0b1_0010)), (2, None)] {
        source.take(&now, &write(&now, id, (1, 1), bits));
    }
    let mut parts = source.partition.export(PartitionId(1), LogIndex(0), WHOLE.to_vec(), |id| id == FeatureGroupId(1));
    let Some(Ok(ExportPart::Rows(_, whole))) = parts.nth(1) else { panic!("the definition, then the rows") };
    let mut target = Replica::new(0..=u64::MAX);
    target.apply(&Command::Define(now));
    for bit in 0..whole.rows.len() * 8 {
        let mut rows = whole.rows.to_vec();
        rows[bit / 8] ^= 1 << (bit % 8);
        target.apply(&Command::Repartition {
            stamp_us: 0,
            transfer: RepartitionStep::Rows(Import { rows: rows.into(), ..whole.clone() }),
        });
        target.partition.check();
    }
}
