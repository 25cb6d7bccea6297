//! Finds the rows that outlast a delete as of now. Event times may be up to five minutes ahead, and a delete removes
//! only the values that are not newer than it.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::key_status::KeyStatus;
use stoa_protocol::text::timestamp;

use crate::write::writer::Group;

/// The longest that the lookup may delay a delete. Without it, only the write's response is left as evidence.
const LOOKUP_DEADLINE_MAX: Duration = Duration::from_secs(2);

/// The rows that the keys of a delete had at one time. See [`Group::stored_rows`].
#[derive(Debug, Clone)]
pub struct StoredRows {
    /// `None` if the lookup has failed.
    statuses: Option<Vec<KeyStatus>>,
}

/// Rows that still exist after a delete, because they are dated in the future.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptRows {
    /// Their indexes among the deletes, in ascending order.
    pub rows: Vec<usize>,
    /// The latest of their event times, in microseconds since 1970. `None` if it could not be looked up.
    pub event_time_us: Option<i64>,
}

impl fmt::Display for KeptRows {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, first) = (self.rows.len(), self.rows.first().copied().unwrap_or_default());
        write!(out, "{count} of the rows are newer than the delete and were kept, starting with row {first}; ")?;
        match self.event_time_us {
            Some(time_us) => write!(out, "delete them with `at` set to {}", timestamp(time_us)),
            None => write!(out, "delete them with a later `at`"),
        }
    }
}

impl<T: Transport> Group<T> {
    /// Looks up these keys ([`Group::key`]) for a delete, for up to 2 s of the `deadline`.
    ///
    /// 1. Call this.
    /// 2. Get the [time](Self::delete_time_us), and write the deletes.
    /// 3. Pass that time to [`StoredRows::kept_rows`].
    ///
    /// In this order, an ordinary write that lands during the delete is never taken for a row in the future.
    pub async fn stored_rows(&self, keys: &[Vec<u8>], deadline: Duration) -> StoredRows {
        StoredRows { statuses: self.key_statuses(keys, deadline.min(LOOKUP_DEADLINE_MAX)).await.ok() }
    }
}

impl StoredRows {
    /// The status of a key, by its index. `None` if the lookup has failed, such as for a caller who may not read.
    pub fn status(&self, row: usize) -> Option<KeyStatus> {
        self.statuses.as_ref()?.get(row).copied()
    }

    /// The rows that are newer than `time_us`, or `None` if there are none.
    ///
    /// `older` has the indexes that the write reported as such, and is the result if the lookup has failed. It lacks the
    /// rows of which only some values are newer.
    pub fn kept_rows(&self, time_us: i64, older: &BTreeSet<usize>) -> Option<KeptRows> {
        let Some(statuses) = &self.statuses else {
            return (!older.is_empty())
                .then(|| KeptRows { rows: older.iter().copied().collect(), event_time_us: None });
        };
        let kept = statuses.iter().enumerate().filter_map(|(row, status)| match *status {
            KeyStatus::Row(stored_us) if stored_us > time_us => Some((row, stored_us)),
            _ => None,
        });
        let (rows, times_us): (Vec<usize>, Vec<i64>) = kept.unzip();
        times_us.into_iter().max().map(|time_us| KeptRows { rows, event_time_us: Some(time_us) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_lands_during_the_delete_is_no_kept_row() {
        let stored = StoredRows { statuses: Some(vec![KeyStatus::Row(5), KeyStatus::None, KeyStatus::Row(11)]) };
        let older = BTreeSet::from([0, 1]);
        assert_eq!(stored.kept_rows(10, &older), Some(KeptRows { rows: vec![2], event_time_us: Some(11) }));
        assert_eq!(stored.kept_rows(11, &older), None);
        let unknown = StoredRows { statuses: None };
        assert_eq!(unknown.kept_rows(11, &older), Some(KeptRows { rows: vec![0, 1], event_time_us: None }));
    }
}
