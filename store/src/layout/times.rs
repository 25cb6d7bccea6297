//! Per-value event times, for rows whose values come from different events.
//!
//! A row's header holds the time of its newest event. Most rows were written completely by that event and store nothing
//! more. The others store a byte string that lists the exceptions: features that were never written, and features last
//! set by an older event. An event sets a feature to a value or to null, or clears it if it is a delete.
//!
//! ```text
//!  0  u16  features from this one on were never written; bit 15: neither were some earlier ones, whose runs follow
//!          then, for each older event by ascending time:
//!          i64 event time   u64 sequence   runs of features
//! runs     u16 first feature, bit 15: another run follows, bit 14: a u16 with the last feature of the run follows
//! ```
//!
//! The encoding is canonical, so digests and snapshots use it unchanged, and the rows of one load share a string.
//! Dropped features are left out, but a row keeps its old entries for them until it is next written.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use stoa_protocol::aggregate::writable_count;
use stoa_protocol::limits::{GROUP_FEATURES_MAX, VALUE_BYTES_MAX};
pub(crate) use stoa_protocol::stored_rows::times::visit_times;
use stoa_protocol::stored_rows::times::{MORE, TO_LAST, put_runs};
use stoa_protocol::{FeatureGroup, Wire};

use crate::memory::report::vec_bytes;

/// Orders the events of a key: the event time, then the sequence number that the writer supplied.
pub(crate) type EventStamp = (i64, u64);

/// The size of the longest encoding, in which every feature has a different event.
const TIMES_BYTES_MAX: usize = 2 + GROUP_FEATURES_MAX * (size_of::<i64>() + size_of::<u64>() + 2);

const _: () = {
    assert!(GROUP_FEATURES_MAX <= TO_LAST as usize, "two bits of a feature's number are free");
    assert!(TIMES_BYTES_MAX <= VALUE_BYTES_MAX, "the arena has a slot for every string");
};

/// A bitmap of feature numbers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FeatureSet(Vec<u64>);

impl FeatureSet {
    /// The features in `0..all` that `has` accepts.
    pub fn of(all: usize, has: impl Fn(usize) -> bool) -> Self {
        let mut features = Self(vec![0; all.div_ceil(64)]);
        (0..all).filter(|feature| has(*feature)).for_each(|feature| features.insert(feature));
        features
    }

    /// The features in `named` that are also in `all`.
    pub fn of_each(all: &Self, named: impl Iterator<Item = usize>) -> Self {
        let mut features = Self::none(all.0.len());
        named.for_each(|feature| features.insert(feature));
        features.and(all)
    }

    pub fn bytes(&self) -> usize {
        vec_bytes(&self.0)
    }

    /// All features from `first` on, in a bitmap of `words` words.
    fn starting_at(first: usize, words: usize) -> Self {
        let word = |at: usize| match first.saturating_sub(at * 64) {
            below @ 0..64 => u64::MAX << below,
            _ => 0,
        };
        Self((0..words).map(word).collect())
    }

    fn none(words: usize) -> Self {
        Self(vec![0; words])
    }

    fn insert(&mut self, feature: usize) {
        self.0[feature / 64] |= 1 << (feature % 64);
    }

    pub fn has(&self, feature: usize) -> bool {
        self.0.get(feature / 64).is_some_and(|word| word >> (feature % 64) & 1 == 1)
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub fn contains_all(&self, others: &Self) -> bool {
        self.0.iter().zip(&others.0).all(|(word, other_word)| other_word & !word == 0)
    }

    /// The feature numbers in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        let bits = |(at, word): (usize, &u64)| {
            let mut left = *word;
            std::iter::from_fn(move || {
                let bit = (left != 0).then(|| left.trailing_zeros() as usize)?;
                left &= left - 1;
                Some(at * 64 + bit)
            })
        };
        self.0.iter().enumerate().flat_map(bits)
    }

    fn combine(mut self, others: &Self, change: impl Fn(&mut u64, u64)) -> Self {
        self.0.iter_mut().zip(&others.0).for_each(|(word, other_word)| change(word, *other_word));
        self
    }
    fn and(self, others: &Self) -> Self {
        self.combine(others, |word, other_word| *word &= other_word)
    }
    fn or(self, others: &Self) -> Self {
        self.combine(others, |word, other_word| *word |= other_word)
    }
    fn without(self, others: &Self) -> Self {
        self.combine(others, |word, other_word| *word &= !other_word)
    }

    /// Appends the set, encoded as runs of consecutive feature numbers.
    fn put(&self, out: &mut Vec<u8>) {
        put_runs(self.iter(), out);
    }
}

