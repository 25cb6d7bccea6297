//! The rows of one record.

use std::collections::HashSet;

use crate::{Action, Failure, Row};

/// Buffers for more rows than this are freed, so that one long array does not hold memory for ever.
const KEPT_ROWS_MAX: usize = 16;

/// What a record does. Reused from record to record.
#[derive(Debug, Default)]
pub struct Rows {
    actions: Vec<Action>,
    /// At least as many as `actions`.
    rows: Vec<Row>,
    pub(crate) is_snapshot: bool,
}

impl Rows {
    /// Each action with its row, in the order of the elements. Of a skipped row, only `element` and `change` are
    /// meaningful.
    pub fn iter(&self) -> impl Iterator<Item = (Action, &Row)> {
        self.actions.iter().copied().zip(&self.rows)
    }

    /// Whether the record is a row of a Debezium snapshot.
    pub fn is_snapshot(&self) -> bool {
        self.is_snapshot
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&mut Action, &mut Row)> {
        self.actions.iter_mut().zip(&mut self.rows)
    }

    pub(crate) fn clear(&mut self) {
        self.actions.clear();
        self.is_snapshot = false;
        if self.rows.len() > KEPT_ROWS_MAX {
            self.rows = Vec::new();
        }
    }

    /// Appends the row that `fill` writes.
    pub(crate) fn push(
        &mut self,
        element: Option<u16>,
        fill: impl FnOnce(&mut Row) -> Result<Action, Failure>,
    ) -> Result<(), Failure> {
        if self.rows.len() == self.actions.len() {
            self.rows.push(Row::default());
        }
        let row = &mut self.rows[self.actions.len()];
        (row.element, row.change) = (element, None);
        self.actions.push(fill(row)?);
        Ok(())
    }

    pub(crate) fn skip(&mut self, reason: &'static str) -> Result<(), Failure> {
        self.push(None, |_| Ok(Action::Skip(reason)))
    }

    /// The rows of a record have one sequence, so the store could not order those with the same key and event time.
    pub(crate) fn keep_last_of_each_key(&mut self) {
        let mut later = HashSet::new();
        for (action, row) in self.actions.iter_mut().zip(&self.rows).rev() {
            if !matches!(action, Action::Skip(_)) && !later.insert((&row.key, row.event_time)) {
                *action = Action::Skip("a later element has the same key and event time");
            }
        }
    }
}
