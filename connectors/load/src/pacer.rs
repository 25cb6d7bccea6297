//! Keeps a bulk load from writing faster than history is archived.
//!
//! Nodes retain a limited amount of log for archivers, and the feature groups of a partition set share their logs. The
//! loader asks the nodes how much of that is free, sends part of it, and asks again.

use std::time::Duration;

use stoa_client::Group;
use stoa_env::{Clock, RealClock, Transport};
use stoa_protocol::backlog::Backlog;
use stoa_protocol::{FeatureGroupId, MapVersion};

use super::Progress;

/// How long a load waits for an archiver that makes no progress, by default.
pub const HISTORY_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause before the nodes are asked again.
const PAUSE: Duration = Duration::from_millis(20);
/// A load sends at most this fraction of the retention limit between two checks, so that four at once stay within it.
const CREDIT_SHARE: u64 = 8;

/// The history of the feature group being loaded would get a gap.
#[derive(Debug, thiserror::Error)]
#[error(
    "the history of {group} has not been archived for {} s, and the nodes cannot retain more changes. Start `stoa \
     archive`, or use --no-wait-for-history to accept a gap in the history",
    .waited.as_secs()
)]
pub struct ArchiverStalled {
    group: String,
    waited: Duration,
}

/// Decides when a load may send its next batch.
pub struct Pacer<T: Transport> {
    group: Group<T>,
    timeout: Duration,
    /// The catalog version at the last check, and whether the partition set had any history then.
    checked: Option<(MapVersion, bool)>,
    /// The bytes that may be sent before the nodes are asked again.
    credit: u64,
    has_overtaken: bool,
}

impl<T: Transport> Pacer<T> {
    /// `timeout` is how long to wait for an archiver that makes no progress.
    pub fn new(group: Group<T>, timeout: Duration) -> Self {
        Self { group, timeout, checked: None, credit: 0, has_overtaken: false }
    }

    /// Waits until a batch of `bytes` may be sent. `pending` returns the bytes that were admitted and are still on
    /// their way to the logs.
    ///
    /// # Errors
    /// The feature group has history, and its archiver has made no progress within the timeout.
    pub async fn admit(
        &mut self,
        bytes: usize,
        pending: impl Fn() -> u64,
        progress: &dyn Progress,
    ) -> Result<(), ArchiverStalled> {
        if self.credit == 0 && self.has_history().await {
            self.credit = self.wait_for_credit(pending, progress).await?;
        }
        self.credit = self.credit.saturating_sub(bytes as u64);
        Ok(())
    }

    /// A note for the user, if the load stopped waiting for the archiver of another feature group.
    pub fn note(&self) -> Option<String> {
        let note = "another feature group in this pool has history that is not being archived; the load did not wait \
                    for it, so that history may have a gap. See `stoa history status`";
        self.has_overtaken.then(|| note.into())
    }

    async fn has_history(&mut self) -> bool {
        let client = self.group.client();
        let version = client.catalog_version();
        if self.checked.is_none_or(|(checked, _)| checked < version) {
            // When in doubt, ask all nodes. If the cluster is down, the write reports it.
            self.checked = Some((version, client.has_history_in(self.group.definition().set).await.unwrap_or(true)));
        }
        self.checked.is_some_and(|(_, has_history)| has_history)
    }

    async fn wait_for_credit(
        &mut self,
        pending: impl Fn() -> u64,
        progress: &dyn Progress,
    ) -> Result<u64, ArchiverStalled> {
        let (group, began) = (self.group.definition(), RealClock.boot());
        loop {
            // Before the request, so that a batch that lands meanwhile is counted twice rather than not at all.
            let pending = pending();
            let mut backlogs = self.group.client().history_backlogs().await;
            backlogs.retain(|backlog| backlog.set == group.set);
            let allowance = Allowance::of(&backlogs, group.id, pending, self.timeout);
            self.has_overtaken |= allowance.overtakes;
            if allowance.credit != Some(0) {
                return Ok(allowance.credit.unwrap_or(0));
            }
            // A load that is run again gives an archiver that has just started the whole timeout too.
            let waited = RealClock.boot().since(began);
            if allowance.is_stalled && waited >= self.timeout {
                return Err(ArchiverStalled { group: group.full_name(), waited });
            }
            if allowance.is_full {
                progress.waiting_for_history();
            }
            stoa_env::sleep(PAUSE).await;
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Allowance {
    /// `None` if there is no archiver to wait for.
    credit: Option<u64>,
    /// Whether an archiver's backlog is full, even without the pending bytes.
    is_full: bool,
    /// Whether the feature group's own archiver has timed out.
    is_stalled: bool,
    /// Whether that of another feature group has, and is ignored.
    overtakes: bool,
}

impl Allowance {
    fn of(backlogs: &[Backlog], own: FeatureGroupId, pending: u64, timeout: Duration) -> Self {
        let mut allowance = Self::default();
        for backlog in backlogs {
            let is_stalled = backlog.room() == 0 && Duration::from_millis(backlog.stalled_ms) >= timeout;
            if is_stalled && backlog.group != own {
                allowance.overtakes = true;
                continue;
            }
            // A busy cluster makes the loader resend batches, and the logs then hold each copy.
            let credit = backlog.room().div_ceil(2).saturating_sub(pending).min(backlog.bytes_max / CREDIT_SHARE);
            allowance.credit = Some(credit.min(allowance.credit.unwrap_or(u64::MAX)));
            allowance.is_full |= backlog.room() == 0;
            allowance.is_stalled |= is_stalled;
        }
        allowance
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::PartitionSetId;

    use super::*;

    fn allowance(backlogs: &[(u64, u64, u64)], pending: u64) -> Allowance {
        let backlog = |&(group, bytes, stalled_s): &(u64, u64, u64)| Backlog {
            group: FeatureGroupId(group),
            set: PartitionSetId(1),
            bytes,
            bytes_max: 800,
            stalled_ms: stalled_s * 1_000,
        };
        Allowance::of(&backlogs.iter().map(backlog).collect::<Vec<_>>(), FeatureGroupId(1), pending, HISTORY_TIMEOUT)
    }

    #[test]
    fn the_fullest_backlog_and_the_pending_bytes_limit_the_credit() {
        assert_eq!(allowance(&[], 0).credit, None);
        assert_eq!(allowance(&[(1, 0, 0)], 0).credit, Some(100));
        assert_eq!(allowance(&[(1, 0, 0), (2, 300, 0), (1, 10, 0)], 20).credit, Some(30));
        assert_eq!(allowance(&[(1, 350, 0)], 60), Allowance { credit: Some(0), ..Allowance::default() });
    }

    #[test]
    fn only_the_stalled_archivers_of_other_groups_are_ignored() {
        let full = Allowance { credit: Some(0), is_full: true, ..Allowance::default() };
        assert_eq!(allowance(&[(2, 400, 59)], 0), full);
        assert_eq!(allowance(&[(1, 400, 60)], 0), Allowance { is_stalled: true, ..full });
        let overtaking = Allowance { credit: Some(10), overtakes: true, ..Allowance::default() };
        assert_eq!(allowance(&[(2, 400, 60), (3, 380, 0)], 0), overtaking);
    }
}
