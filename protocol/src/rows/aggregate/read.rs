//! Computes aggregates from the state of one key, in place. Malformed state gives arbitrary values, and never a panic.

use std::cmp::Reverse;

use super::layout::{ENTRY_WORDS, Kind, Output};
use super::state::OVERFLOW;
use super::{Layout, State, ordinal};
use crate::model::aggregate::{Function, Variant};
use crate::model::feature::Feature;
use crate::values::types::{FeatureType as T, Width};
use crate::values::value::check_value;
use crate::wire::codec::DecodeError;

/// A Decimal128 has up to 38 digits.
const DECIMAL_LIMIT: u128 = 10_u128.pow(38);

/// The words of a state that is in a slice.
pub fn words_of(state: &[u8]) -> impl Fn(usize) -> Option<i64> {
    |at| state.as_chunks().0.get(at).map(|word| i64::from_le_bytes(*word))
}

/// Reads one state as of one time. Aggregates are numbered from 0.
pub struct StateReader<'a, W> {
    layout: &'a Layout,
    word: W,
    now_us: i64,
    /// The section that was read last, and its oldest tile that has not expired.
    tile: (usize, Option<usize>),
}

impl<'a, W: Fn(usize) -> Option<i64>> StateReader<'a, W> {
    /// `word` returns the state's 8-byte words by index, and `None` beyond its end.
    #[inline]
    pub fn new(layout: &'a Layout, word: W, now_us: i64) -> Self {
        Self { layout, word, now_us, tile: (usize::MAX, None) }
    }

    /// The first word of a section, and the one after its last.
    #[inline]
    pub fn bounds(&self, section: usize) -> (usize, usize) {
        let end = |section| usize::from((self.word)(section).unwrap_or(0) as u16);
        (section.checked_sub(1).map_or(self.layout.sections.len(), end), end(section))
    }

    /// An aggregate other than `last`, unless it is null. The leading bytes are its value in the encoding of rows.
    #[inline]
    pub fn fixed(&mut self, aggregate: usize) -> Option<[u8; 16]> {
        let output = &self.layout.outputs[aggregate];
        if self.tile.0 != output.section {
            self.tile = (output.section, self.find_tile(output.section));
        }
        let bits = match (output.function, self.tile.1) {
            (_, Some(tile)) => self.of_tile(output, tile)?,
            (Function::Count | Function::Sum, None) => 0,
            (Function::Distinct(_), None) => self.distinct(output.section) as i128,
            _ => return None,
        };
        Some(bits.to_le_bytes())
    }

    /// Appends the array of a `last` or `most_frequent` aggregate.
    pub fn last(&self, aggregate: usize, out: &mut Vec<u8>) {
        match self.layout.outputs[aggregate].variant {
            Some(Variant::MostFrequent(limit)) => self.most_frequent(aggregate, limit.into(), out),
            _ => self.list(aggregate, out, |_| {}),
        }
    }

    #[inline(never)]
    fn most_frequent(&self, aggregate: usize, limit: usize, out: &mut Vec<u8>) {
        let (mut bytes, mut ends) = (Vec::new(), vec![0]);
        self.list(aggregate, &mut bytes, |end| ends.push(end));
        let mut values = Vec::from_iter(ends.windows(2).map(|ends| (&bytes[ends[0]..ends[1]], ends[0])));
        values.sort_unstable();
        let mut runs = Vec::from_iter(values.chunk_by(|a, b| a.0 == b.0));
        runs.sort_unstable_by_key(|run| (Reverse(run.len()), run[0].1));
        runs.iter().take(limit).for_each(|run| out.extend_from_slice(run[0].0));
    }

    /// Appends the values in the window, and reports where each ends.
    fn list(&self, aggregate: usize, out: &mut Vec<u8>, mut on_value: impl FnMut(usize)) {
        let Output { section, input_type, .. } = self.layout.outputs[aggregate];
        let ((mut at, end), start_us) = (self.bounds(section), self.layout.sections[section].start_us(self.now_us));
        while at < end && (self.word)(at) >= Some(start_us) {
            let value = (self.word)(at + 1).unwrap_or(0);
            at += ENTRY_WORDS;
            if let Width::Fixed(width) = input_type.width() {
                out.extend_from_slice(&ordinal::to_bits(input_type, value.into()).to_le_bytes()[..width]);
            } else {
                let length = value as u16;
                out.extend_from_slice(&u32::from(length).to_le_bytes());
                out.extend((at..).map_while(&self.word).flat_map(i64::to_le_bytes).take(length.into()));
                at += usize::from(length).div_ceil(8);
            }
            on_value(out.len());
        }
    }

