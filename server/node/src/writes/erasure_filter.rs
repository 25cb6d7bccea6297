//! Drops erased events before the leader proposes them, so that they reach no log, snapshot or change stream. An event
//! is erased if a key that it holds is on an [erasure list](stoa_protocol::erasure), and its time is at most that key's
//! cutoff.

use stoa_catalog::{ErasureList, Erasures};
use stoa_protocol::aggregate::{Layout, State};
use stoa_protocol::codec::put_bytes;
use stoa_protocol::erasure::{Erasure, KeyHash, RowHasher};
use stoa_protocol::message::WriteAnswer;
use stoa_protocol::stored_rows::{Cell, RowHeader, StoredRow, StoredRows, StoredValue};
use stoa_protocol::{DecodeError, FeatureGroup, RowBatch, RowOp};

/// The erasure lists that cover one feature group.
pub(crate) struct Filter<'a> {
    lists: Vec<(&'a ErasureList, RowHasher)>,
    group: &'a FeatureGroup,
}

/// The positions of a batch's rows, divided by the filter.
pub(crate) struct Divided {
    pub kept: Vec<u32>,
    dropped: Vec<u32>,
}

impl<'a> Filter<'a> {
    /// The filter for a feature group, or `None` if no erasure list covers it.
    pub fn of(erasures: &'a Erasures, group: &'a FeatureGroup) -> Option<Self> {
        if erasures.is_empty() {
            return None;
        }
        let hashers = |list: &'a ErasureList| list.id().row_hashers(group).into_iter().map(move |of| (list, of));
        let lists: Vec<_> = erasures.lists().flat_map(hashers).collect();
        (!lists.is_empty()).then_some(Self { lists, group })
    }

    /// Divides a batch into kept and erased rows. Returns `None` if every row is kept.
    pub fn divide(&self, batch: &RowBatch) -> Option<Divided> {
        self.divide_logged(batch, i64::MAX)
    }

    /// Like [`Self::divide`], for a batch that arrived at `arrival_us`. A later erasure also covers rows dated ahead.
    pub fn divide_logged(&self, batch: &RowBatch, arrival_us: i64) -> Option<Divided> {
        let has_event_time = self.group.event_time.is_some();
        let is_kept = |row: usize| {
            let is_old =
                |of: Erasure| batch.event_time(row) <= of.cutoff_us(has_event_time) || arrival_us <= of.erased_us;
            batch.op(row) == RowOp::Delete || !self.erasures(|hasher| hasher.hash_row(batch, row)).any(is_old)
        };
        let (kept, dropped): (_, Vec<u32>) = (0..batch.rows() as u32).partition(|row| is_kept(*row as usize));
        (!dropped.is_empty()).then_some(Divided { kept, dropped })
    }

    /// Restored rows without their erased values.
    pub fn retain(&self, rows: &StoredRows) -> Result<StoredRows, DecodeError> {
        let aggregates = Layout::new(&self.group.features)?;
        let mut out = Vec::with_capacity(rows.bytes().len());
        for row in rows.iter() {
            let RowHeader { key, event: (newest_us, _), .. } = RowHeader::parse(row)?;
            match self.cutoff_us(key) {
                None => put_bytes(row, &mut out),
                Some(cutoff_us) if newest_us <= cutoff_us => {}
                Some(cutoff_us) => {
                    let mut row = StoredRow::decode(row, rows.layout())?;
                    let erased =
                        row.values.iter_mut().filter(|value| value.event.is_some_and(|(us, _)| us <= cutoff_us));
                    erased.for_each(|value| *value = StoredValue { event: value.event, ..StoredValue::default() });
                    if let Some(layout) = &aggregates {
                        clear_erased_state(&mut row, layout, cutoff_us);
                    }
                    row.encode(rows.layout(), &mut out);
                }
            }
        }
        StoredRows::new(rows.layout().clone(), out.into())
    }

    /// Like [`Self::retain`], but adds a tombstone for each row that is left out, so that the stored row that it would
    /// have replaced is deleted too.
    pub fn retain_or_delete(&self, rows: &StoredRows) -> Result<StoredRows, DecodeError> {
        let mut out = self.retain(rows)?.bytes().to_vec();
        for row in rows.iter() {
            let RowHeader { key, event, deleted_us, .. } = RowHeader::parse(row)?;
            if Some(event.0) <= self.cutoff_us(key) {
                StoredRow { key, event, deleted_us: deleted_us.or(Some(0)), values: Vec::new() }
                    .encode(rows.layout(), &mut out);
            }
        }
        StoredRows::new(rows.layout().clone(), out.into())
    }

    fn cutoff_us(&self, key: &[u8]) -> Option<i64> {
        let erasures = self.erasures(|hasher| hasher.hash_key(key));
        erasures.map(|erasure| erasure.cutoff_us(self.group.event_time.is_some())).max()
    }

    fn erasures(&self, hash: impl Fn(&RowHasher) -> Option<KeyHash>) -> impl Iterator<Item = Erasure> {
        self.lists.iter().filter_map(move |(list, hasher)| {
            list.get(hash(hasher)?).filter(|erasure| !list.is_excluded(hasher.entity(), *erasure))
        })
    }
}

/// Whether a row that was written after its erasure still has values or aggregated events from before.
pub(crate) fn has_erased_values(group: &FeatureGroup, mut row: StoredRow<'_>, cutoff_us: i64) -> bool {
    if let Ok(Some(layout)) = Layout::new(&group.features) {
        let state = row.values.last().cloned();
        clear_erased_state(&mut row, &layout, cutoff_us);
        if row.values.pop() != state {
            return true;
        }
    }
    row.values.iter().any(|value| value.cell != Cell::Unset && value.event.is_some_and(|(us, _)| us <= cutoff_us))
}

/// Clears the aggregate state of a row if it has events up to the cutoff. Single events cannot be removed from
/// aggregates, so all are. A state that began after the erasure is kept.
fn clear_erased_state(row: &mut StoredRow<'_>, layout: &Layout, cutoff_us: i64) {
    let Some(StoredValue { cell: Cell::Value(bytes), .. }) = row.values.last_mut() else { return };
    let mut state = State::new(layout);
    if state.load(bytes.len(), |to| to.copy_from_slice(bytes)) && state.has_event_until(cutoff_us) {
        state.clear();
        *bytes = state.bytes().into_owned().into();
    }
}

impl Divided {
    /// Turns the response for the kept rows into that for the whole batch. Dropped rows count as superseded.
    pub fn complete(self, mut response: WriteAnswer) -> WriteAnswer {
        if !response.repeated {
            response.older = response.older.iter().map(|at| self.kept[*at as usize]).chain(self.dropped).collect();
            response.older.sort_unstable();
        }
        response
    }
}
