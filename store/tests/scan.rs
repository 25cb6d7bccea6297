//! Scans return each row once, and restoring their rows gives a partition that behaves like the original.

#![allow(clippy::unwrap_used)] // test helpers may panic, like the tests themselves

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use stoa_protocol::evolution::evolve;
use stoa_protocol::key::{KeyBlock, encode_key};
use stoa_protocol::limits::TTL_US_MIN;
use stoa_protocol::read::{Projection, RowStatus};
use stoa_protocol::stored_rows::{RowHeader, StoredRows};
use stoa_protocol::{
    DecodeError, Feature, FeatureGroup, FeatureType, KeyType, LogIndex, OnExpired, RowBatchBuilder, Storage, Ttl, Value,
};
use stoa_store::{Command, Outcome, Partition, PartitionReader, StoreOptions, Sweep};

use crate::layers;

const KEYS: u32 = 6;
/// Times are multiples of this.
const UNIT_US: i64 = TTL_US_MIN;

fn group(on_expired: Option<OnExpired>) -> FeatureGroup {
    use FeatureType::{FixedArray, Int16, String};
    let features = [("a", Int16), ("b", String), ("c", FixedArray { items: 4 })];
    let mut group = FeatureGroup::simple(1, "g", &[("id", KeyType::String)], &features);
    group.features[1].default = Some(b"none".to_vec());
    group.features[2].storage = Some(Storage::Int8Scaled);
    let ttl = on_expired.map(|on_expired| Ttl { after_us: 4 * UNIT_US, on_expired });
    FeatureGroup { ttl, late_horizon_us: 3 * UNIT_US, ..group }
}

fn key(id: u32) -> Vec<u8> {
    let mut key = Vec::new();
    encode_key(&[KeyType::String], &[format!("key {id}").as_str().into()], &mut key).unwrap();
    key
}

/// The event time and values of each key that a read returns values for.
type Reads = BTreeMap<Vec<u8>, (i64, Vec<Option<Vec<u8>>>)>;

struct Replica {
    partition: Partition,
    reader: PartitionReader,
    chunks: Vec<Bytes>,
}

impl Replica {
    fn new(index_seed: u64, group: &FeatureGroup, stamp_us: i64) -> Self {
        let (partition, reader) = Partition::new(StoreOptions { index_seed, ..StoreOptions::default() });
        let mut replica = Self { partition, reader, chunks: Vec::new() };
        replica.apply(&Command::Define(group.clone()));
        replica.apply(&Command::Stamp { stamp_us });
        replica
    }

    fn group(&self) -> &FeatureGroup {
        self.partition.groups().next().unwrap()
    }

    /// Returns the rows that newer events had superseded.
    fn apply(&mut self, command: &Command) -> Vec<u32> {
        let index = LogIndex(self.partition.applied().0 + 1);
        match self.partition.apply(index, &Command::decode(&command.encode()).unwrap()) {
            Outcome::Wrote(answer) => answer.older,
            Outcome::Refused(error) => panic!("{error}"),
            _ => Vec::new(),
        }
    }

    /// Upserts with the features whose bits are set, or deletes.
    fn write(&self, ids: impl IntoIterator<Item = u32>, (time, sequence): (i64, u64), bits: Option<u8>) -> Command {
        let is_written = |(at, _): &(u16, &Feature)| bits.unwrap_or(0) >> (at % 8) & 1 == 1;
        let features = self.group().live_features().filter(is_written);
        let (features, types): (Vec<u16>, Vec<FeatureType>) = features.map(|(at, of)| (at, of.ty)).unzip();
        let value = |(at, ty)| match ty {
            _ if (sequence + at as u64).is_multiple_of(5) => Value::Null,
            FeatureType::String => Value::String(format!("text {}", sequence % 3)),
            FeatureType::FixedArray { .. } => Value::FixedArray(vec![0.3, sequence as f32, 1.0, -7.7]),
            FeatureType::Float32 => Value::Float32(sequence as f32 / 3.0),
            _ => Value::Int(-(sequence as i64)),
        };
        let values: Vec<Value> = types.into_iter().enumerate().map(value).collect();
        let mut batch = RowBatchBuilder::new(self.group(), &features);
        for id in ids {
            match bits {
                Some(_) => batch.upsert(&key(id), time * UNIT_US, sequence, &values).unwrap(),
                None => batch.delete(&key(id), time * UNIT_US, sequence),
            }
        }
        Command::Write { stamp_us: 0, step: None, batch: batch.finish().unwrap() }
    }

