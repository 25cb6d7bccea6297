//! The encoding of per-value event times. `docs/internals/snapshots.md` has the layout.

use std::ops::RangeInclusive;

use super::Event;
use crate::wire::codec::{DecodeError, Reader, Wire};

/// Set in a feature number if a run follows.
pub const MORE: u16 = 1 << 15;
/// Set in the first feature number of a run if the last one follows.
pub const TO_LAST: u16 = 1 << 14;

/// Appends ascending feature numbers as runs.
#[inline]
pub fn put_runs(features: impl Iterator<Item = usize>, out: &mut Vec<u8>) {
    let mut begun: Option<(u16, u16)> = None;
    let put = |(first, last): (u16, u16), more: u16, out: &mut Vec<u8>| {
        (first | more | if last > first { TO_LAST } else { 0 }).put(out);
        if last > first {
            last.put(out);
        }
    };
    for feature in features.map(|feature| feature as u16) {
        begun = match begun {
            Some((first, last)) if last + 1 == feature => Some((first, feature)),
            Some(run) => {
                put(run, MORE, out);
                Some((feature, feature))
            }
            None => Some((feature, feature)),
        };
    }
    begun.into_iter().for_each(|run| put(run, 0, out));
}

/// Visits each run of features with its event, or `None` if they were never written. Features from the returned number
/// on were never written either.
pub fn visit_times(
    bytes: &[u8],
    features: usize,
    mut visit: impl FnMut(Option<Event>, RangeInclusive<u16>),
) -> Result<u16, DecodeError> {
    let mut input = Reader::new(bytes);
    let head = u16::get(&mut input)?;
    let known = head & !MORE;
    if head & MORE != 0 {
        visit_runs(&mut input, features, |run| visit(None, run))?;
    }
    let mut last = None;
    while input.left() > 0 {
        let event = Some((i64::get(&mut input)?, u64::get(&mut input)?));
        if event <= last {
            return Err(DecodeError::invalid("the event order of a row's values", "not ascending", "ascending"));
        }
        last = event;
        visit_runs(&mut input, features, |run| visit(event, run))?;
    }
    Ok(known)
}

fn visit_runs(
    input: &mut Reader<'_>,
    features: usize,
    mut visit: impl FnMut(RangeInclusive<u16>),
) -> Result<(), DecodeError> {
    loop {
        let head = u16::get(input)?;
        let first = head & !(MORE | TO_LAST);
        let last = if head & TO_LAST != 0 { u16::get(input)? } else { first };
        if last < first || usize::from(last) >= features {
            return Err(DecodeError::invalid("a run of features", last, format!("up to {features} features")));
        }
        visit(first..=last);
        if head & MORE == 0 {
            return Ok(());
        }
    }
}
