//! What Debezium's events mean for a copy of a table, and for aggregates over its inserts.

use crate::filter::{FILTERED, is_whole};
use crate::mapping::{Mapping, check_time};
use crate::parts::{Knowledge, Parts};
use crate::shaper::{Array, Shaper};
use crate::tape::NodeId;
use crate::{Action, Failure, Record, Row, Rows};

const INSERTS_ONLY: &str = "To count rows as they were inserted, set `filter: $op IN ('c', 'r')`";

/// What is needed to order a row among the other changes of its key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChangeEvent {
    /// The time of the commit or snapshot, or else of the record.
    pub commit_us: i64,
    /// Whether a snapshot read the row.
    pub is_snapshot: bool,
    /// Whether other rows of the table can have the same entity key, and an event time column chooses among them.
    pub may_share_key: bool,
    /// In such a table, the event time that the row had under this key before the change, if it is known.
    pub previous_us: Option<i64>,
    /// Whether the filter skips the row, which an earlier filter may have written. The row has its key and time.
    pub is_rejected: bool,
}

/// Builds the rows of an insert, an update or a snapshot's read.
pub struct Upsert<'a> {
    pub shaper: &'a mut Shaper,
    pub array: Option<&'a Array>,
    pub time_us: Option<i64>,
    pub now_us: i64,
}

impl<'a> Upsert<'a> {
    /// The rows of the record as it is.
    pub fn plain(&mut self, parts: &mut Parts<'a>, rows: &mut Rows) -> Result<(), Failure> {
        match self.array {
            Some(array) => self.shaper.explode(array, parts, self.time_us, self.now_us, rows),
            None => rows.push(None, |row| self.shaper.upsert(parts, self.time_us, self.now_us, row)),
        }
    }

    /// The rows for a copy of the table.
    pub fn copied(&mut self, parts: &mut Parts<'a>, rows: &mut Rows) -> Result<(), Failure> {
        self.shaper.mapping.had_placeholder = false;
        self.plain(parts, rows)?;
        // A change of the primary key arrives as an insert, and the new key has no stored value to keep.
        if parts.operation == Some("c") && self.shaper.mapping.had_placeholder {
            return Err(
                "the row has a new primary key, but Debezium left out a large column; set the table's REPLICA \
                        IDENTITY to FULL, and update the row again"
                    .into(),
            );
        }
        let has_time_column = self.shaper.mapping.has_time_column();
        let is_rejected = match rows.iter_mut().next() {
            Some((action, row)) if *action == FILTERED => {
                self.shaper.locate_rejected(parts, self.time_us, self.now_us, row)?
            }
            _ => false,
        };
        let has_other_key = (has_time_column || parts.before.is_some()) && has_other_key(&self.shaper.mapping, parts)?;
        if has_other_key && self.shaper.follows_table && parts.before.is_some() {
            self.delete_previous_key(parts, rows)?;
        }
        // Without a record key, an update is taken to be that of the stored row.
        let may_share_key =
            has_time_column && has_other_key && (parts.record.key.is_some() || parts.operation != Some("u"));
        let previous_us = match self.shaper.follows_table {
            true => previous_time(&mut self.shaper.mapping, parts, parts.before, self.now_us)?,
            false => None,
        };
        mark(
            parts,
            self.time_us,
            ChangeEvent { may_share_key, previous_us, is_rejected, ..ChangeEvent::default() },
            rows,
        );
        // A row that has moved competes for its new key like an insert.
        if previous_us.is_some()
            && rows.iter().count() > 1
            && let Some((_, Row { change: Some(event), .. })) = rows.iter_mut().next()
        {
            (event.previous_us, event.may_share_key) = (None, true);
        }
        Ok(())
    }

    /// Debezium sends a delete only when the primary key changes.
    fn delete_previous_key(&mut self, parts: &mut Parts<'a>, rows: &mut Rows) -> Result<(), Failure> {
        (parts.row, parts.knowledge) = (parts.before, Knowledge::Key);
        if rows.iter().any(|(action, _)| action != Action::Upsert) || self.shaper.rules_out_delete(parts)? {
            return Ok(());
        }
        let mut previous = Row::default();
        match self.shaper.delete(parts, self.time_us, self.now_us, &mut previous) {
            Ok(action) if rows.iter().all(|(_, row)| row.key != previous.key) => rows.push(None, |row| {
                *row = previous;
                Ok(action)
            }),
            // A row without a usable key was never written.
            Ok(_) | Err(Failure::Unusable(_)) => Ok(()),
            Err(other) => Err(other),
        }
    }