    fn evolve(&self, change: impl FnOnce(&mut Vec<Feature>)) -> Command {
        let (old, schema_version) = (self.group(), self.group().schema_version + 1);
        let mut wanted = old.features.clone();
        wanted.iter_mut().for_each(|feature| feature.earlier.clear());
        change(&mut wanted);
        let features = evolve(&old.features, &wanted, schema_version).unwrap();
        Command::Define(FeatureGroup { schema_version, features, ..old.clone() })
    }

    fn command(&self, step: &Step, sequence: u64) -> Command {
        match *step {
            Step::Write(id, time, bits) => self.write([id], (time, sequence), bits),
            Step::Append(kind) => self.evolve(|features| {
                let ty = [FeatureType::Int64, FeatureType::String, FeatureType::Float32][kind % 3];
                let mut feature = Feature::new(&format!("f{}", features.len()), ty);
                feature.storage = (ty == FeatureType::Float32).then_some(Storage::Float16);
                feature.default = (kind >= 3).then(|| vec![b'1'; if kind % 3 == 0 { 8 } else { 4 }]);
                features.push(feature);
            }),
            Step::Widen if !self.group().features[0].dropped => self.evolve(|of| of[0].ty = FeatureType::Int64),
            // The third feature stays, so that there is one to read.
            Step::Drop(at) if at != 2 && at < self.group().features.len() => self.evolve(|of| of[at].dropped = true),
            Step::Tick => Command::Stamp { stamp_us: self.partition.time_us() + 2 * UNIT_US },
            _ => Command::Noop,
        }
    }

    fn run(&mut self, step: &Step, command: &Command) -> Vec<u32> {
        match step {
            Step::Restart => self.restart(),
            Step::Hydrate(rows) => _ = self.partition.hydrate(*rows).unwrap(),
            _ => {}
        }
        self.apply(command)
    }

    fn restart(&mut self) {
        self.chunks = layers::over(&self.partition, &self.chunks).0;
        (self.partition, self.reader) = Partition::restore(StoreOptions::default(), self.chunks.clone()).unwrap();
    }

    /// One page is enough for a few keys.
    fn scan(&self) -> StoredRows {
        let page = self.partition.scan(self.group().id, None, |_| true).unwrap().unwrap();
        assert_eq!(page.bookmark, None);
        page.rows.convert(self.group()).unwrap()
    }

    fn restore(&mut self, rows: &StoredRows) {
        let rows = rows.clone().convert(self.group()).unwrap();
        rows.check(|_| true).unwrap();
        self.apply(&Command::Restore { stamp_us: 0, group: self.group().id, rows });
        self.partition.check();
    }

    fn reads(&self) -> Reads {
        let (group, mut keys) = (self.group(), KeyBlock::new());
        (0..KEYS).for_each(|id| keys.push(&key(id)));
        let features: Vec<u16> = group.live_features().map(|(at, _)| at).collect();
        let columns = 0..features.len();
        let projection = Projection { group: group.id, schema_version: group.schema_version, features };
        let rows = self.reader.read(&projection, &keys, LogIndex(0)).unwrap();
        let serves_last = group.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast);
        let has_values = |row: &usize| match rows.status(*row) {
            RowStatus::Expired => serves_last,
            status => status == RowStatus::Found,
        };
        let values = |row| columns.clone().map(|at| rows.value(at, row).map(<[u8]>::to_vec)).collect();
        (0..keys.len())
            .filter(has_values)
            .map(|row| (keys.get(row).to_vec(), (rows.event_time(row), values(row))))
            .collect()
    }
}

