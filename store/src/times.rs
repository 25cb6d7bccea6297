//! When the values of a row were written, where that is not one time for all.
//!
//! A row's head has the time of its newest event. Most rows have been written whole, by that event, and say no more. Others
//! have a string beside their values that lists what differs: features that were never written, and those whose newest event is
//! an older one. What an event gives a feature is a value, a null or, if it is a delete, nothing.
//!
//! ```text
//!  0  u16  features from this one on were never written; bit 15: neither were some before it, and their runs follow
//!          then, by ascending time, those of each older event:
//!          i64 event time   u64 sequence   runs of features
//! runs     u16 first feature, bit 15: another run follows, bit 14: a u16 with the last feature of the run follows
//! ```
//!
//! Equal times have equal bytes, so that digests and snapshots can have them as they are, and rows of one load share a string.
//! Features that were dropped are in no run; rows keep what they said of them until they are written again.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use stoa_protocol::aggregate::writable_count;
use stoa_protocol::limits::{GROUP_FEATURES_MAX, VALUE_BYTES_MAX};
pub(crate) use stoa_protocol::stored_rows::times::visit_times;
use stoa_protocol::stored_rows::times::{MORE, TO_LAST, put_runs};
use stoa_protocol::{FeatureGroup, Wire};

use crate::memory::vec_bytes;

/// The place of an event among those of its key: event time, then the sequence of its source.
pub(crate) type Stamp = (i64, u64);

/// The longest string there is: every feature is of another event.
const TIMES_BYTES_MAX: usize = 2 + GROUP_FEATURES_MAX * (size_of::<i64>() + size_of::<u64>() + 2);

const _: () = {
    assert!(GROUP_FEATURES_MAX <= TO_LAST as usize, "two bits of a feature's number are free");
    assert!(TIMES_BYTES_MAX <= VALUE_BYTES_MAX, "the arena has a slot for every string");
};

/// Features of a group, one bit each.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Features(Vec<u64>);

impl Features {
    /// Those of `all` features that `has` accepts.
    pub fn of(all: usize, has: impl Fn(usize) -> bool) -> Self {
        let mut features = Self(vec![0; all.div_ceil(64)]);
        (0..all).filter(|feature| has(*feature)).for_each(|feature| features.insert(feature));
        features
    }

    /// Those of `all` that are named.
    pub fn of_each(all: &Self, named: impl Iterator<Item = usize>) -> Self {
        let mut features = Self::none(all.0.len());
        named.for_each(|feature| features.insert(feature));
        features.and(all)
    }

    /// Bytes in the heap.
    pub fn bytes(&self) -> usize {
        vec_bytes(&self.0)
    }

    /// All from a number on, in so many words of bits.
    fn from_on(first: usize, words: usize) -> Self {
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

    /// Whether one is among them.
    pub fn has(&self, feature: usize) -> bool {
        self.0.get(feature / 64).is_some_and(|word| word >> (feature % 64) & 1 == 1)
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Whether all of the others are among them.
    pub fn contain(&self, others: &Self) -> bool {
        self.0.iter().zip(&others.0).all(|(mine, theirs)| theirs & !mine == 0)
    }

    /// By ascending number.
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

    fn each(mut self, others: &Self, change: impl Fn(&mut u64, u64)) -> Self {
        self.0.iter_mut().zip(&others.0).for_each(|(mine, theirs)| change(mine, *theirs));
        self
    }
    fn and(self, others: &Self) -> Self {
        self.each(others, |mine, theirs| *mine &= theirs)
    }
    fn or(self, others: &Self) -> Self {
        self.each(others, |mine, theirs| *mine |= theirs)
    }
    fn without(self, others: &Self) -> Self {
        self.each(others, |mine, theirs| *mine &= !theirs)
    }

    /// Appends them as runs.
    fn put(&self, out: &mut Vec<u8>) {
        put_runs(self.iter(), out);
    }
}

/// What a group says of rows without a string of their own: the features that stand, and how many there were when such rows
/// were written.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Whole {
    /// The features that were not dropped.
    pub live: Features,
    /// Features of the group from this one on were never written in such rows.
    pub known: u16,
    /// These features.
    unknown: Features,
}

impl Whole {
    pub fn new(group: &FeatureGroup, known: u16) -> Self {
        let writable = writable_count(&group.features);
        let live = Features::of(group.features.len(), |at| at < writable && !group.features[at].dropped);
        let unknown = Features::from_on(known.into(), live.0.len()).and(&live);
        Self { live, known, unknown }
    }

