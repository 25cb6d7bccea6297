//! The layout of a key's aggregate state. It is derived from the definition, so this file is part of the stored format.
//!
//! The state is a sequence of 8-byte words, divided into sections. A section holds either tiles (partial aggregates,
//! one per hop) or entries (individual values). Offset marks, which detect replayed events, come last.

use super::moments::Moments;
use crate::expression::Filter;
use crate::model::aggregate::{
    AGGREGATES_MAX, Aggregate, EventId, Function, LAST_STRING_BYTES_MAX, LIFETIME, MARKS_MAX, Options, Variant,
    aggregates_of, writable_count,
};
use crate::model::feature::Feature;
use crate::values::types::FeatureType as T;
use crate::wire::codec::DecodeError;
use crate::wire::limits::{EVENT_FUTURE_US_MAX, VALUE_BYTES_MAX};

pub(super) const MARK_WORDS: usize = 3;
/// The words of an entry of `last` or `distinct`, not counting the bytes of a string.
pub(super) const ENTRY_WORDS: usize = 2;
/// The word of a lifetime tile that holds its oldest event time. Erasure needs that time, and cannot derive it from the
/// expiry.
pub(super) const OLDEST_WORD: usize = 1;

impl EventId {
    /// The memory of one remembered ID.
    pub const BYTES: usize = 8 * ENTRY_WORDS;
}

/// The compiled aggregates of a feature group.
#[derive(Debug, Default)]
pub struct Layout {
    /// The position of the state among the features.
    pub(super) feature: u16,
    pub(super) filters: Vec<(String, Filter)>,
    pub(super) inputs: Vec<Input>,
    /// The offset marks follow these as one more section.
    pub(super) sections: Vec<Section>,
    pub(super) outputs: Vec<Output>,
    /// The sections of each set of aligned lists.
    pub(super) aligned: Vec<Vec<usize>>,
    /// If set, the IDs are the last section.
    pub(super) event_id: Option<EventId>,
}

/// The values of a feature, or else the event times, that pass a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Input {
    pub feature: Option<u16>,
    pub ty: T,
    pub filter: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Section {
    pub window_us: i64,
    pub hop_us: i64,
    pub kind: Kind,
    /// The size of a tile, or the maximum size of an entry, in words.
    pub stride: usize,
    /// The maximum number of tiles or entries.
    pub count_max: usize,
}

#[derive(Debug)]
pub(super) enum Kind {
    /// Shared by all counts, sums, means, minimums and maximums with this window and hop.
    Tiles(Vec<Accumulator>),
    Last(usize),
    Distinct(usize),
    Aligned(usize),
    Ids,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Accumulator {
    pub operation: Operation,
    pub input: usize,
    pub input_type: T,
    /// Its first word in a tile.
    pub at: usize,
    /// Whether it has two words.
    pub is_wide: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Count,
    IntegerSum,
    FloatSum,
    Min,
    Max,
    Moments,
}

/// How an aggregate is read. `count` and `value` are words of a tile, or 0 if the function needs none.
#[derive(Debug)]
pub(super) struct Output {
    pub function: Function,
    pub variant: Option<Variant>,
    pub input_type: T,
    pub section: usize,
    pub count: usize,
    pub value: usize,
}

impl Layout {
    /// The bytes that a key needs for each stream that it has events from.
    pub const MARK_BYTES: usize = MARK_WORDS * 8;

    /// Checks and compiles the aggregates among a group's features, if there are any.
    pub fn new(features: &[Feature]) -> Result<Option<Self>, DecodeError> {
        let Some(state) = features.last().filter(|last| last.is_aggregate_state()) else { return Ok(None) };
        let (aggregates, (fields, results)) = (aggregates_of(features), features.split_at(writable_count(features)));
        if !(1..=AGGREGATES_MAX).contains(&aggregates.len()) {
            return Err(DecodeError::invalid(
                "the number of aggregates",
                aggregates.len(),
                format!("1 to {AGGREGATES_MAX}"),
            ));
        }
        let options = Options::of(features);
        if fields.is_empty() || *state != options.state_feature(&aggregates) {
            return Err(DecodeError::invalid(
                "the list of features",
                "malformed",
                "fields, aggregates and their state",
            ));
        }
        options.check(&aggregates, fields)?;
        let mut layout = Self { feature: (features.len() - 1) as u16, ..Self::default() };
        for (number, (aggregate, result)) in aggregates.iter().zip(results).enumerate() {
            let ty = aggregate.result_type(fields)?;
            if ty != result.ty {
                return Err(DecodeError::invalid("the type of an aggregate", result.ty, ty));
            }
            layout.add(aggregate, options.variant(number), fields)?;
            let aligned = options.aligned_with(number);
            if aligned.last() == Some(&number) {
                layout.aligned.push(aligned.iter().map(|member| layout.outputs[*member].section).collect());
            }
        }
        layout.sections.extend(options.event_id.iter().map(|id| Section {
            window_us: LIFETIME,
            hop_us: LIFETIME,
            kind: Kind::Ids,
            stride: ENTRY_WORDS,
            count_max: id.limit.into(),
        }));
        layout.event_id = options.event_id;
        let limit = VALUE_BYTES_MAX - MARKS_MAX * Self::MARK_BYTES;
        if layout.bytes_max() > limit {
            let ids = if layout.has_event_id() { " (also in `event_id`)" } else { "" };
            let expected = format!(
                "at most {limit}; use longer hops, a smaller `limit` or `among`{ids} or several feature groups"
            );
            return Err(DecodeError::invalid("the size of a key's aggregates in bytes", layout.bytes_max(), expected));
        }
        Ok(Some(layout))
    }

    /// Whether its events have IDs.
    pub fn has_event_id(&self) -> bool {
        self.event_id.is_some()
    }

