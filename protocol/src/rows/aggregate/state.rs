//! Adds events to the state of one key.
//!
//! Tiles are cumulative: each covers its own hop and all later ones. A write therefore updates every tile up to its
//! own, and a read needs only the oldest tile that has not expired.

mod aligned;
mod combine;
mod ids;
mod large_sums;
mod marks;
mod redact;

use std::borrow::Cow;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

pub use self::ids::IdCheck;
use self::large_sums::LargeSums;
use super::layout::{Accumulator, ENTRY_WORDS, Kind, MARK_WORDS, OLDEST_WORD, Operation, Section};
use super::moments::Moments;
use super::{EventBatch, Layout, Origin, ordinal};
use crate::model::aggregate::{LAST_STRING_BYTES_MAX, MARKS_MAX};
use crate::values::types::FeatureType as T;

/// An integer sum that has overflowed.
pub(super) const OVERFLOW: i128 = i128::MIN;

type Word = [u8; 8];

/// The tiles, values and offset marks of a key, in their stored encoding.
pub struct State<'a> {
    layout: &'a Layout,
    words: Vec<Word>,
    large_sums: LargeSums,
}

impl<'a> State<'a> {
    /// The state of a key without events.
    pub fn new(layout: &'a Layout) -> Self {
        let mut state = Self { layout, words: Vec::new(), large_sums: LargeSums::default() };
        state.clear();
        state
    }

    /// Forgets all events.
    pub fn clear(&mut self) {
        let sections = self.layout.sections.len();
        self.large_sums = LargeSums::default();
        self.words.clear();
        self.words.resize(sections, (sections as i64).to_le_bytes());
    }

    /// Replaces it with the `length` bytes that `copy` provides. If they are malformed, clears it and returns false.
    pub fn load(&mut self, length: usize, copy: impl FnOnce(&mut [u8])) -> bool {
        self.words.resize(length.div_ceil(8), [0; 8]);
        copy(&mut self.words.as_flattened_mut()[..length]);
        self.large_sums = LargeSums::split_off(&mut self.words, self.layout.sections.len());
        let is_valid = length.is_multiple_of(8) && self.is_valid();
        if !is_valid {
            self.clear();
        }
        is_valid
    }

    /// Whether it has a sum that is overflowing, which nodes below cluster version 25 cannot load.
    pub fn has_large_sums(&self) -> bool {
        !self.large_sums.is_empty()
    }

