//! The readable state does not depend on the order in which events arrive, including partial rows, deletes and
//! duplicates.

#![allow(clippy::unwrap_used)] // test helpers may panic, like the tests themselves

use proptest::prelude::*;
use stoa_protocol::key::{KeyBlock, encode_key};
use stoa_protocol::limits::TTL_US_MIN;
use stoa_protocol::read::{Projection, RowStatus, SubResponse};
use stoa_protocol::row_block::{AnswerWriter, SubResponseRows, parse_answer};
use stoa_protocol::{
    FeatureGroup, FeatureType, KeyType, KeyValue, LogIndex, OnExpired, RowBatchBuilder, Storage, Ttl, Value,
};
use stoa_store::{
    Command, Digest, Outcome, Partition, PartitionReader, StoreOptions, SubRequestSource, read_sub_requests,
};

const KEYS: i64 = 3;
const FEATURES: usize = 6;
/// Event times are multiples of this, and rows live for ten of them.
const UNIT: i64 = TTL_US_MIN / 10;
/// The time at which all events arrive.
const NOW: i64 = 20 * UNIT;

/// An event from a source. It is a delete if it sets no feature.
#[derive(Debug, Clone)]
struct Event {
    key: i64,
    time: i64,
    sequence: u64,
    gives: Option<Vec<u16>>,
}

fn group(ttl: Option<OnExpired>) -> FeatureGroup {
    use FeatureType::*;
    let types = [Int32, String, Float32, FixedArray { items: 4 }, String, Int64];
    let names: Vec<_> = (0..FEATURES).map(|at| format!("f{at}")).collect();
    let features: Vec<_> = names.iter().map(std::string::String::as_str).zip(types).collect();
    let mut group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features);
    group.features[2].storage = Some(Storage::Float16);
    group.features[3].storage = Some(Storage::Int8Scaled);
    group.features[4].default = Some(b"none".to_vec());
    group.features[5].default = Some(7i64.to_le_bytes().to_vec());
    group.ttl = ttl.map(|on_expired| Ttl { after_us: 10 * UNIT, on_expired });
    group
}

fn value(feature: u16, event: &Event) -> Value {
    let number = event.sequence as i64 + 1;
    match feature {
        _ if (event.sequence + u64::from(feature)).is_multiple_of(4) => Value::Null,
        0 | 5 => Value::Int(number),
        2 => Value::Float32(number as f32),
        3 => Value::FixedArray(vec![127.0 * number as f32; 4]),
        _ => Value::String(format!("text {number}")),
    }
}

fn key(id: i64) -> Vec<u8> {
    let mut key = Vec::new();
    encode_key(&[KeyType::Int64], &[KeyValue::Int(id)], &mut key).unwrap();
    key
}

struct Tested(Partition, PartitionReader);

impl Tested {
    fn new(group: &FeatureGroup) -> Self {
        let (partition, reader) = Partition::new(StoreOptions::default());
        let mut tested = Self(partition, reader);
        assert_eq!(tested.apply(Command::Define(group.clone())), Outcome::Defined);
        tested
    }

    fn apply(&mut self, command: Command) -> Outcome {
        self.0.apply(LogIndex(self.0.applied().0 + 1), &command)
    }

    fn take(&mut self, group: &FeatureGroup, event: &Event) {
        let mut batch = RowBatchBuilder::new(group, event.gives.as_deref().unwrap_or_default());
        match &event.gives {
            None => batch.delete(&key(event.key), event.time, event.sequence),
            Some(features) => {
                let values: Vec<_> = features.iter().map(|feature| value(*feature, event)).collect();
                batch.upsert(&key(event.key), event.time, event.sequence, &values).unwrap();
            }
        }
        let outcome = self.apply(Command::Write { stamp_us: NOW, step: None, batch: batch.finish().unwrap() });
        assert!(matches!(outcome, Outcome::Wrote(_)));
    }