    /// The size of a key's state with full windows and all IDs, without marks.
    pub fn bytes_max(&self) -> usize {
        8 * self.sections.iter().map(|section| section.overhead() + section.stride * section.count_max).sum::<usize>()
    }

    /// The maximum number of bytes that one event adds to a key's state: an entry in each section, and a mark.
    pub fn event_bytes_max(&self) -> usize {
        8 * (self.sections.iter().map(|section| section.overhead() + section.stride).sum::<usize>() + MARK_WORDS)
    }

    /// The section that an aggregate reads, if there is such an aggregate. Reading in this order is fastest.
    pub fn section_of(&self, aggregate: usize) -> Option<usize> {
        self.outputs.get(aggregate).map(|output| output.section)
    }

    fn add(&mut self, aggregate: &Aggregate, variant: Option<&Variant>, fields: &[Feature]) -> Result<(), DecodeError> {
        let Aggregate { function, of, window_us, hop_us, .. } = *aggregate;
        let filter = aggregate.filter.clone().zip(aggregate.compile_filter(fields)?);
        let filter = filter.map(|filter| intern(&mut self.filters, filter, |a, b| a.0 == b.0));
        let ty = of.map_or(T::Bool, |at| fields[usize::from(at)].ty);
        let input = intern(&mut self.inputs, Input { feature: of, ty, filter }, Input::eq);
        let list = if let Some(Variant::Aligned(_)) = variant { Kind::Aligned(input) } else { Kind::Last(input) };
        let (kind, stride, count_max) = match function {
            Function::Last(n) if ty == T::String => (list, ENTRY_WORDS + LAST_STRING_BYTES_MAX / 8, n.into()),
            Function::Last(n) => (list, ENTRY_WORDS, n.into()),
            Function::Distinct(n) => (Kind::Distinct(input), ENTRY_WORDS, n.into()),
            _ if aggregate.is_lifetime() => (Kind::Tiles(Vec::new()), 1, 1),
            _ => (Kind::Tiles(Vec::new()), 1, ((window_us + EVENT_FUTURE_US_MAX) / hop_us + 2) as usize),
        };
        let section = intern(&mut self.sections, Section { window_us, hop_us, kind, stride, count_max }, |a, b| {
            matches!((&a.kind, &b.kind), (Kind::Tiles(_), Kind::Tiles(_)))
                && (a.window_us, a.hop_us) == (window_us, hop_us)
        });
        if aggregate.is_lifetime() && function.n().is_none() {
            let times = intern(&mut self.inputs, Input { feature: None, ty: T::Timestamp, filter: None }, Input::eq);
            let at = self.sections[section].word_of(Operation::Min, times, T::Timestamp);
            assert_eq!(at, OLDEST_WORD);
        }
        let mut word = |operation| self.sections[section].word_of(operation, input, ty);
        let sum = if matches!(ty, T::Float32 | T::Float64) { Operation::FloatSum } else { Operation::IntegerSum };
        let (count, value) = match function {
            Function::Count => (word(Operation::Count), 0),
            Function::Sum => (0, word(sum)),
            Function::Mean if variant.is_some() => {
                let at = word(Operation::Moments);
                (at, at + Moments::WORDS - 1)
            }
            Function::Mean => (word(Operation::Count), word(sum)),
            Function::Min => (word(Operation::Count), word(Operation::Min)),
            Function::Max => (word(Operation::Count), word(Operation::Max)),
            Function::Last(_) | Function::Distinct(_) => (0, 0),
        };
        self.outputs.push(Output { function, variant: variant.cloned(), input_type: ty, section, count, value });
        Ok(())
    }
}

impl Section {
    pub fn is_lifetime(&self) -> bool {
        self.window_us == LIFETIME
    }

    /// The words that store the section's end offset and, for IDs, the watermark.
    fn overhead(&self) -> usize {
        1 + usize::from(matches!(self.kind, Kind::Ids))
    }

    /// The time of the oldest event that counts at `now_us`.
    pub fn start_us(&self, now_us: i64) -> i64 {
        if self.is_lifetime() { i64::MIN } else { self.floor(now_us.saturating_sub(self.window_us)) }
    }

    /// The first time at which an event no longer counts.
    pub fn expiry_us(&self, event_us: i64) -> i64 {
        if self.is_lifetime() { i64::MAX } else { self.floor(event_us).saturating_add(self.window_us + self.hop_us) }
    }

    fn floor(&self, time_us: i64) -> i64 {
        time_us.saturating_sub(time_us.rem_euclid(self.hop_us))
    }

    /// Finds or adds an accumulator.
    fn word_of(&mut self, operation: Operation, input: usize, ty: T) -> usize {
        let Kind::Tiles(all) = &mut self.kind else { unreachable!("only tiles have accumulators") };
        let is_wide =
            operation == Operation::IntegerSum || (operation != Operation::Count && matches!(ty, T::Decimal128 { .. }));
        let new = Accumulator { operation, input, input_type: ty, at: self.stride, is_wide };
        let found = intern(all, new, |a, b| (a.operation, a.input) == (b.operation, b.input));
        self.stride = self.stride.max(all[found].words().end);
        all[found].at
    }
}

impl Accumulator {
    /// Its words in a tile.
    pub fn words(self) -> std::ops::Range<usize> {
        let count = if self.operation == Operation::Moments { Moments::WORDS } else { 1 + usize::from(self.is_wide) };
        self.at..self.at + count
    }
}

/// The index of an equivalent item, which is appended if there is none.
fn intern<I>(items: &mut Vec<I>, new: I, is_same: impl Fn(&I, &I) -> bool) -> usize {
    items.iter().position(|item| is_same(item, &new)).unwrap_or_else(|| {
        items.push(new);
        items.len() - 1
    })
}