    /// The stored encoding. After [`Self::trim_ids`], it always fits a value.
    pub fn bytes(&self) -> Cow<'_, [u8]> {
        self.large_sums.append_to(self.words.as_flattened())
    }

    /// Whether the state is known to hold an event at or before a time. Tiles cannot answer this for events in the same
    /// hop as that time.
    pub fn has_event_until(&self, time_us: i64) -> bool {
        self.layout.sections.iter().enumerate().any(|(number, section)| match section.kind {
            Kind::Tiles(_) if section.is_lifetime() => {
                self.words[self.range(number)].get(OLDEST_WORD).is_some_and(|oldest| int(*oldest) <= time_us)
            }
            Kind::Tiles(_) => {
                self.words[self.range(number)].first().is_some_and(|expiry| int(*expiry) < section.expiry_us(time_us))
            }
            Kind::Ids => self.ids().and_then(|(_, ids)| ids.first()).is_some_and(|id| int(id[0]) <= time_us),
            Kind::Last(_) | Kind::Distinct(_) | Kind::Aligned(_) => {
                self.entries(number).any(|(_, entry)| entry.0 <= time_us)
            }
        })
    }

    /// Raises the mark of an event's stream. Returns false if the mark already covers the event.
    pub fn advance(&mut self, origin: Origin, event_us: i64) -> bool {
        let start = self.range(self.layout.sections.len()).start;
        let marks = self.words[start..].as_chunks_mut::<MARK_WORDS>().0;
        let new = |newest_us: i64| [origin.stream.to_le_bytes(), origin.offset.to_le_bytes(), newest_us.to_le_bytes()];
        if let Some(mark) = marks.iter_mut().find(|mark| mark[0] == origin.stream.to_le_bytes()) {
            if origin.offset <= u64::from_le_bytes(mark[1]) {
                return false;
            }
            *mark = new(event_us.max(int(mark[2])));
        } else if marks.len() < MARKS_MAX {
            self.words.extend(new(event_us));
        } else if let Some(oldest) = marks.iter_mut().min_by_key(|mark| int(mark[2])) {
            *oldest = new(event_us);
        }
        true
    }

    /// Adds an event to the windows that include it at partition time `now_us`, and removes what has left them.
    pub fn add(&mut self, events: &EventBatch<'_>, row: usize, now_us: i64) {
        let (layout, event_us) = (self.layout, events.batch.event_time(row));
        let value = |input: usize| events.values[input][row];
        for (number, section) in layout.sections.iter().enumerate() {
            match section.kind {
                Kind::Tiles(ref accumulators) => {
                    let expiry_us = section.expiry_us(event_us);
                    if expiry_us > now_us && accumulators.iter().any(|one| value(one.input).is_some()) {
                        let tiles = self.tiles_through(number, accumulators, expiry_us);
                        for (one, value) in accumulators.iter().filter_map(|one| Some((one, value(one.input)?))) {
                            let tiles = self.words[tiles.clone()].chunks_exact_mut(section.stride);
                            match self.large_sums.may_need(*one, value) {
                                true => self.large_sums.add((number, *one), value, tiles, events.batch),
                                false => one.add(value, tiles),
                            }
                        }
                    }
                    self.trim_tiles(number, now_us);
                }
                Kind::Last(_) | Kind::Distinct(_) => {
                    if let Some(entry) = self.entry_of(number, events, row) {
                        self.insert_entry(number, entry);
                    }
                    self.trim_entries(number, now_us);
                }
                Kind::Aligned(_) | Kind::Ids => {}
            }
        }
        layout.aligned.iter().for_each(|sections| self.add_aligned(sections, events, row, now_us));
        if let Some(hash) = events.id(row) {
            self.insert_id([event_us.to_le_bytes(), hash.to_le_bytes()]);
        }
    }

    /// An event's entry for a section of values, unless that skips it.
    fn entry_of<'e>(&self, number: usize, events: &EventBatch<'e>, row: usize) -> Option<Entry<'e>> {
        let section = &self.layout.sections[number];
        let (Kind::Last(input) | Kind::Distinct(input) | Kind::Aligned(input)) = section.kind else { return None };
        let (event_us, value, input) =
            (events.batch.event_time(row), events.values[input][row]?, self.layout.inputs[input]);
        Some(match input.ty {
            _ if has_strings(section) => {
                let text = events.batch.values_of(input.feature?)?.value(row);
                let text = text.filter(|text| text.len() <= LAST_STRING_BYTES_MAX).unwrap_or_default();
                (event_us, text, text.len() as i64)
            }
            T::Decimal128 { .. } => (event_us, &[], xxh3_64(&value.to_le_bytes()) as i64),
            _ => (event_us, &[], value as i64),
        })
    }

    /// The words of the tiles up to the one with this expiry, which is created if necessary.
    fn tiles_through(&mut self, number: usize, accumulators: &[Accumulator], expiry_us: i64) -> Range<usize> {
        let (stride, Range { start, end }) = (self.layout.sections[number].stride, self.range(number));
        let mut at = end;
        while at > start && int(self.words[at - stride]) >= expiry_us {
            at -= stride;
        }
        if at == end || int(self.words[at]) != expiry_us {
            self.resize(number, at..at, stride);
            if at == end {
                accumulators.iter().for_each(|one| one.reset(&mut self.words[at..]));
            } else {
                self.words.copy_within(at + stride..at + 2 * stride, at);
                self.large_sums.copy_tile(number, int(self.words[at]), expiry_us);
            }
            self.words[at] = expiry_us.to_le_bytes();
        }
        start..at + stride
    }

    /// Removes expired tiles. Tiles exceed their limit only while partition time lags, and the newest tile then proves
    /// that the oldest has expired.
    fn trim_tiles(&mut self, number: usize, now_us: i64) {
        let (Section { stride, count_max, .. }, Range { start, end }) =
            (&self.layout.sections[number], self.range(number));
        let mut first = start;
        while first < end && (int(self.words[first]) <= now_us || end - first > stride * count_max) {
            self.large_sums.remove_tile(number, int(self.words[first]));
            first += stride;
        }
        self.resize(number, start..first, 0);
    }

    fn insert_entry(&mut self, number: usize, new: Entry<'_>) {
        let (event_us, _, value) = new;
        if matches!(self.layout.sections[number].kind, Kind::Distinct(_)) {
            let seen = self.entries(number).find(|(_, entry)| entry.2 == value);
            match seen {
                Some((_, (seen_us, ..))) if seen_us >= event_us => return,
                Some((words, _)) => self.resize(number, words, 0),
                None => {}
            }
        }
        let next = self.entries(number).find(|(_, entry)| *entry <= new);
        self.insert_before(number, next.map(|(words, _)| words.start), new);
    }

    /// Inserts an entry before the one at word `next`, or else at the end.
    fn insert_before(&mut self, number: usize, next: Option<usize>, (event_us, text, value): Entry<'_>) {
        let at = next.unwrap_or(self.range(number).end);
        self.resize(number, at..at, ENTRY_WORDS + text.len().div_ceil(8));
        (self.words[at], self.words[at + 1]) = (event_us.to_le_bytes(), value.to_le_bytes());
        self.words[at + ENTRY_WORDS..].as_flattened_mut()[..text.len()].copy_from_slice(text);
    }

    fn trim_entries(&mut self, number: usize, now_us: i64) {
        let (section, range) = (&self.layout.sections[number], self.range(number));
        let start_us = section.start_us(now_us);
        let kept = self.entries(number).take(section.count_max).take_while(|(_, entry)| entry.0 >= start_us);
        let end = kept.last().map_or(range.start, |(words, _)| words.end);
        self.resize(number, end..range.end, 0);
    }

    /// The entries of `last` or `distinct` with their words, up to the first malformed one.
    fn entries(&self, number: usize) -> impl Iterator<Item = (Range<usize>, Entry<'_>)> {
        let (Range { mut start, end }, has_strings) = (self.range(number), has_strings(&self.layout.sections[number]));
        std::iter::from_fn(move || {
            let ([time, value], rest) = self.words[start..end].split_first_chunk()?;
            let length = if has_strings { int(*value) as usize } else { 0 };
            let text = rest.as_flattened().get(..length).filter(|_| length <= LAST_STRING_BYTES_MAX)?;
            let words = start..start + ENTRY_WORDS + length.div_ceil(8);
            start = words.end;
            Some((words, (int(*time), text, int(*value))))
        })
    }

    /// Replaces words of a section with `count` zeros.
    fn resize(&mut self, number: usize, words: Range<usize>, count: usize) {
        let growth = count as i64 - words.len() as i64;
        if growth != 0 {
            self.words.splice(words, std::iter::repeat_n([0; 8], count));
            self.words[number..self.layout.sections.len()]
                .iter_mut()
                .for_each(|end| *end = (int(*end) + growth).to_le_bytes());
        }
    }

    fn range(&self, number: usize) -> Range<usize> {
        let ends = &self.words[..self.layout.sections.len()];
        let start = ends[..number].last().map_or(ends.len(), |end| int(*end) as usize);
        start..ends.get(number).map_or(self.words.len(), |end| int(*end) as usize)
    }

    fn is_valid(&self) -> bool {
        let sections = &self.layout.sections;
        let holds = |words: usize, stride, count_max| words.is_multiple_of(stride) && words <= stride * count_max;
        let is_valid = |number| match (self.range(number), sections.get(number)) {
            (range, _) if self.words.get(range.clone()).is_none() => false,
            (range, Some(section)) if has_strings(section) => {
                self.entries(number).take(section.count_max).last().map_or(range.start, |(words, _)| words.end)
                    == range.end
            }
            (range, Some(Section { kind: Kind::Ids, count_max, .. })) => {
                holds(range.len().saturating_sub(1), ENTRY_WORDS, *count_max)
            }
            (range, Some(section)) => holds(range.len(), section.stride, section.count_max),
            (range, None) => holds(range.len(), MARK_WORDS, MARKS_MAX),
        };
        self.words.len() >= sections.len() && (0..=sections.len()).all(is_valid)
    }
}