    /// The events for aggregates. An update may add events, for example by entering the filter, but may not change any.
    pub fn counted(&mut self, parts: &mut Parts<'a>, rows: &mut Rows) -> Result<(), Failure> {
        if parts
            .operation
            .ok_or("aggregates must tell inserts from updates; add `op` to the connector's `add.fields`")?
            != "u"
        {
            return self.plain(parts, rows);
        }
        let (after, key) = (parts.row.take(), parts.key_fields()?);
        parts.knowledge = Knowledge::Key;
        if self.shaper.rules_out(parts)? {
            return rows.push(None, |_| Ok(FILTERED));
        }
        let before = parts.before.filter(|before| is_whole(parts.tape, *before, key)).ok_or_else(|| {
            format!(
                "the update may change a counted event. To have that checked, set the table's REPLICA IDENTITY to FULL \
                 and do not flatten the events. {INSERTS_ONLY}"
            )
        })?;
        let mut previous = Rows::default();
        for (row, rows) in [(Some(before), &mut previous), (after, &mut *rows)] {
            (parts.row, parts.knowledge, parts.element) = (row, Knowledge::Row, None);
            self.plain(parts, rows)?;
        }
        let mut current = rows.iter_mut();
        for (_, counted) in previous.iter().filter(|(action, _)| *action == Action::Upsert) {
            let (action, _) = current
                .find(|(action, row)| **action == Action::Upsert && **row == *counted)
                .ok_or_else(|| format!("the update changes an event that aggregates have counted. {INSERTS_ONLY}"))?;
            *action = Action::Skip("the update changes no counted field");
        }
        Ok(())
    }
}

/// Whether the entity key is not the table's primary key.
fn has_other_key(mapping: &Mapping, parts: &mut Parts<'_>) -> Result<bool, Failure> {
    Ok(parts.key_fields()?.map_or(parts.record.key.is_none(), |key| !mapping.covers(parts, key)))
}

/// Finds [`ChangeEvent::previous_us`] in the row before a change.
pub fn previous_time(
    mapping: &mut Mapping,
    parts: &mut Parts<'_>,
    before: Option<NodeId>,
    now_us: i64,
) -> Result<Option<i64>, Failure> {
    if before.is_none() || !mapping.has_time_column() || !has_other_key(mapping, parts)? {
        return Ok(None);
    }
    (parts.row, parts.knowledge) = (before, Knowledge::Key);
    mapping.logged_time(parts, now_us)
}

/// Completes `event` from the record, and attaches it to each row.
pub fn mark(parts: &Parts<'_>, time_us: Option<i64>, event: ChangeEvent, rows: &mut Rows) {
    for (_, row) in rows.iter_mut() {
        row.change = Some(ChangeEvent {
            commit_us: time_us.unwrap_or(row.event_time),
            is_snapshot: parts.operation == Some("r"),
            ..event
        });
    }
}

/// The record's timestamp stands in for a commit time that is missing or in the future.
pub fn commit_time(record: &Record<'_>, stated_us: Option<i64>, now_us: i64) -> Option<i64> {
    let produced_us = record.timestamp_ms.filter(|ms| *ms >= 0).map(|ms| ms.saturating_mul(1_000));
    stated_us.into_iter().chain(produced_us).find(|us| check_time(*us, now_us).is_ok())
}

/// A truncate is unusable, unless the filter rejects all deletes.
pub fn truncate(shaper: &Shaper, parts: &mut Parts<'_>, rows: &mut Rows) -> Result<(), Failure> {
    parts.knowledge = Knowledge::Key;
    match (shaper.rules_out(parts)?, shaper.has_aggregates) {
        (true, _) => rows.push(None, |_| Ok(FILTERED)),
        (_, true) => Err(format!("the table was truncated, but its rows stay counted. {INSERTS_ONLY}").into()),
        (_, false) => {
            Err("the table was truncated; to delete its rows, run `stoa source replay` with --truncates".into())
        }
    }
}

pub fn refuse_delete(rows: &Rows) -> Result<(), Failure> {
    match rows.iter().any(|(action, _)| action == Action::Delete) {
        true => Err(format!("aggregated events cannot be deleted. {INSERTS_ONLY}").into()),
        false => Ok(()),
    }
}
