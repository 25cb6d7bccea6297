//! What a load needs of a table besides the rows that it writes.

use std::sync::OnceLock;

use stoa_protocol::{FeatureGroup, RowOp};

use super::{Order, Part, SourceFile};
use crate::columns::Columns;
use crate::table::{NULLS_NOTE, Table, TableReader, TableRows, Tally};
use crate::{LoadError, LoadOptions};

impl SourceFile {
    /// Reads rows of the table that this source was opened for, and applies its checks. With `features`, it reads only
    /// those, and misses invalid values in the others.
    pub fn tally(
        &self,
        (table, rows): (&Table, TableRows),
        features: Option<&[u16]>,
        group: &FeatureGroup,
        options: &LoadOptions,
    ) -> Result<Tally, LoadError> {
        let mut columns = Columns::clone(&self.parts[0].columns);
        columns.features.retain(|column| features.is_none_or(|wanted| wanted.contains(&column.feature)));
        let reader = TableReader { origin: &self.origin, path: &self.path, table, columns: &columns, group, options };
        self.origin.checked(reader.tally(rows, &self.checker))
    }

    /// The earliest event time that any reading so far has rejected for being in the future.
    pub fn earliest_future_us(&self) -> Option<i64> {
        self.check.earliest_future_us()
    }

    /// Deletes the keys that a table has removed, even if it has only some of the features. This changes the digest.
    pub fn delete_removed_keys(&mut self) {
        self.notes.retain(|note| note != NULLS_NOTE);
        for data in self.parts.iter_mut().filter_map(Part::data_mut) {
            data.removal = data.removal.and(Some(RowOp::Delete));
        }
    }

    /// The number of removed keys that get nulls instead of a delete.
    pub fn keys_set_to_null(&self) -> u64 {
        self.parts.iter().filter(|part| part.removal() == Some(RowOp::Upsert)).filter_map(Part::rows_total).sum()
    }

    /// A source that has only the keys that a table has removed. `None` if this is not a table.
    pub fn removals(&self) -> Option<Self> {
        let (header, files) = self.parts.split_first().filter(|_| self.table.is_some())?;
        let parts = [header].into_iter().chain(files.iter().filter(|part| part.removal().is_some()));
        let parts = parts.map(Part::copy_of_table).collect::<Option<_>>()?;
        Some(Self {
            order: Order::Defined,
            origin: self.origin.clone(),
            path: self.path.clone(),
            parts,
            formats: self.formats.clone(),
            check: self.check.clone(),
            checker: self.checker.clone(),
            check_results: OnceLock::new(),
            rows_total: None,
            notes: Vec::new(),
            table: None,
        })
    }
}