/// The event time, the string if there is one, and its length or else the ordinal. Entries are kept in descending
/// order.
type Entry<'a> = (i64, &'a [u8], i64);

fn has_strings(section: &Section) -> bool {
    matches!(section.kind, Kind::Last(_) | Kind::Aligned(_)) && section.stride > ENTRY_WORDS
}

fn int(word: Word) -> i64 {
    i64::from_le_bytes(word)
}

impl Accumulator {
    fn reset(self, tile: &mut [Word]) {
        let max = if self.is_wide { i128::MAX } else { i64::MAX.into() };
        self.update(std::iter::once(tile), |_| match self.operation {
            Operation::Min => max,
            Operation::Max => !max,
            _ => 0,
        });
    }

    fn add<'t>(self, value: i128, tiles: impl DoubleEndedIterator<Item = &'t mut [Word]>) {
        match self.operation {
            Operation::Count => self.update(tiles, |count| count.wrapping_add(1)),
            Operation::IntegerSum => {
                self.update(tiles, |sum| sum.checked_add(value).filter(|_| sum != OVERFLOW).unwrap_or(OVERFLOW))
            }
            Operation::FloatSum => {
                self.update(tiles, |sum| (f64::from_bits(sum as u64) + ordinal::to_float(value)).to_bits().into())
            }
            Operation::Moments => {
                let is_float = matches!(self.input_type, T::Float32 | T::Float64);
                let one = Moments::of(if is_float { ordinal::to_float(value) } else { value as f64 });
                tiles.for_each(|tile| one.add_to(&mut tile[self.words()]));
            }
            // Older tiles include newer ones, so none changes after the first that does not.
            Operation::Min => self.update(tiles.rev().take_while(|tile| value < self.get(tile)), |_| value),
            Operation::Max => self.update(tiles.rev().take_while(|tile| value > self.get(tile)), |_| value),
        }
    }

    fn get(self, tile: &[Word]) -> i128 {
        match tile[self.at..].as_flattened().first_chunk() {
            Some(bytes) if self.is_wide => i128::from_le_bytes(*bytes),
            _ => int(tile[self.at]).into(),
        }
    }

    fn update<'t>(self, tiles: impl Iterator<Item = &'t mut [Word]>, change: impl Fn(i128) -> i128) {
        if self.is_wide {
            let values = tiles.filter_map(|tile| tile[self.at..].as_flattened_mut().first_chunk_mut());
            values.for_each(|bytes| *bytes = change(i128::from_le_bytes(*bytes)).to_le_bytes());
        } else {
            tiles.for_each(|tile| tile[self.at] = (change(int(tile[self.at]).into()) as i64).to_le_bytes());
        }
    }
}
