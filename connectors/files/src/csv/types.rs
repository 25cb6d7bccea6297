//! Infers the column types of a CSV file.

use std::sync::{Mutex, PoisonError};

use super::CsvFile;
use super::layout::{Kind, Shape, first_text};
use super::records::Record;
use crate::columns::Columns;
use crate::error::LoadError;
use crate::read_ahead::Ahead;
use crate::value_format::{TypeSurvey, is_sum};

impl CsvFile {
    /// Runs type inference, starting from the `empty` states, each with the position of its column. The keys and the
    /// event time in `columns` distinguish data rows from totals and notes.
    pub(crate) fn survey_types(
        &self,
        columns: &Columns,
        empty: &[(usize, TypeSurvey)],
    ) -> Result<Vec<(usize, TypeSurvey)>, LoadError> {
        let (surveys, has_faults) = self.scan(columns, empty)?;
        if let Some(other) = self.with_backslashes().filter(|_| has_faults)
            && let Ok((surveys, false)) = other.scan(columns, empty)
        {
            return Ok(surveys);
        }
        Ok(surveys)
    }

    /// Also returns whether any record has invalid quotes.
    fn scan(
        &self,
        columns: &Columns,
        empty: &[(usize, TypeSurvey)],
    ) -> Result<(Vec<(usize, TypeSurvey)>, bool), LoadError> {
        let file =
            self.origin.open(&self.path).map_err(|reason| LoadError::Read { path: self.path.clone(), reason })?;
        let shape = Shape::new((self.names(), self.width()), Vec::new(), columns);
        let (bytes, blocks, new) = (file.stamp.bytes, Mutex::new(self.blocks_of(file)?), empty.to_vec());
        let parts = Ahead::new(bytes, 1, move |turn| {
            let block = turn.at(0, || blocks.lock().unwrap_or_else(PoisonError::into_inner).next())??;
            Some(block.map(|block| {
                let (mut records, mut surveys, mut has_faults) = (block.records(), new.clone(), false);
                while let Some(record) = records.read() {
                    has_faults |= record.fault.is_some();
                    if record.fault.is_none() && is_row(&shape, &record) {
                        surveys
                            .iter_mut()
                            .for_each(|(at, survey)| survey.note(&shape.field(&record, *at), record.line));
                    }
                }
                (surveys, has_faults)
            }))
        })?;
        let (mut all, mut has_faults) = (empty.to_vec(), false);
        for part in parts {
            let (later, has_more) = part?;
            all.iter_mut().zip(&later).for_each(|((_, survey), (_, later))| survey.merge(later));
            has_faults |= has_more;
        }
        Ok((all, has_faults))
    }
}

fn is_row(shape: &Shape, record: &Record<'_, '_>) -> bool {
    // Until the keys are known, a total must not make its column a string.
    let is_unknown = shape.keys.is_empty() && shape.event_time.is_none() && shape.features.is_empty();
    let is_beside = || (record.fields.len() == 1 && shape.names.len() > 1) || is_sum(&first_text(record));
    shape.kind(record) == Kind::Row && !(is_unknown && is_beside()) && shape.check(record).is_ok()
}
