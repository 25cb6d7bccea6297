//! The report of a load: its progress, and the outcome of every row.

use std::collections::BTreeMap;

use stoa_protocol::PartitionId;

use super::{BadRow, SourceFile};

/// The maximum number of invalid rows that a report lists.
pub const BAD_ROWS_SHOWN: usize = 20;

/// Starts a note that says how the rows differ from the input after a successful load.
pub(super) const DIFFERS: &str = "the feature group differs from the input: ";

/// What one partition has acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct Acknowledged {
    /// The sequence number of the last acknowledged batch, which is also their count.
    pub batches: u64,
    /// The number of those batches that an earlier run had written.
    pub batches_before: u64,
    /// The number of rows in the acknowledged batches.
    pub rows: u64,
    /// The number of those rows that an earlier run had written.
    pub rows_before: u64,
    /// The line of the first acknowledged row, or 0 if there is none.
    pub first_line: u64,
    /// The line of the last acknowledged row. The range also contains rows of other partitions.
    pub last_line: u64,
}

/// The number of acknowledged rows with each outcome. After a successful load, these and the invalid rows add up to all
/// rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowOutcomes {
    /// Rows that this run wrote, and that reads return.
    pub written: u64,
    /// Rows that changed nothing, because an earlier run had written them or the stored row is newer.
    pub unchanged: u64,
    /// Rows that changed nothing, because their key has a newer tombstone.
    pub deleted: u64,
    /// When the last of those tombstones expires, in microseconds since the Unix epoch.
    pub deleted_until_us: Option<i64>,
    /// Rows that are older than the feature group's TTL, so that reads do not return them.
    pub expired: u64,
}

impl RowOutcomes {
    /// The number of rows whose keys can be read.
    pub fn readable(&self) -> u64 {
        self.written + self.unchanged
    }

    /// Moves rows that were blocked by tombstones from `unchanged` to `deleted`.
    pub(super) fn correct(&mut self, tombstoned: &Self) {
        self.add(tombstoned);
        self.unchanged -= tombstoned.deleted;
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.written += other.written;
        self.unchanged += other.unchanged;
        self.deleted += other.deleted;
        self.deleted_until_us = self.deleted_until_us.max(other.deleted_until_us);
        self.expired += other.expired;
    }
}

/// The result of a load.
#[derive(Debug, Clone, Default)]
pub struct LoadReport {
    /// The start of the load's first run, in microseconds since the Unix epoch. `None` if the user gave an explicit
    /// load time.
    pub began_us: Option<i64>,
    /// The number of rows that were read, valid and invalid.
    pub rows_read: u64,
    /// Rows that partitions have acknowledged, including those of an earlier run.
    pub rows_acknowledged: u64,
    /// Rows that an earlier run had written.
    pub rows_before: u64,
    /// Rows that changed nothing because the stored row was newer.
    pub rows_older: u64,
    /// Those of them that an erasure blocks, as far as they were looked up.
    pub rows_erased: u64,
    /// The number of invalid rows.
    pub rows_bad: u64,
    /// The first invalid rows.
    pub bad: Vec<BadRow>,
    /// The outcomes of the valid rows.
    pub fates: RowOutcomes,
    /// Notes for the user, such as what was guessed or skipped.
    pub notes: Vec<String>,
    /// File columns that were not read.
    pub ignored_columns: Vec<String>,
    /// What each partition has acknowledged.
    pub acknowledged: BTreeMap<PartitionId, Acknowledged>,
}

impl LoadReport {
    /// Whether an earlier run had written all valid rows, so that this one wrote nothing.
    pub fn was_loaded_before(&self) -> bool {
        self.rows_before > 0 && self.rows_before == self.rows_acknowledged
    }

    /// The rows that this run sent and that reads do not return, but history keeps.
    pub fn rows_not_served(&self) -> u64 {
        self.rows_acknowledged.saturating_sub(self.rows_before + self.fates.written + self.rows_erased)
    }

    /// A warning for the user if the load produced no readable rows, or left a [difference](Self::difference).
    pub fn warning(&self) -> Option<&'static str> {
        self.why_unreadable().or(self.difference())
    }

    /// A warning for the user if a note says how the feature group differs from the input.
    pub fn difference(&self) -> Option<&'static str> {
        let differs = self.notes.iter().any(|note| note.starts_with(DIFFERS));
        differs.then_some("the feature group differs from the input; the notes say how")
    }

    /// Whether some rows belong to erased keys. They are among the `deleted` and `unchanged` ones.
    pub fn has_erased(&self) -> bool {
        self.rows_erased > 0
    }

    fn why_unreadable(&self) -> Option<&'static str> {
        let Self { rows_read, rows_bad, fates, .. } = self;
        if *rows_read == 0 {
            return Some("the file has no rows");
        }
        if fates.readable() > 0 {
            return None;
        }
        let deleted = match self.has_erased() {
            true => "no rows from the file are readable: see the note on erased keys",
            false => "no rows from the file are readable: their keys were deleted at a later event time",
        };
        // The most frequent reason is the likely one.
        let reasons = [
            (*rows_bad, "no rows from the file are readable: they were rejected; see the errors above"),
            (
                fates.expired,
                "no rows from the file are readable: their event times are too old. Check the event time column and \
             its unit",
            ),
            (fates.deleted, deleted),
        ];
        reasons.into_iter().max_by_key(|(rows, _)| *rows).filter(|(rows, _)| *rows > 0).map(|(_, why)| why)
    }

    /// The report before any row is read.
    pub(super) fn of(source: &SourceFile) -> Self {
        Self { ignored_columns: source.ignored_columns().to_vec(), notes: source.notes().to_vec(), ..Self::default() }
    }

    /// Adds the counts of another input.
    pub(super) fn add(&mut self, other: &Self) {
        self.add_rows(other.rows_read, other.rows_bad, other.bad.clone());
        self.rows_acknowledged += other.rows_acknowledged;
        self.rows_before += other.rows_before;
        self.rows_erased += other.rows_erased;
        self.fates.add(&other.fates);
    }

    /// Counts rows as if they were written to an empty feature group.
    pub(super) fn add_event_times(&mut self, event_times: &[i64], expired_before_us: i64) {
        let expired = event_times.iter().filter(|time_us| **time_us < expired_before_us).count();
        self.fates.expired += expired as u64;
        self.fates.written += (event_times.len() - expired) as u64;
    }

    pub(super) fn add_rows(&mut self, read: u64, bad: u64, first_bad: Vec<BadRow>) {
        self.rows_read += read;
        self.rows_bad += bad;
        let remaining = BAD_ROWS_SHOWN.saturating_sub(self.bad.len());
        self.bad.extend(first_bad.into_iter().take(remaining));
    }
}