    /// Any aggregate of type `ty` in the encoding of rows, unless it is null.
    pub fn value(&mut self, aggregate: usize, ty: T) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        match ty.width() {
            Width::Fixed(width) => out.extend_from_slice(&self.fixed(aggregate)?[..width]),
            Width::Variable => self.last(aggregate, &mut out),
        }
        Some(out)
    }

    #[inline]
    fn find_tile(&self, number: usize) -> Option<usize> {
        let (section, (start, end)) = (&self.layout.sections[number], self.bounds(number));
        if start >= end || !matches!(section.kind, Kind::Tiles(_)) {
            return None;
        }
        let has_expired = |tile: usize| (self.word)(start + tile * section.stride) <= Some(self.now_us);
        // Writes remove expired tiles, so an active key has at most one.
        let expired = (0..2).find(|tile| !has_expired(*tile));
        let expired = expired.unwrap_or_else(|| partition_point((end - start) / section.stride, has_expired));
        Some(start + expired * section.stride).filter(|tile| *tile < end)
    }

    #[inline]
    fn of_tile(&self, output: &Output, tile: usize) -> Option<i128> {
        let word = |at: usize| (self.word)(tile + at);
        let count = || word(output.count).filter(|count| *count > 0);
        let wide = || Some(i128::from(word(output.value + 1)?) << 64 | i128::from(word(output.value)? as u64));
        let float = || Some(f64::from_bits(word(output.value)? as u64)).filter(|sum| sum.is_finite());
        let integer = || {
            wide()
                .filter(|sum| *sum != OVERFLOW)
                .map(|sum| i64::try_from(sum).map_or_else(|_| sum as f64, |sum| sum as f64))
        };
        let mean = |sum: f64| Some((sum / count()? as f64).to_bits().into());
        match (output.function, output.input_type) {
            (Function::Count, _) => word(output.count).map(i128::from),
            (Function::Sum, T::Float32 | T::Float64) => Some(float()?.to_bits().into()),
            (Function::Sum, T::Decimal128 { .. }) => wide().filter(|sum| sum.unsigned_abs() < DECIMAL_LIMIT),
            (Function::Sum, _) => wide().filter(|sum| i64::try_from(*sum).is_ok()),
            (Function::Mean, ty) if output.variant.is_some() => {
                let unit = if let T::Decimal128 { scale } = ty { 10_u128.saturating_pow(scale.into()) } else { 1 };
                let variance = float()? / (count().filter(|count| *count > 1)? - 1) as f64;
                Some((variance.sqrt() / unit as f64).to_bits().into())
            }
            (Function::Mean, T::Float32 | T::Float64) => mean(float()?),
            (Function::Mean, T::Decimal128 { scale }) => mean(integer()? / 10_u128.saturating_pow(scale.into()) as f64),
            (Function::Mean, _) => mean(integer()?),
            (_, T::Decimal128 { .. }) => count().and(wide()),
            (_, ty) => count().and(word(output.value)).map(|value| ordinal::to_bits(ty, value.into())),
        }
    }

    fn distinct(&self, section: usize) -> usize {
        let ((start, end), start_us) = (self.bounds(section), self.layout.sections[section].start_us(self.now_us));
        partition_point(end.saturating_sub(start) / ENTRY_WORDS, |entry| {
            (self.word)(start + entry * ENTRY_WORDS) >= Some(start_us)
        })
    }
}

/// The first index below `count` for which `is_before` is false, or `count`.
fn partition_point(count: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (0, count);
    while low < high {
        let middle = low.midpoint(high);
        if is_before(middle) { low = middle + 1 } else { high = middle }
    }
    low
}

impl Layout {
    /// All aggregates of a state as of a time. `features` are those that the layout was compiled from.
    pub fn values(&self, features: &[Feature], state: &[u8], now_us: i64) -> Vec<Option<Vec<u8>>> {
        let mut reader = StateReader::new(self, words_of(state), now_us);
        self.results(features).iter().enumerate().map(|(at, feature)| reader.value(at, feature.ty)).collect()
    }

    /// Checks a state that comes from outside the cluster.
    pub fn check_state(&self, features: &[Feature], state: &[u8]) -> Result<(), DecodeError> {
        let mut values = self.values(features, state, i64::MIN).into_iter().zip(self.results(features));
        let is_valid = State::new(self).load(state.len(), |to| to.copy_from_slice(state))
            && values.all(|(value, feature)| value.is_none_or(|bytes| check_value(feature.ty, &bytes).is_ok()));
        is_valid
            .then_some(())
            .ok_or_else(|| DecodeError::invalid("the state of a row", "malformed", "that of its aggregates"))
    }

    fn results<'f>(&self, features: &'f [Feature]) -> &'f [Feature] {
        &features[usize::from(self.feature) - self.outputs.len()..self.feature.into()]
    }
}
