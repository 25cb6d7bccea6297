//! Finds the rows that outlast a delete as of now. Event times may be up to five minutes ahead, and a delete removes
//! only the values that are not newer than it.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::key_status::KeyStatus;
use stoa_protocol::text::timestamp;

use crate::write::group_writer::WriteRow;
use crate::write::writer::Group;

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
    /// The rows that `deletes` as of [`Self::delete_time_us`] have left, or `None` if there are none. Call it after the
    /// write, with the indexes that the write reported as `older`.
    ///
    /// A row that someone wrote during the delete does not count, unless it is dated in the future. A delete can also be
    /// older than only some values of a row, which takes a lookup to notice. If that fails, such as for a caller who may
    /// not read, the result is `older`.
    pub async fn kept_rows(
        &self,
        deletes: &[WriteRow],
        older: &BTreeSet<usize>,
        deadline: Duration,
    ) -> Option<KeptRows> {
        if self.definition().event_time.is_none() && older.is_empty() {
            return None;
        }
        let keys: Vec<Vec<u8>> = deletes.iter().map(|delete| self.key(&delete.key)).collect::<Result<_, _>>().ok()?;
        let Ok(statuses) = self.key_statuses(&keys, deadline).await else {
            return (!older.is_empty())
                .then(|| KeptRows { rows: older.iter().copied().collect(), event_time_us: None });
        };
        let now_us = self.delete_time_us().await;
        let kept = statuses.into_iter().enumerate().filter_map(|(row, status)| match status {
            KeyStatus::Row(time_us) if time_us > now_us || older.contains(&row) => Some((row, time_us)),
            _ => None,
        });
        let (rows, times_us): (Vec<usize>, Vec<i64>) = kept.unzip();
        times_us.into_iter().max().map(|time_us| KeptRows { rows, event_time_us: Some(time_us) })
    }
}