    /// Whether such rows were written when the group had all features that stand.
    pub fn know_all(&self) -> bool {
        self.unknown.is_empty()
    }

    /// Bytes in the heap.
    pub fn bytes(&self) -> usize {
        self.live.bytes() + self.unknown.bytes()
    }

    fn words(&self) -> usize {
        self.live.0.len()
    }
}

/// When the features of a row were written. Those that are of no event here are of the newest one of the row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Times {
    /// By event; `None` for those that were never written.
    older: BTreeMap<Option<Stamp>, Features>,
}

impl Times {
    /// All features are of the newest event.
    pub fn of_one_event() -> Self {
        Self { older: BTreeMap::new() }
    }

    /// None was ever written.
    pub fn unwritten(whole: &Whole) -> Self {
        Self { older: BTreeMap::from([(None, whole.live.clone())]) }
    }

    /// What a row's string says, which has been checked; an empty one is none.
    pub fn read(bytes: &[u8], whole: &Whole) -> Self {
        let words = whole.words();
        let mut older = BTreeMap::new();
        let mut never = whole.unknown.clone();
        if !bytes.is_empty() {
            let visit = |stamp, run: RangeInclusive<u16>| {
                let features: &mut Features = older.entry(stamp).or_insert_with(|| Features::none(words));
                run.for_each(|feature| features.insert(feature.into()));
            };
            let known = visit_times(bytes, words * 64, visit).expect("it was checked, or made here");
            let before = older.remove(&None).unwrap_or_else(|| Features::none(words));
            never = Features::from_on(known.into(), words).or(&before).and(&whole.live);
        }
        if !never.is_empty() {
            older.insert(None, never);
        }
        Self { older }
    }

    /// Those of these features that an event gives something to which is older than the row's newest: nothing newer has.
    pub fn open_to(&self, features: &Features, event: Stamp) -> Features {
        let of_older = self.older.range(..=Some(event)).map(|(_, of)| of);
        of_older.fold(Features::none(features.0.len()), |sum, of| sum.or(of)).and(features)
    }

    /// Notes that an event has given something to these features, of a row whose newest event has been `head` so far.
    pub fn give(&mut self, features: &Features, event: Stamp, head: Option<Stamp>, whole: &Whole) {
        if let Some(head) = head.filter(|head| event > *head) {
            let of_head = self.older.values().fold(whole.live.clone(), |left, of| left.without(of));
            self.older.insert(Some(head), of_head);
        }
        let given = |of: &mut Features| *of = std::mem::take(of).without(features);
        self.older.values_mut().for_each(given);
        if head.is_some_and(|head| event < head) {
            let of_event = self.older.remove(&Some(event)).unwrap_or_else(|| Features::none(whole.words()));
            self.older.insert(Some(event), of_event.or(features));
        }
    }

