//! Computes the aggregates of the rows that a read has found. Each row stores one state for all its aggregates, which
//! is divided into sections and is read in place.

use stoa_protocol::Width;
use stoa_protocol::aggregate::{Layout, StateReader, words_of};
use stoa_protocol::row_block::{BlockColumn, BlockWriter, VALIDITY_AT};

use super::{Found, Probe, Target};
use crate::format::row::EncodedRow;
use crate::layout::row::RowBuffer;
use crate::memory::arena::ArenaRef;
use crate::memory::slab::Slot;
use crate::read::projector::Projector;

/// The words of a section that are prefetched: usually its first two tiles.
const PREFETCH_WORDS: usize = 12;

/// An aggregate to compute.
struct Wanted {
    /// `None` for the state itself, which reads as null.
    section: Option<usize>,
    aggregate: usize,
    width: Width,
    column: BlockColumn,
}

/// Sets the aggregates of a chunk. An array gets the placeholder [`ArenaRef::DEFAULT`], for which the stage that fills
/// the heap calls [`append_last`].
#[inline(never)]
pub(super) fn fill(
    projector: &Projector,
    chunk: &[Probe<'_>],
    mapped: &[Option<EncodedRow<'_>>],
    block: &mut BlockWriter<'_>,
) {
    let Some(layout) = chunk.first().and_then(|probe| probe.target.table.aggregates.as_deref()) else { return };
    let wanted = |&(aggregate, column): &(usize, BlockColumn)| Wanted {
        section: layout.section_of(aggregate),
        aggregate,
        width: column.ty.width(),
        column,
    };
    let mut wanted = Vec::from_iter(projector.aggregates.iter().map(wanted));
    wanted.sort_by_key(|one| one.section);
    let mut sections = Vec::from_iter(wanted.iter().filter_map(|one| one.section));
    sections.dedup();

    // Each stage runs over all rows, so that their cache misses overlap.
    let mut rows = Vec::with_capacity(chunk.len());
    rows.extend(chunk.iter().filter(|probe| probe.found == Found::Row).map(|probe| (probe, StoredState::of(probe))));
    rows.iter().for_each(|(_, state)| state.prefetch(0));
    for (_, state) in &rows {
        let reader = state.reader(layout, 0);
        sections.iter().for_each(|section| state.prefetch(reader.bounds(*section).0));
    }
    for (probe, state) in &rows {
        fill_row(&wanted, state.reader(layout, time_of(probe.target)), block.row_mut(probe.to()));
    }
    for (probe, row) in chunk.iter().zip(mapped).filter(|(probe, _)| probe.found == Found::Mapped) {
        let state = row.as_ref().map_or(&[][..], |row| mapped_state(probe, row));
        fill_row(&wanted, StateReader::new(layout, words_of(state), time_of(probe.target)), block.row_mut(probe.to()));
    }
}

#[inline]
fn fill_row(wanted: &[Wanted], mut reader: StateReader<'_, impl Fn(usize) -> Option<i64>>, row: &mut [u8]) {
    for Wanted { section, aggregate, width, column } in wanted {
        let (to, validity, bit) =
            (column.offset as usize, VALIDITY_AT + usize::from(column.bit / 8), 1 << (column.bit % 8));
        let value = match (section, width) {
            (None, _) => None,
            (_, Width::Variable) => Some(u128::from(ArenaRef::DEFAULT.0).to_le_bytes()),
            _ => reader.fixed(*aggregate),
        };
        row[validity] = if value.is_some() { row[validity] | bit } else { row[validity] & !bit };
        let value = value.unwrap_or_default();
        match *width {
            Width::Fixed(8) | Width::Variable => row[to..to + 8].copy_from_slice(&value[..8]),
            Width::Fixed(width) => row[to..to + width].copy_from_slice(&value[..width]),
        }
    }
}

/// Appends the array of the `last` aggregate at an offset of the response's rows.
#[inline(never)]
pub(super) fn append_last(
    projector: &Projector,
    offset: usize,
    (probe, mapped): (&Probe<'_>, Option<&EncodedRow<'_>>),
    heap: &mut Vec<u8>,
) {
    let wanted = projector.aggregates.iter().find(|(_, column)| column.offset as usize == offset);
    let Some((layout, &(aggregate, _))) = probe.target.table.aggregates.as_deref().zip(wanted) else { return };
    match mapped {
        Some(row) => {
            StateReader::new(layout, words_of(mapped_state(probe, row)), time_of(probe.target)).last(aggregate, heap)
        }
        None => StoredState::of(probe).reader(layout, time_of(probe.target)).last(aggregate, heap),
    }
}

/// The partition time.
#[inline]
fn time_of(target: &Target<'_>) -> i64 {
    target.expiry.map_or(i64::MIN, |expiry| expiry.time_us)
}

fn mapped_state<'a>(probe: &Probe<'_>, row: &EncodedRow<'a>) -> &'a [u8] {
    let (plan, mut version) = (&probe.target.table.plan, RowBuffer::default());
    let reference = row.lay_out(plan, &mut version).ok().and_then(|()| version.reference(plan, plan.state()));
    reference.map_or(&[], |reference| row.value(reference))
}

/// The aggregate state of a row in memory.
#[derive(Clone, Copy)]
struct StoredState<'a> {
    slot: Slot<'a>,
    words: usize,
}

impl<'a> StoredState<'a> {
    #[inline]
    fn of(probe: &Probe<'a>) -> Self {
        let (loc, mut bytes) = (probe.target.table.plan.state(), [0; 8]);
        probe.target.table.column_groups[loc.column_group].slot(probe.row).copy(loc.offset, &mut bytes);
        let reference = ArenaRef(u64::from_le_bytes(bytes));
        Self { slot: probe.target.arena.slot(reference), words: reference.len() / 8 }
    }

    #[inline]
    fn prefetch(self, first: usize) {
        if first < self.words {
            self.slot.prefetch(first, self.words.min(first + PREFETCH_WORDS) - 1);
        }
    }

    #[inline]
    fn reader(self, layout: &Layout, now_us: i64) -> StateReader<'_, impl Fn(usize) -> Option<i64>> {
        StateReader::new(layout, move |at| (at < self.words).then(|| self.slot.word(at) as i64), now_us)
    }
}
