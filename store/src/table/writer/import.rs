//! Imports encoded rows from a split, merge or restore. They keep their event times and replace existing rows
//! unconditionally.

use stoa_protocol::key::check_key;
use stoa_protocol::{DecodeError, LogIndex, Reader};

use super::TableWriter;
use crate::command::repartition::Import;
use crate::format::row::EncodedRow;
use crate::format::trailer::depth_of;
use crate::index::index_hash;
use crate::layout::times::{ImplicitTimes, ValueTimes};
use crate::table::context::WriteContext;

impl TableWriter {
    /// Parses the rows of an import, which must use this table's schema.
    pub fn rows_of<'i>(&self, import: &'i Import) -> Result<Vec<EncodedRow<'i>>, DecodeError> {
        let features = self.table.definition.features.len();
        if usize::from(import.known_features) > features {
            return Err(DecodeError::invalid("the feature count of imported rows", import.known_features, features));
        }
        let (mut input, mut rows) = (Reader::new(&import.rows), Vec::new());
        while input.left() > 0 {
            let length = input.count(1, "a row")?;
            let row = EncodedRow::new(input.take(length, "a row")?, 0, features)?;
            check_key(&self.table.key_types, row.key)
                .map_err(|error| DecodeError::invalid("a key", error, "canonical encoding"))?;
            rows.push(row);
        }
        Ok(rows)
    }

    /// If the table is empty, adopts the import's [`ImplicitTimes`]: the number of features that a row without
    /// per-value event times was written with. If the two numbers differed, every imported row would need per-value
    /// times.
    pub fn adopt_implicit_times(&mut self, import: &Import) {
        if self.rows + self.tombstones == 0 {
            self.implicit_times = ImplicitTimes::new(&self.table.definition, import.known_features);
            self.memory_changed = true;
        }
    }

    /// Whether these rows may need per-value event times, and the table has no column group for them yet.
    pub fn lacks_times_of(&self, import: &Import, rows: &[EncodedRow<'_>]) -> bool {
        self.table.plan.times.is_none()
            && (import.known_features != self.implicit_times.known_features || rows.iter().any(EncodedRow::has_times))
    }

    /// Replaces the existing rows with the imported ones. Stops at the first malformed row.
    pub fn import(
        &mut self,
        ctx: &mut WriteContext,
        (import, rows): (&Import, &[EncodedRow<'_>]),
        index: LogIndex,
    ) -> Result<(), DecodeError> {
        self.dirty_ranges.refine(depth_of(self.logical_bytes()));
        self.dirty_rows.begin_write(index, ctx.generation);
        self.memory_changed = true;
        let source_times = ImplicitTimes::new(&self.table.definition, import.known_features);
        for row in rows {
            let hash = index_hash(ctx.seed, row.key);
            self.import_row(ctx, *row, hash, &source_times)?;
            self.dirty_ranges.mark(hash, index);
        }
        Ok(())
    }

    /// Stores one row, in place of any with the same key.
    pub fn import_row(
        &mut self,
        ctx: &mut WriteContext,
        row: EncodedRow<'_>,
        hash: u64,
        source_times: &ImplicitTimes,
    ) -> Result<(), DecodeError> {
        let table = self.table.clone();
        let plan = &table.plan;
        row.lay_out(plan, &mut self.new)?;
        plan.times.iter().for_each(|loc| self.new.put(plan, loc, None));
        for loc in &plan.variable {
            if let Some(encoded) = self.new.reference(plan, loc) {
                let stored = self.put_value(ctx, loc.dictionary, row.value(encoded)).0.to_le_bytes();
                self.new.put(plan, loc, Some(&stored));
            }
        }
        if source_times.known_features == self.implicit_times.known_features || row.is_tombstone() {
            row.times().clone_into(&mut self.times);
        } else {
            ValueTimes::read(row.times(), source_times).write(&self.implicit_times, &mut self.times);
        }
        self.set_times(ctx, plan);
        let found = self.index.find(hash, |existing| table.is_key(existing, row.key, ctx.arena.shared()));
        let mut retired = Vec::new();
        if let Some(found) = found {
            table.load(found.row, &mut self.old);
            retired.extend(self.old.arena_values(plan));
        }
        self.set_key(ctx, row.key, found.is_some());
        self.replace(ctx, row.key, hash, found, retired);
        let event_us = (!row.is_tombstone()).then(|| self.new.event_time());
        self.latest.event_us = self.latest.event_us.max(event_us);
        self.memory_changed = true;
        Ok(())
    }
}
