//! Imports encoded rows from a split, merge or restore. They keep their event times and replace existing rows
//! unconditionally.

use stoa_protocol::key::check_key;
use stoa_protocol::{DecodeError, LogIndex, Reader};

use super::GroupWriter;
use crate::command::repartition::Import;
use crate::format::row::ColdRow;
use crate::format::trailer::depth_of;
use crate::index::index_hash;
use crate::layout::times::{Times, Whole};
use crate::table::context::Space;

impl GroupWriter {
    /// Parses the rows of an import, which must use this table's schema.
    pub fn rows_of<'i>(&self, import: &'i Import) -> Result<Vec<ColdRow<'i>>, DecodeError> {
        let features = self.group.definition.features.len();
        if usize::from(import.known) > features {
            return Err(DecodeError::invalid("the feature count of imported rows", import.known, features));
        }
        let (mut input, mut rows) = (Reader::new(&import.rows), Vec::new());
        while input.left() > 0 {
            let length = input.count(1, "a row")?;
            let row = ColdRow::new(input.take(length, "a row")?, 0, features)?;
            check_key(&self.group.key_types, row.key)
                .map_err(|error| DecodeError::invalid("a key", error, "canonical encoding"))?;
            rows.push(row);
        }
        Ok(rows)
    }

    /// An empty table adopts the import's implicit event times. Otherwise every imported row would need per-value
    /// times.
    pub fn adopt_known(&mut self, import: &Import) {
        if self.rows + self.tombstones == 0 {
            self.whole = Whole::new(&self.group.definition, import.known);
            self.stale = true;
        }
    }

    /// Whether these rows may need per-value event times, and the table has no column group for them yet.
    pub fn lacks_times_of(&self, import: &Import, rows: &[ColdRow<'_>]) -> bool {
        self.group.plan.times.is_none() && (import.known != self.whole.known || rows.iter().any(ColdRow::has_times))
    }

    /// Replaces the existing rows with the imported ones. Stops at the first malformed row.
    pub fn import(
        &mut self,
        space: &mut Space,
        (import, rows): (&Import, &[ColdRow<'_>]),
        index: LogIndex,
    ) -> Result<(), DecodeError> {
        self.changes.refine(depth_of(self.logical_bytes()));
        self.eras.begin_write(index, space.generation);
        self.stale = true;
        let theirs = Whole::new(&self.group.definition, import.known);
        for row in rows {
            let hash = index_hash(space.seed, row.key);
            self.import_row(space, *row, hash, &theirs)?;
            self.changes.note(hash, index);
            let event_us = (!row.is_tombstone()).then(|| self.new.event_time());
            self.latest.event_us = self.latest.event_us.max(event_us);
        }
        Ok(())
    }

    fn import_row(
        &mut self,
        space: &mut Space,
        row: ColdRow<'_>,
        hash: u64,
        theirs: &Whole,
    ) -> Result<(), DecodeError> {
        let group = self.group.clone();
        let plan = &group.plan;
        row.lay_out(plan, &mut self.new)?;
        plan.times.iter().for_each(|place| self.new.put(plan, place, None));
        for place in &plan.variable {
            if let Some(here) = self.new.reference(plan, place) {
                let there = self.put_value(space, place.dictionary, row.value(here)).0.to_le_bytes();
                self.new.put(plan, place, Some(&there));
            }
        }
        if theirs.known == self.whole.known || row.is_tombstone() {
            row.times().clone_into(&mut self.times);
        } else {
            Times::read(row.times(), theirs).write(&self.whole, &mut self.times);
        }
        self.set_times(space, plan);
        let found = self.index.find(hash, |standing| group.is_key(standing, row.key, space.arena.shared()));
        let mut retired = Vec::new();
        if let Some(found) = found {
            group.load(found.row, &mut self.old);
            retired.extend(self.old.values_apart(plan));
        }
        self.set_key(space, row.key, found.is_some());
        self.replace(space, row.key, hash, found, retired);
        Ok(())
    }
}
