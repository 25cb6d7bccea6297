//! What a load says of itself: how far it came, and what became of every row.

use std::collections::BTreeMap;

use stoa_protocol::PartitionId;

use super::{BadRow, SourceFile};

/// Bad rows that are kept for the report.
pub const BAD_ROWS_SHOWN: usize = 20;

/// What one partition has acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct Acknowledged {
    /// Batches 1 to this one.
    pub batches: u64,
    /// Of these, the ones that an earlier run had written.
    pub batches_before: u64,
    /// Rows in them.
    pub rows: u64,
    /// Of these, the ones that an earlier run had written.
    pub rows_before: u64,
    /// The first line of the file among them; 0 if there is none.
    pub first_line: u64,
    /// The last line of the file among them; other partitions' lines lie between.
    pub last_line: u64,
}

/// What became of the rows that partitions have acknowledged, each in one of these. With the bad ones they are all rows of a
/// load that has ended well.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fates {
    /// This run wrote them, and reads show them.
    pub written: u64,
    /// Nothing changed: an earlier run of this load had written them, or what stands is newer.
    pub unchanged: u64,
    /// Nothing changed: a delete keeps them out.
    pub deleted: u64,
    /// When the last of these deletes is forgotten, microseconds since 1970-01-01T00:00:00Z.
    pub deleted_until_us: Option<i64>,
    /// They are older than rows of the group live: no read shows them.
    pub expired: u64,
}

impl Fates {
    /// Rows of which a read shows something.
    pub fn readable(&self) -> u64 {
        self.written + self.unchanged
    }

    /// Some rows that were called unchanged are kept out by a delete.
    pub(super) fn correct(&mut self, kept_out: &Self) {
        self.add(kept_out);
        self.unchanged -= kept_out.deleted;
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.written += other.written;
        self.unchanged += other.unchanged;
        self.deleted += other.deleted;
        self.deleted_until_us = self.deleted_until_us.max(other.deleted_until_us);
        self.expired += other.expired;
    }
}

/// How a load went.
#[derive(Debug, Clone, Default)]
pub struct LoadReport {
    /// When the first run of the load began, microseconds since 1970-01-01T00:00:00Z. `None` if its user has given the time
    /// that counts.
    pub began_us: Option<i64>,
    /// Rows of the file.
    pub rows_read: u64,
    /// Rows that partitions have taken in, those of an earlier run included.
    pub rows_acknowledged: u64,
    /// Rows that an earlier run had written.
    pub rows_before: u64,
    /// Rows that were older than what was there, and changed nothing.
    pub rows_older: u64,
    /// Rows that could not be written.
    pub rows_bad: u64,
    /// The first of them.
    pub bad: Vec<BadRow>,
    /// What became of the others.
    pub fates: Fates,
    /// What was guessed of the file, or passed over in it, in words.
    pub notes: Vec<String>,
    /// File columns that were not read.
    pub ignored_columns: Vec<String>,
    /// What each partition has acknowledged.
    pub acknowledged: BTreeMap<PartitionId, Acknowledged>,
}

impl LoadReport {
    /// Whether an earlier run had written all that can be written, so that this one wrote nothing.
    pub fn was_loaded_before(&self) -> bool {
        self.rows_before > 0 && self.rows_before == self.rows_acknowledged
    }

    /// The rows that this run sent and that reads do not return. History has them, unless their keys were erased.
    pub fn rows_not_served(&self) -> u64 {
        self.rows_acknowledged.saturating_sub(self.rows_before + self.fates.written)
    }

    /// Why the file has brought nothing that can be read, if that is so.
    pub fn warning(&self) -> Option<&'static str> {
        let Self { rows_read, rows_bad, fates, .. } = self;
        if *rows_read == 0 {
            return Some("the file has no rows");
        }
        if fates.readable() > 0 {
            return None;
        }
        // The most frequent reason is the likely one.
        let reasons = [
            (*rows_bad, "no rows from the file are readable: they were rejected; see the errors above"),
            (
                fates.expired,
                "no rows from the file are readable: their event times are too old. Check the event time column and \
             its unit",
            ),
            (fates.deleted, "no rows from the file are readable: their keys were deleted at a later event time"),
        ];
        reasons.into_iter().max_by_key(|(rows, _)| *rows).filter(|(rows, _)| *rows > 0).map(|(_, why)| why)
    }

    /// The report before any row is read.
    pub(super) fn of(source: &SourceFile) -> Self {
        Self { ignored_columns: source.ignored_columns().to_vec(), notes: source.notes().to_vec(), ..Self::default() }
    }

    /// Adds the counts of another input.
    pub(super) fn add(&mut self, other: &Self) {
        self.note_rows(other.rows_read, other.rows_bad, other.bad.clone());
        self.rows_acknowledged += other.rows_acknowledged;
        self.rows_before += other.rows_before;
        self.fates.add(&other.fates);
    }

    /// Counts rows as if they were written to an empty feature group.
    pub(super) fn note_times(&mut self, event_times: &[i64], expired_before_us: i64) {
        let expired = event_times.iter().filter(|time_us| **time_us < expired_before_us).count();
        self.fates.expired += expired as u64;
        self.fates.written += (event_times.len() - expired) as u64;
    }

    pub(super) fn note_rows(&mut self, read: u64, bad: u64, first_bad: Vec<BadRow>) {
        self.rows_read += read;
        self.rows_bad += bad;
        let room = BAD_ROWS_SHOWN.saturating_sub(self.bad.len());
        self.bad.extend(first_bad.into_iter().take(room));
    }
}
