//! Counts records, and the matches of each path.

use stoa_protocol::source_counts::{COUNTED_FIELDS_MAX, FieldCounts, SourceCounts};

use crate::filter::FILTERED;
use crate::{Action, Rows};

/// Identifies a path in its [`Tally`].
#[derive(Debug, Clone, Copy)]
pub struct Counter(usize);

/// The counts since they were last taken.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    counts: SourceCounts,
    /// Whether nothing has happened since then.
    is_taken: bool,
}

impl Tally {
    /// Adds a path that records are expected to have.
    pub fn add(&mut self, column: &str, path: &str) -> Counter {
        let mut field = FieldCounts::default();
        (field.column, field.path) = (column.to_owned(), path.to_owned());
        self.counts.fields.push(field);
        Counter(self.counts.fields.len() - 1)
    }

    /// Adds a path that all records may lack.
    pub fn add_optional(&mut self, column: &str, path: &str) -> Counter {
        let counter = self.add(column, path);
        self.counts.fields[counter.0].is_optional = true;
        counter
    }

    #[inline]
    pub fn note(&mut self, counter: Counter, is_match: bool) {
        self.counts.fields[counter.0].rate.note(is_match);
        self.is_taken = false;
    }

    /// Counts a record that is not a dead letter.
    pub fn note_record(&mut self, rows: &Rows) {
        let (mut passed, mut used) = (false, 0);
        for (action, row) in rows.iter() {
            passed |= action != FILTERED;
            used += u64::from(!matches!(action, Action::Skip(_)));
            self.counts.filtered_elements += u64::from(action == FILTERED && row.element.is_some());
        }
        self.counts.rows += used;
        self.counts.passed.note(passed);
        if passed {
            self.counts.used.note(used > 0);
        }
        self.is_taken = false;
    }

    pub fn take(&mut self) -> SourceCounts {
        if std::mem::replace(&mut self.is_taken, true) {
            return SourceCounts::default();
        }
        let mut taken = std::mem::take(&mut self.counts);
        std::mem::swap(&mut taken.fields, &mut self.counts.fields);
        let fields = |is_optional| self.counts.fields.iter().filter(move |field| field.is_optional == is_optional);
        taken.fields = fields(false).chain(fields(true)).take(COUNTED_FIELDS_MAX).cloned().collect();
        self.counts.fields.iter_mut().for_each(|field| field.rate = Default::default());
        taken
    }
}
