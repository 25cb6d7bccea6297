//! Gives a backup its number, and ensures that no earlier one completes afterwards.
//!
//! There is no lock to clean up after a crash. A new backup creates the manifest names of unfinished ones itself, so
//! they fail when they try to. The heartbeat only keeps it from doing that to a backup that is making progress.

use std::convert::Infallible;
use std::time::Duration;

use stoa_env::{Entropy, OsEntropy};

use crate::envelope::FIRST_FORMAT;
use crate::manifest::{BACKUPS, Manifest, RUNNING, numbered};
use crate::repository::{Contents, INTERRUPTED};
use crate::{Error, Repository};

const HEARTBEAT: Duration = Duration::from_secs(1);
/// A backup without a heartbeat for this long is taken over.
const SILENCE: Duration = Duration::from_secs(4);

pub(super) struct Claim<'a> {
    repository: &'a Repository,
    pub number: u64,
}

impl<'a> Claim<'a> {
    /// Also returns the contents once all earlier backups are settled.
    pub async fn take(repository: &'a Repository, before: &Contents) -> Result<(Self, Contents), Error> {
        let storage = &repository.storage;
        let busy = |number| Error::Refused(format!("backup {number} is running in {storage}; wait for it or stop it"));
        if let Some((&number, claim)) = before.running.last_key_value() {
            let beat = storage.get(&claim.name).await?;
            stoa_env::sleep(SILENCE).await;
            if storage.get(&claim.name).await?.is_some_and(|later| Some(later) != beat) {
                return Err(busy(number));
            }
        }
        let numbers = before.running.keys().chain(&before.complete);
        let number = numbers.fold(before.settled, |highest, number| highest.max(*number)) + 1;
        if !storage.put_new(&numbered(RUNNING, number), beat()).await? {
            return Err(busy(number));
        }
        for earlier in before.running.keys() {
            storage.put_new(&numbered(BACKUPS, *earlier), INTERRUPTED.into()).await?;
        }
        for (_, claim) in repository.objects(RUNNING).await?.iter().filter(|(earlier, _)| *earlier < number) {
            storage.delete(&claim.name).await?;
        }
        let (claim, contents) = (Self { repository, number }, repository.contents().await?);
        if contents.settled >= number {
            return Err(claim.superseded());
        }
        Ok((claim, contents))
    }

    pub async fn keep_alive(&self) -> Infallible {
        loop {
            stoa_env::sleep(HEARTBEAT).await;
            // If the storage is failing, the backup's own writes report it.
            _ = self.repository.storage.put(&numbered(RUNNING, self.number), beat()).await;
        }
    }

    /// Completes the backup.
    pub async fn publish(self, manifest: &Manifest) -> Result<(), Error> {
        let (storage, name) = (&self.repository.storage, numbered(BACKUPS, self.number));
        if !storage.put_new(&name, self.repository.seal(FIRST_FORMAT, &name, manifest.clone()).await?).await? {
            return Err(self.superseded());
        }
        // A leftover claim is ignored, and deleted by the next backup.
        _ = storage.delete(&numbered(RUNNING, self.number)).await;
        self.repository.check(&name).await
    }

    fn superseded(&self) -> Error {
        Error::Refused(format!("backup {} was taken over by a newer one in {}", self.number, self.repository.storage))
    }
}

fn beat() -> bytes::Bytes {
    format!("{:016x}\n", OsEntropy.next_u64()).into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stoa_storage::Storage;

    use super::*;
    use crate::Silent;

    fn manifest(number: u64) -> Manifest {
        let (cluster, groups) = (stoa_protocol::ClusterId(1), Vec::new());
        Manifest { number, id: 1, cluster, project: None, started_us: 1, finished_us: 2, metadata_bytes: 0, groups }
    }

    async fn take(repository: &Repository) -> Result<Claim<'_>, Error> {
        Ok(Claim::take(repository, &repository.contents().await?).await?.0)
    }

    #[tokio::test(start_paused = true)]
    async fn a_live_backup_is_left_alone_and_a_stalled_one_can_never_complete() {
        let repository = Repository::new(Storage::in_memory(), None, Arc::new(Silent));
        let first = take(&repository).await.unwrap();
        let refused = tokio::select! {
            never = first.keep_alive() => match never {},
            second = take(&repository) => second.err().unwrap(),
        };
        assert!(refused.to_string().contains("backup 1 is running"), "{refused}");

        let second = take(&repository).await.unwrap();
        assert!(first.publish(&manifest(1)).await.unwrap_err().to_string().contains("taken over"));
        assert!(repository.list().await.unwrap().is_empty());
        second.publish(&manifest(2)).await.unwrap();
        assert_eq!(repository.find(None).await.unwrap(), manifest(2));
    }
}