/// The meaning of a row that stores no per-value times: its newest event set the first `known_features` features, and
/// the rest were never written.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ImplicitTimes {
    /// The writable features that have not been dropped.
    pub live: FeatureSet,
    /// In rows without per-value times, the features from this number on were never written.
    pub known_features: u16,
    /// The live features from `known_features` on.
    unknown: FeatureSet,
}

impl ImplicitTimes {
    pub fn new(group: &FeatureGroup, known_features: u16) -> Self {
        let writable = writable_count(&group.features);
        let live = FeatureSet::of(group.features.len(), |at| at < writable && !group.features[at].dropped);
        let unknown = FeatureSet::starting_at(known_features.into(), live.0.len()).and(&live);
        Self { live, known_features, unknown }
    }

    /// Whether rows without per-value times were written with all live features.
    pub fn covers_all_features(&self) -> bool {
        self.unknown.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.live.bytes() + self.unknown.bytes()
    }

    fn words(&self) -> usize {
        self.live.0.len()
    }
}

/// The decoded per-value event times of a row. Features that are not listed were set by the row's newest event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ValueTimes {
    /// The features that each older event set. The key `None` holds those that were never written.
    older: BTreeMap<Option<EventStamp>, FeatureSet>,
}

impl ValueTimes {
    /// The times of a row whose newest event set all features.
    pub fn of_one_event() -> Self {
        Self { older: BTreeMap::new() }
    }

    /// The times of a row in which no feature was ever written.
    pub fn unwritten(implicit: &ImplicitTimes) -> Self {
        Self { older: BTreeMap::from([(None, implicit.live.clone())]) }
    }

    /// Decodes a row's times, which must be valid. Empty bytes mean the implicit times.
    pub fn read(bytes: &[u8], implicit: &ImplicitTimes) -> Self {
        let words = implicit.words();
        let mut older = BTreeMap::new();
        let mut never = implicit.unknown.clone();
        if !bytes.is_empty() {
            let visit = |stamp, run: RangeInclusive<u16>| {
                let features: &mut FeatureSet = older.entry(stamp).or_insert_with(|| FeatureSet::none(words));
                run.for_each(|feature| features.insert(feature.into()));
            };
            let known_features = visit_times(bytes, words * 64, visit).expect("it was checked, or made here");
            let before = older.remove(&None).unwrap_or_else(|| FeatureSet::none(words));
            never = FeatureSet::starting_at(known_features.into(), words).or(&before).and(&implicit.live);
        }
        if !never.is_empty() {
            older.insert(None, never);
        }
        Self { older }
    }

    /// The subset of `features` that a late event may set, because no newer event has set them.
    pub fn writable_by(&self, features: &FeatureSet, event: EventStamp) -> FeatureSet {
        let of_older = self.older.range(..=Some(event)).map(|(_, set)| set);
        of_older.fold(FeatureSet::none(features.0.len()), |sum, set| sum.or(set)).and(features)
    }

    /// Records that `event` has set these features. `head` is the row's newest event before this one.
    pub fn record(
        &mut self,
        features: &FeatureSet,
        event: EventStamp,
        head: Option<EventStamp>,
        implicit: &ImplicitTimes,
    ) {
        if let Some(head) = head.filter(|head| event > *head) {
            let of_head = self.older.values().fold(implicit.live.clone(), |left, set| left.without(set));
            self.older.insert(Some(head), of_head);
        }
        let remove_written = |set: &mut FeatureSet| *set = std::mem::take(set).without(features);
        self.older.values_mut().for_each(remove_written);
        if head.is_some_and(|head| event < head) {
            let of_event = self.older.remove(&Some(event)).unwrap_or_else(|| FeatureSet::none(implicit.words()));
            self.older.insert(Some(event), of_event.or(features));
        }
    }

