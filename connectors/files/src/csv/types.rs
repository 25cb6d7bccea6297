//! Infers the column types of a CSV file.

use std::sync::{Mutex, PoisonError};

use super::CsvFile;
use super::layout::{RecordKind, RecordLayout, first_text};
use super::records::Record;
use crate::columns::Columns;
use crate::error::LoadError;
use crate::read_ahead::ReadAhead;
use crate::value_format::{TypeInference, is_total};

impl CsvFile {
    /// Runs type inference, starting from the `empty` states, each with the position of its column. The keys and the
    /// event time in `columns` distinguish data rows from totals and notes.
    pub(crate) fn infer_types(
        &self,
        columns: &Columns,
        empty: &[(usize, TypeInference)],
    ) -> Result<Vec<(usize, TypeInference)>, LoadError> {
        let (inferences, has_malformed) = self.scan(columns, empty)?;
        if let Some(other) = self.with_backslashes().filter(|_| has_malformed)
            && let Ok((inferences, false)) = other.scan(columns, empty)
        {
            return Ok(inferences);
        }
        Ok(inferences)
    }

    /// Also returns whether any record has invalid quotes.
    fn scan(
        &self,
        columns: &Columns,
        empty: &[(usize, TypeInference)],
    ) -> Result<(Vec<(usize, TypeInference)>, bool), LoadError> {
        let file =
            self.origin.open(&self.path).map_err(|reason| LoadError::Read { path: self.path.clone(), reason })?;
        let layout = RecordLayout::new((self.names(), self.width()), Vec::new(), columns);
        let (bytes, blocks, new) = (file.stamp.bytes, Mutex::new(self.blocks_of(file)?), empty.to_vec());
        let parts = ReadAhead::new(bytes, 1, move |task| {
            let block = task.in_order(0, || blocks.lock().unwrap_or_else(PoisonError::into_inner).next())??;
            Some(block.map(|block| {
                let (mut records, mut inferences, mut has_malformed) = (block.records(), new.clone(), false);
                while let Some(record) = records.read() {
                    has_malformed |= record.error.is_some();
                    if record.error.is_none() && is_row(&layout, &record) {
                        inferences
                            .iter_mut()
                            .for_each(|(at, inference)| inference.observe(&layout.field(&record, *at), record.line));
                    }
                }
                (inferences, has_malformed)
            }))
        })?;
        let (mut all, mut has_malformed) = (empty.to_vec(), false);
        for part in parts {
            let (later, has_more) = part?;
            all.iter_mut().zip(&later).for_each(|((_, inference), (_, later))| inference.merge(later));
            has_malformed |= has_more;
        }
        Ok((all, has_malformed))
    }
}

fn is_row(layout: &RecordLayout, record: &Record<'_, '_>) -> bool {
    // Until the keys are known, a total must not make its column a string.
    let is_unknown = layout.keys.is_empty() && layout.event_time.is_none() && layout.features.is_empty();
    let is_annotation = || (record.fields.len() == 1 && layout.names.len() > 1) || is_total(&first_text(record));
    layout.kind(record) == RecordKind::Row && !(is_unknown && is_annotation()) && layout.check(record).is_ok()
}
