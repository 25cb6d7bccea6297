//! Deletes old backups, and the files that no remaining backup needs.
//!
//! This can run beside a backup: that only reuses files of the newest complete backup or newer ones, and those stay.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::{Clock, RealClock};

use crate::manifest::{BACKUPS, DATA, number_of, numbered};
use crate::{Error, Listed, Repository, concurrency};

/// Which backups to keep: those that either rule keeps, and always the newest. Without a rule, all.
#[derive(Debug, Clone, Copy, Default)]
pub struct Retention {
    /// The newest ones.
    pub last: Option<usize>,
    /// Those that started this recently.
    pub within: Option<Duration>,
}

/// What was deleted.
#[derive(Debug, Default)]
pub struct Pruned {
    /// The numbers of the backups.
    pub backups: Vec<u64>,
    /// The size of the files.
    pub bytes: u64,
}

impl Repository {
    /// Applies a retention policy.
    ///
    /// # Errors
    /// The storage fails, or a backup that must be kept has a damaged manifest or a missing file. In the latter cases
    /// nothing is deleted.
    pub async fn prune(&self, retention: Retention) -> Result<Pruned, Error> {
        let complete = self.contents().await?.complete;
        let Some(&newest) = complete.last() else { return Ok(Pruned::default()) };
        // Listed after the manifests, so that it has all their files.
        let mut unneeded = self.contents().await?.data;
        unneeded.retain(|name, _| number_of(name) <= Some(newest));
        let since_us = retention.within.map(|age| RealClock.wall().0.saturating_sub(age.as_micros() as i64));

        let pins = self.pins().await?;
        let (mut pruned, mut kept, mut needed) = (Pruned::default(), 0, BTreeSet::new());
        let mut newest_first = pin!(self.manifests(complete.iter().rev().copied().collect()));
        while let Some(Listed { number, manifest }) = newest_first.try_next().await? {
            // A damaged manifest has no date. It expires once a newer backup has.
            let is_recent =
                |since_us| manifest.as_ref().map_or(pruned.backups.is_empty(), |of| of.started_us >= since_us);
            let is_kept = (retention.last, since_us) == (None, None)
                || kept < retention.last.unwrap_or(1).max(1)
                || since_us.is_some_and(is_recent);
            if !is_kept && pins.contains(&number) {
                self.progress.warn(&format!("keeping backup {number}, because a restore of it has not finished"));
            } else if !is_kept {
                pruned.backups.insert(0, number);
                continue;
            }
            kept += 1;
            needed.extend(manifest?.files());
            if let Some(lost) = needed.iter().find(|name| number == newest && !unneeded.contains_key(*name)) {
                return Err(self.missing(lost));
            }
        }
        unneeded.retain(|name, _| !needed.contains(name));

        // Manifests go first, so that a crash leaves no backup that looks complete and is not.
        for number in &pruned.backups {
            self.storage.delete(&numbered(BACKUPS, *number)).await?;
        }
        let deletes = stream::iter(unneeded.keys()).map(|name| self.storage.delete(name));
        deletes.buffer_unordered(concurrency()).try_collect::<()>().await?;
        let emptied: BTreeSet<u64> = unneeded.keys().filter_map(|name| number_of(name)).collect();
        let interrupted = self.objects(BACKUPS).await?.into_iter().map(|(number, _)| number);
        let interrupted = interrupted.filter(|number| *number < newest && complete.binary_search(number).is_err());
        for number in emptied.into_iter().chain(interrupted) {
            self.storage.remove_partial_uploads(&numbered(DATA, number)).await?;
        }
        Ok(Pruned { bytes: unneeded.values().sum(), ..pruned })
    }
}
