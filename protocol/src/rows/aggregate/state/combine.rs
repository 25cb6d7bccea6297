//! Combines a restored state with the events that its key received before the restored row arrived.

use super::{Accumulator, Kind, MARK_WORDS, Moments, OVERFLOW, Operation, Origin, State, Word, int};
use crate::wire::ids::FeatureGroupId;

/// The stream of the mark that such a key has. Its offset is the ID of the generation.
const AWAITS_RESTORE: u64 = u64::MAX;

/// The sum of opposite infinities. It is the NaN that x86-64 computes; that of arm64 has no sign.
const UNDEFINED_SUM: u64 = 0xfff8_0000_0000_0000;

impl State<'_> {
    /// Marks a new state as one that lacks the events of its restored row.
    pub fn await_restore(&mut self, generation: FeatureGroupId) {
        self.advance(Origin { stream: AWAITS_RESTORE, offset: generation.0 }, i64::MIN);
    }

    /// Whether it has that mark.
    pub fn awaits_restore(&self, generation: FeatureGroupId) -> bool {
        let marks = self.words[self.range(self.layout.sections.len())].as_chunks::<MARK_WORDS>().0;
        marks.iter().any(|mark| mark[..2] == [AWAITS_RESTORE, generation.0].map(u64::to_le_bytes))
    }

    /// Adds the events of a state with the same layout and no event in common, but not its marks.
    /// A state that has only duplicates adds nothing.
    pub fn combine(&mut self, other: &Self, now_us: i64) {
        if self.includes(other) {
            return;
        }
        let layout = self.layout;
        self.combine_ids(other, now_us);
        layout.aligned.iter().for_each(|sections| self.combine_aligned(sections, other, now_us));
        for (number, section) in layout.sections.iter().enumerate() {
            let Kind::Tiles(accumulators) = &section.kind else {
                if matches!(section.kind, Kind::Last(_) | Kind::Distinct(_)) {
                    other.entries(number).for_each(|(_, entry)| self.insert_entry(number, entry));
                    self.trim_entries(number, now_us);
                }
                continue;
            };
            let theirs = other.words[other.range(number)].chunks_exact(section.stride);
            theirs.clone().for_each(|tile| _ = self.tiles_through(number, accumulators, int(tile[0])));
            let (range, mut theirs) = (self.range(number), theirs.peekable());
            for tile in self.words[range].chunks_exact_mut(section.stride) {
                // Their oldest tile that is not older than ours covers all their events from this hop on.
                while theirs.next_if(|their| int(their[0]) < int(tile[0])).is_some() {}
                let Some(their) = theirs.peek() else { break };
                for one in accumulators {
                    self.large_sums.combine((number, *one), tile, (&other.large_sums, their));
                }
            }
            self.trim_tiles(number, now_us);
        }
    }
}

impl Accumulator {
    pub(super) fn combine(self, tile: &mut [Word], their_tile: &[Word]) {
        if self.operation == Operation::Moments {
            return Moments::load(&their_tile[self.words()]).add_to(&mut tile[self.words()]);
        }
        let theirs = self.get(their_tile);
        self.update(std::iter::once(tile), |ours| match self.operation {
            Operation::Count => ours.wrapping_add(theirs),
            Operation::IntegerSum if [ours, theirs].contains(&OVERFLOW) => OVERFLOW,
            Operation::IntegerSum => ours.checked_add(theirs).unwrap_or(OVERFLOW),
            Operation::FloatSum => add_sums(f64::from_bits(ours as u64), f64::from_bits(theirs as u64)).into(),
            Operation::Min => ours.min(theirs),
            Operation::Max => ours.max(theirs),
            Operation::Moments => unreachable!("they are merged above"),
        });
    }
}

/// Returns bits that are the same on every processor, even if both sums have overflowed.
fn add_sums(ours: f64, theirs: f64) -> u64 {
    if ours.is_infinite() && ours == -theirs { UNDEFINED_SUM } else { (ours + theirs).to_bits() }
}