    /// Returns a partition restored from a snapshot of this one.
    fn restarted(&self) -> Self {
        let chunks: Vec<_> = self.0.snapshot().map(|part| part.unwrap().into_chunk().unwrap()).collect();
        let (partition, reader) = Partition::restore(StoreOptions::default(), chunks).unwrap();
        Self(partition, reader)
    }

    fn read(&self, time_us: i64) -> SubResponseRows {
        let mut keys = KeyBlock::new();
        (0..KEYS).for_each(|id| keys.push(&key(id)));
        let features = (0..FEATURES as u16).collect();
        let projection = Projection { group: stoa_protocol::FeatureGroupId(1), schema_version: 1, features };
        let source =
            SubRequestSource { reader: &self.1, at_least: LogIndex(0), time_us, keys: keys.range(0, keys.len()) };
        let mut answer = AnswerWriter::new(1);
        let head = read_sub_requests(&projection, &[source], &mut answer).remove(0).unwrap();
        parse_answer(answer.finish(&[SubResponse::Rows(head)]).into_body().into()).unwrap().remove(0).unwrap()
    }
}

/// The expected status, event time and values of a key at `time_us`, for any arrival order of its events.
fn wanted(group: &FeatureGroup, events: &[Event], time_us: i64) -> (RowStatus, i64, Vec<Option<Value>>) {
    let newest = events.iter().max_by_key(|event| (event.time, event.sequence));
    let Some(newest) = newest.filter(|event| event.gives.is_some()) else {
        return (RowStatus::NotFound, 0, vec![None; FEATURES]);
    };
    let has_expired = |event: &Event| group.ttl.is_some_and(|ttl| event.time + ttl.after_us <= time_us);
    let is_over = has_expired(newest);
    let hands_over = !is_over || group.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast);
    let value_of = |feature: u16| {
        let says = |event: &&Event| event.gives.as_ref().is_none_or(|gives| gives.contains(&feature));
        let last = events.iter().filter(says).max_by_key(|event| (event.time, event.sequence));
        let last = last.filter(|event| event.gives.is_some() && (is_over || !has_expired(event)));
        let default = &group.features[usize::from(feature)].default;
        let default = || default.as_ref().map(|bytes| Value::decode(group.features[usize::from(feature)].ty, bytes));
        match last.map(|event| value(feature, event)) {
            Some(Value::Null) => None,
            None => default().map(Result::unwrap),
            given => given,
        }
        .filter(|_| hands_over)
    };
    let status = if is_over { RowStatus::Expired } else { RowStatus::Found };
    (status, newest.time, (0..FEATURES as u16).map(value_of).collect())
}