    /// Encodes the times into `out`. The result is empty if they equal the implicit times.
    pub fn write(&self, implicit: &ImplicitTimes, out: &mut Vec<u8>) {
        out.clear();
        let live = |set: &FeatureSet| set.clone().and(&implicit.live);
        let never = self.older.get(&None).map_or_else(|| FeatureSet::none(implicit.words()), live);
        let older: Vec<_> = self.older.iter().filter_map(|(stamp, set)| Some(((*stamp)?, live(set)))).collect();
        let older: Vec<_> = older.into_iter().filter(|(_, set)| !set.is_empty()).collect();
        if older.is_empty() && never == implicit.unknown {
            return;
        }
        let written = implicit.live.clone().without(&never);
        let known_features = written.iter().last().map_or(0, |last| last + 1);
        let before = never.without(&FeatureSet::starting_at(known_features, implicit.words()));
        (known_features as u16 | if before.is_empty() { 0 } else { MORE }).put(out);
        before.put(out);
        for ((event_time, sequence), set) in older {
            event_time.put(out);
            sequence.put(out);
            set.put(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use stoa_protocol::{FeatureType, KeyType};

    use super::*;

    fn group(features: usize) -> FeatureGroup {
        let names: Vec<String> = (0..features).map(|at| format!("f{at}")).collect();
        let features: Vec<_> = names.iter().map(|name| (name.as_str(), FeatureType::Int8)).collect();
        FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features)
    }

    fn written(times: &ValueTimes, implicit: &ImplicitTimes) -> Vec<u8> {
        let mut out = Vec::new();
        times.write(implicit, &mut out);
        out
    }

    #[test]
    fn complete_rows_store_no_times_and_rows_of_two_writers_store_few() {
        let implicit = ImplicitTimes::new(&group(48), 48);
        let mut times = ValueTimes::unwritten(&implicit);
        times.record(&implicit.live, (7, 0), None, &implicit);
        assert_eq!(written(&times, &implicit), []);
        let half = FeatureSet::of(48, |at| at < 24);
        let mut times = ValueTimes::unwritten(&implicit);
        times.record(&half, (7, 0), None, &implicit);
        assert_eq!(written(&times, &implicit), [24, 0], "it knows the first 24");
        times.record(&implicit.live.clone().without(&half), (8, 0), Some((7, 0)), &implicit);
        assert_eq!(written(&times, &implicit).len(), 2 + 16 + 4);
        times.record(&half, (8, 0), Some((8, 0)), &implicit);
        assert_eq!(written(&times, &implicit), []);
    }

    #[test]
    fn an_appended_feature_counts_as_never_written_in_older_rows() {
        let before = ImplicitTimes::new(&group(3), 3);
        let after = ImplicitTimes::new(&group(5), 3);
        let times = ValueTimes::read(&[], &after);
        assert_eq!(times.writable_by(&after.live, (1, 1)).iter().collect::<Vec<_>>(), [3, 4]);
        assert_eq!(written(&times, &after), written(&ValueTimes::read(&[], &before), &before));
        assert_eq!(written(&ValueTimes::of_one_event(), &after), [5, 0]);
    }

    #[test]
    fn the_longest_times_encoding_fits_an_arena_slot() {
        let implicit = ImplicitTimes::new(&group(GROUP_FEATURES_MAX), GROUP_FEATURES_MAX as u16);
        let mut times = ValueTimes::unwritten(&implicit);
        let mut head = None;
        // Write every second feature first, so that adjacent features are not written consecutively.
        for at in (0..GROUP_FEATURES_MAX).step_by(2).chain((1..GROUP_FEATURES_MAX).step_by(2)) {
            let event = (at as i64 + 1, 0);
            times.record(&FeatureSet::of(GROUP_FEATURES_MAX, |feature| feature == at), event, head, &implicit);
            head = head.max(Some(event));
        }
        let bytes = written(&times, &implicit);
        assert!(bytes.len() <= TIMES_BYTES_MAX && bytes.len() > TIMES_BYTES_MAX - 32, "{}", bytes.len());
        assert!(written(&ValueTimes::read(&bytes, &implicit), &implicit) == bytes);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]
        #[test]
        fn per_value_times_do_not_depend_on_event_order(
            mut events in prop::collection::vec((prop::collection::vec(any::<bool>(), 70), any::<u64>()), 1..8),
            dropped in 0..70_usize,
        ) {
            let mut all = group(70);
            all.features[dropped].dropped = true;
            let implicit = ImplicitTimes::new(&all, 70);
            let mut seen = None;
            for round in 0..4 {
                let mut times = ValueTimes::unwritten(&implicit);
                let mut head = None;
                for (gives, stamp) in &events {
                    let (features, event) = (FeatureSet::of(70, |at| gives[at] && at != dropped), (*stamp as i64, *stamp));
                    let features = match head.is_some_and(|head| event < head) {
                        true => times.writable_by(&features, event),
                        false => features,
                    };
                    times.record(&features, event, head, &implicit);
                    head = head.max(Some(event));
                }
                let bytes = written(&times, &implicit);
                if !bytes.is_empty() {
                    prop_assert_eq!(written(&ValueTimes::read(&bytes, &implicit), &implicit), bytes.clone());
                }
                prop_assert_eq!(seen.get_or_insert(bytes.clone()), &bytes);
                let by = (round + 1) % events.len();
                events.rotate_left(by);
                events.reverse();
            }
        }

        #[test]
        fn corrupt_times_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = visit_times(&bytes, 48, |_, run| assert!(*run.end() < 48));
        }
    }
}