#[derive(Debug, Clone)]
enum Step {
    Write(u32, i64, Option<u8>),
    Append(usize),
    Widen,
    Drop(usize),
    Tick,
    Restart,
    Hydrate(usize),
}

fn any_write() -> impl Strategy<Value = Step> {
    let bits = prop::option::weighted(0.8, prop_oneof![Just(u8::MAX), any::<u8>()]);
    (0..KEYS, 0..10i64, bits).prop_map(|(id, time, bits)| Step::Write(id, time, bits))
}

fn any_steps(max: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        16 => any_write(),
        2 => (0..6usize).prop_map(Step::Append),
        1 => Just(Step::Widen),
        1 => (0..6usize).prop_map(Step::Drop),
        2 => Just(Step::Tick),
        2 => Just(Step::Restart),
        1 => (1..4usize).prop_map(Step::Hydrate),
    ];
    prop::collection::vec(step, 0..max)
}

/// A partition after some steps. The first ones may be from before values had their own event times.
fn any_source() -> impl Strategy<Value = (Option<OnExpired>, usize, Vec<Step>)> {
    let on_expired = prop::option::of(prop_oneof![Just(OnExpired::Expire), Just(OnExpired::ServeLast)]);
    (on_expired, prop_oneof![Just(0), 0..20usize], any_steps(40))
}

fn source((on_expired, by_row, steps): (Option<OnExpired>, usize, Vec<Step>)) -> Replica {
    let mut source = Replica::new(1, &group(on_expired), 0);
    for (sequence, step) in steps.iter().enumerate() {
        let command = source.command(step, sequence as u64);
        source.run(step, &if sequence < by_row { command.by_row() } else { command });
    }
    source
}

fn empty_like(source: &Replica) -> Replica {
    Replica::new(2, source.group(), source.partition.time_us())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(7), ..ProptestConfig::with_cases(256) })]

    #[test]
    fn a_restored_partition_treats_later_events_like_the_original(before in any_source(), after in any_steps(24)) {
        let mut source = source(before);
        let mut target = empty_like(&source);
        // The second time changes nothing.
        (0..2).for_each(|_| target.restore(&source.scan()));
        prop_assert_eq!(target.reads(), source.reads());
        prop_assert_eq!(target.reader.rows(), source.reader.rows());
        for (sequence, step) in (100..).zip(&after) {
            let command = source.command(step, sequence);
            prop_assert_eq!(target.run(step, &command), source.run(step, &command));
            prop_assert_eq!(target.reads(), source.reads());
        }
    }

    #[test]
    fn a_restore_merges_with_earlier_writes_in_a_newer_schema(
        before in any_source(),
        is_widened: bool,
        is_hydrating: bool,
        writes in prop::collection::vec(any_write(), 0..16),
        late in prop::collection::vec(any_write(), 0..8),
    ) {
        let mut source = source(before);
        let rows = source.scan();
        let steps = if is_widened { vec![Step::Widen, Step::Append(4)] } else { Vec::new() };
        steps.iter().for_each(|step| _ = source.apply(&source.command(step, 0)));
        let mut target = empty_like(&source);
        for (sequence, step) in (100..).zip(&writes) {
            let command = source.command(step, sequence);
            [&mut source, &mut target].into_iter().for_each(|each| _ = each.apply(&command));
        }
        if is_hydrating {
            target.restart();
        }
        target.restore(&rows);
        prop_assert_eq!(target.reads(), source.reads());
        for (sequence, step) in (200..).zip(&late) {
            let command = source.command(step, sequence);
            prop_assert_eq!(target.apply(&command), source.apply(&command));
            prop_assert_eq!(target.reads(), source.reads());
        }
    }

    #[test]
    fn scanned_rows_and_their_events_give_what_reads_return(before in any_source()) {
        let source = source(before);
        let (rows, time_us, mut visited) = (source.scan(), source.partition.time_us(), Reads::new());
        rows.visit_current::<DecodeError>(source.group(), time_us, |key, event_time, values| {
            let values = values.iter().map(|value| value.as_deref().map(<[u8]>::to_vec)).collect();
            assert!(visited.insert(key.to_vec(), (event_time, values)).is_none());
            Ok(())
        })?;
        prop_assert_eq!(visited, source.reads());
        let mut target = empty_like(&source);
        for batch in rows.to_batches(source.group(), time_us)? {
            target.apply(&Command::Write { stamp_us: 0, step: None, batch });
        }
        prop_assert_eq!(target.reads(), source.reads());
    }
}