    /// Makes `out` the string of a row; an empty one if the row says no more than its head.
    pub fn write(&self, whole: &Whole, out: &mut Vec<u8>) {
        out.clear();
        let live = |of: &Features| of.clone().and(&whole.live);
        let never = self.older.get(&None).map_or_else(|| Features::none(whole.words()), live);
        let older: Vec<_> = self.older.iter().filter_map(|(stamp, of)| Some(((*stamp)?, live(of)))).collect();
        let older: Vec<_> = older.into_iter().filter(|(_, of)| !of.is_empty()).collect();
        if older.is_empty() && never == whole.unknown {
            return;
        }
        let written = whole.live.clone().without(&never);
        let known = written.iter().last().map_or(0, |last| last + 1);
        let before = never.without(&Features::from_on(known, whole.words()));
        (known as u16 | if before.is_empty() { 0 } else { MORE }).put(out);
        before.put(out);
        for ((event_time, sequence), of) in older {
            event_time.put(out);
            sequence.put(out);
            of.put(out);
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

    fn written(times: &Times, whole: &Whole) -> Vec<u8> {
        let mut out = Vec::new();
        times.write(whole, &mut out);
        out
    }

    #[test]
    fn a_row_that_was_written_whole_has_no_string_and_one_of_two_writers_a_short_one() {
        let whole = Whole::new(&group(48), 48);
        let mut times = Times::unwritten(&whole);
        times.give(&whole.live, (7, 0), None, &whole);
        assert_eq!(written(&times, &whole), []);
        let half = Features::of(48, |at| at < 24);
        let mut times = Times::unwritten(&whole);
        times.give(&half, (7, 0), None, &whole);
        assert_eq!(written(&times, &whole), [24, 0], "it knows the first 24");
        times.give(&whole.live.clone().without(&half), (8, 0), Some((7, 0)), &whole);
        assert_eq!(written(&times, &whole).len(), 2 + 16 + 4);
        times.give(&half, (8, 0), Some((8, 0)), &whole);
        assert_eq!(written(&times, &whole), []);
    }

    #[test]
    fn a_feature_that_came_later_was_never_written_in_rows_from_before() {
        let before = Whole::new(&group(3), 3);
        let after = Whole::new(&group(5), 3);
        let times = Times::read(&[], &after);
        assert_eq!(times.open_to(&after.live, (1, 1)).iter().collect::<Vec<_>>(), [3, 4]);
        assert_eq!(written(&times, &after), written(&Times::read(&[], &before), &before));
        assert_eq!(written(&Times::of_one_event(), &after), [5, 0]);
    }

    #[test]
    fn the_longest_string_there_is_has_a_slot() {
        let whole = Whole::new(&group(GROUP_FEATURES_MAX), GROUP_FEATURES_MAX as u16);
        let mut times = Times::unwritten(&whole);
        let mut head = None;
        // Every second one first, so that no two neighbours are of neighbouring events.
        for at in (0..GROUP_FEATURES_MAX).step_by(2).chain((1..GROUP_FEATURES_MAX).step_by(2)) {
            let event = (at as i64 + 1, 0);
            times.give(&Features::of(GROUP_FEATURES_MAX, |feature| feature == at), event, head, &whole);
            head = head.max(Some(event));
        }
        let bytes = written(&times, &whole);
        assert!(bytes.len() <= TIMES_BYTES_MAX && bytes.len() > TIMES_BYTES_MAX - 32, "{}", bytes.len());
        assert!(written(&Times::read(&bytes, &whole), &whole) == bytes);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]
        #[test]
        fn what_is_known_of_a_row_does_not_depend_on_the_order_of_its_events(
            mut events in prop::collection::vec((prop::collection::vec(any::<bool>(), 70), any::<u64>()), 1..8),
            dropped in 0..70_usize,
        ) {
            let mut all = group(70);
            all.features[dropped].dropped = true;
            let whole = Whole::new(&all, 70);
            let mut seen = None;
            for round in 0..4 {
                let mut times = Times::unwritten(&whole);
                let mut head = None;
                for (gives, stamp) in &events {
                    let (features, event) = (Features::of(70, |at| gives[at] && at != dropped), (*stamp as i64, *stamp));
                    let features = match head.is_some_and(|head| event < head) {
                        true => times.open_to(&features, event),
                        false => features,
                    };
                    times.give(&features, event, head, &whole);
                    head = head.max(Some(event));
                }
                let bytes = written(&times, &whole);
                if !bytes.is_empty() {
                    prop_assert_eq!(written(&Times::read(&bytes, &whole), &whole), bytes.clone());
                }
                prop_assert_eq!(seen.get_or_insert(bytes.clone()), &bytes);
                let by = (round + 1) % events.len();
                events.rotate_left(by);
                events.reverse();
            }
        }

        #[test]
        fn damaged_strings_are_refused_or_read_and_panic_nowhere(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = visit_times(&bytes, 48, |_, run| assert!(*run.end() < 48));
        }
    }
}