fn any_events() -> impl Strategy<Value = Vec<Event>> {
    let gives = prop::option::weighted(0.8, prop::sample::subsequence((0..FEATURES as u16).collect::<Vec<_>>(), 0..=6));
    let event = (0..KEYS, 0..20i64, gives);
    prop::collection::vec(event, 1..16).prop_map(|events| {
        let event = |(sequence, (key, time, gives))| Event { key, time: time * UNIT, sequence, gives };
        (0..).zip(events).map(event).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]
    #[test]
    fn any_order_of_events_and_duplicates_gives_equal_values_and_digests(
        (events, orders) in any_events().prop_flat_map(|events| {
            let twice: Vec<usize> = (0..events.len()).chain(0..events.len()).collect();
            (Just(events), prop::collection::vec(Just(twice).prop_shuffle(), 3))
        }),
        ttl in prop::sample::select(vec![None, Some(OnExpired::Expire), Some(OnExpired::ServeLast)]),
        restart_at in 0..20usize,
    ) {
        let group = group(ttl);
        let mut first: Option<Digest> = None;
        for order in &orders {
            let mut tested = Tested::new(&group);
            for (at, event) in order.iter().enumerate() {
                tested.take(&group, &events[*event]);
                if at == restart_at {
                    tested = tested.restarted();
                }
            }
            tested.0.check();
            let digest = tested.0.digest();
            prop_assert_eq!(first.get_or_insert_with(|| digest.clone()), &digest);
            for tested in [&tested, &tested.restarted()] {
                for time_us in [NOW, NOW + 5 * UNIT, NOW + 12 * UNIT] {
                    let answer = tested.read(time_us);
                    for id in 0..KEYS {
                        let of_key: Vec<_> = events.iter().filter(|event| event.key == id).cloned().collect();
                        let at = id as usize;
                        let values = group.features.iter().enumerate().map(|(column, feature)| {
                            answer.value(column, at).map(|bytes| Value::decode(feature.ty, bytes).unwrap())
                        });
                        let found = (answer.status(at), answer.event_time(at), values.collect::<Vec<_>>());
                        prop_assert_eq!(found, wanted(&group, &of_key, time_us), "key {} at {}", id, time_us);
                    }
                }
            }
        }
    }
}

#[test]
fn a_late_event_fills_in_unwritten_features_including_appended_ones() {
    let mut group = group(None);
    let mut tested = Tested::new(&group);
    let event = |time, sequence, gives: &[u16]| Event { key: 0, time, sequence, gives: Some(gives.to_vec()) };
    tested.take(&group, &event(9, 1, &[0, 1, 2, 3, 4, 5]));
    let whole = tested.0.memory();
    group.features.push(stoa_protocol::Feature::new("late", FeatureType::Int64));
    group.schema_version = 2;
    assert_eq!(tested.apply(Command::Define(group.clone())), Outcome::Defined);
    let mut restarted = tested.restarted();
    let backfill = || {
        let mut batch = RowBatchBuilder::new(&group, &[0, 6]);
        batch.upsert(&key(0), 3, 0, &[Value::Int(-1), Value::Int(3)]).unwrap();
        Command::Write { stamp_us: NOW, step: None, batch: batch.finish().unwrap() }
    };
    let projection = Projection { group: group.id, schema_version: 2, features: vec![0, 6] };
    let mut keys = KeyBlock::new();
    keys.push(&key(0));
    for tested in [&mut tested, &mut restarted] {
        assert!(matches!(tested.apply(backfill()), Outcome::Wrote(answer) if answer.applied == 1));
        let row = tested.1.read(&projection, &keys, LogIndex(0)).unwrap();
        assert_eq!(row.value(0, 0), Some(&2i32.to_le_bytes()[..]), "what is newer stands");
        assert_eq!((row.value(1, 0), row.event_time(0)), (Some(&3i64.to_le_bytes()[..]), 9));
        let mut older = backfill();
        let Command::Write { batch, .. } = &mut older else { unreachable!() };
        let mut again = RowBatchBuilder::new(&group, &[6]);
        again.upsert(&key(0), 2, 0, &[Value::Int(2)]).unwrap();
        *batch = again.finish().unwrap();
        assert!(matches!(tested.apply(older), Outcome::Wrote(answer) if answer.older == [0]), "it changed nothing");
        tested.0.check();
    }
    assert_eq!(tested.0.digest(), restarted.0.digest());
    assert_eq!(whole.arena, 2 * 8, "a row that is written whole has no string beside its own two");
}

#[test]
fn a_late_delete_removes_older_values_and_blocks_older_events() {
    let group = group(None);
    let mut tested = Tested::new(&group);
    let event = |time, gives: Option<&[u16]>| Event { key: 1, time, sequence: 1, gives: gives.map(<[u16]>::to_vec) };
    let shown = |tested: &Tested| {
        let answer = tested.read(NOW);
        [0, 1].map(|column| answer.value(column, 1).is_some())
    };
    tested.take(&group, &event(1, Some(&[0, 1])));
    tested.take(&group, &event(5, Some(&[1])));
    assert_eq!(shown(&tested), [true, true]);
    tested.take(&group, &event(3, None));
    assert_eq!(shown(&tested), [false, true]);
    tested.take(&group, &event(2, Some(&[0])));
    assert_eq!(shown(&tested), [false, true], "it is older than the delete");
    tested.take(&group, &event(4, Some(&[0, 1])));
    assert_eq!(shown(&tested), [true, true]);
    assert_eq!(tested.read(NOW).event_time(1), 5);
}