#[test]
fn pages_have_each_row_once_while_rows_are_hydrated_written_and_swept() {
    const ROWS: u32 = 12_000;
    for hydrated_per_page in [0, 700, 3_000, usize::MAX] {
        let mut source = Replica::new(1, &group(None), 0);
        let group = source.group().id;
        source.apply(&source.write(0..ROWS, (1, 1), Some(u8::MAX)));
        source.restart();
        // The snapshot gets a delta, with keys that were swept.
        source.apply(&source.write(0..500, (2, 1), None));
        source.apply(&Command::Sweep(Sweep {
            stamp_us: 9 * UNIT_US,
            group,
            first_hash: 0,
            last_hash: u64::MAX,
            rows_max: 500,
        }));
        source.restart();

        let (mut seen, mut after) = (BTreeMap::<_, u32>::new(), None);
        for page in 1.. {
            let scanned = source.partition.scan(group, after.as_deref(), |found| found != key(600)).unwrap().unwrap();
            for row in scanned.rows.iter() {
                *seen.entry(RowHeader::parse(row).unwrap().key.to_vec()).or_default() += 1;
            }
            let Some(bookmark) = scanned.bookmark else { break };
            after = Some(bookmark);
            source.partition.hydrate(hydrated_per_page).unwrap();
            source.apply(&source.write((500 + page..ROWS).step_by(37), (3, page.into()), (page % 2 == 0).then_some(1)));
            source.apply(&source.write(ROWS * page..ROWS * page + 300, (3, 1), Some(1)));
        }
        assert!(after.is_some() && seen.values().all(|times| *times == 1));
        let wrong = (0..ROWS).filter(|id| seen.contains_key(&key(*id)) != (*id >= 500 && *id != 600));
        assert_eq!(wrong.collect::<Vec<_>>(), [0; 0], "{hydrated_per_page}");
    }
}

#[test]
fn a_lookup_returns_the_same_rows_as_a_scan_while_they_are_hydrated() {
    let mut source = Replica::new(1, &group(None), 0);
    source.apply(&source.write(0..1_000, (1, 1), Some(u8::MAX)));
    source.restart();
    source.apply(&source.write(0..50, (2, 1), None));
    source.apply(&source.write(50..100, (2, 1), Some(1)));
    let (group, keys) = (source.group().id, Vec::from_iter((0..1_200).step_by(7).map(key)));
    for hydrated in [0, 300, usize::MAX] {
        source.partition.hydrate(hydrated).unwrap();
        for after in [None, Some(&keys[3][..])] {
            let scanned = source.partition.scan(group, after, |found| keys.iter().any(|key| key == found));
            let found = source.partition.look_up(group, after, keys.iter().map(Vec::as_slice)).unwrap().unwrap();
            assert_eq!(found.rows, scanned.unwrap().unwrap().rows);
            assert!(after.is_some() || found.rows.count() == 143);
        }
    }
}
