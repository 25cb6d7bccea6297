//! Keeps pruning from deleting a backup that is being restored, or whose interrupted restore can still be resumed.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use stoa_env::{Clock, RealClock};
use stoa_protocol::generation::ABANDONED_AFTER_US;

use crate::{Error, Repository};

const PINS: &str = "restores";
const RENEW_EVERY: Duration = Duration::from_secs(60);

impl Repository {
    /// Runs a restore while its backup is pinned. Attempts of the same restore have the same `key`.
    pub(crate) async fn pinned<V>(
        &self,
        number: u64,
        key: u64,
        restore: impl Future<Output = Result<V, Error>>,
    ) -> Result<V, Error> {
        let name = format!("{PINS}/{number:08}-{key:016x}");
        let pin = || self.storage.put(&name, "pinned\n".into());
        if let Err(error) = pin().await {
            // Credentials for restores may be read-only.
            self.progress.warn(&format!("backup {number} is not protected from pruning during this restore: {error}"));
            return restore.await;
        }
        let renew = async {
            loop {
                stoa_env::sleep(RENEW_EVERY).await;
                _ = pin().await;
            }
        };
        let result = tokio::select! {
            result = restore => result,
            never = renew => never,
        };
        if !matches!(result, Err(Error::Incomplete { .. })) {
            // If this fails, the pin expires.
            _ = self.storage.delete(&name).await;
        }
        result
    }

    /// The numbers of the pinned backups. Expired pins are deleted.
    pub(crate) async fn pins(&self) -> Result<BTreeSet<u64>, Error> {
        let since = UNIX_EPOCH + Duration::from_micros((RealClock.wall().0 - ABANDONED_AFTER_US).max(0).unsigned_abs());
        let mut numbers = BTreeSet::new();
        for pin in self.storage.list(PINS).await? {
            let parts = pin.name[PINS.len() + 1..].split_once('-').filter(|of| (of.0.len(), of.1.len()) == (8, 16));
            match parts.and_then(|(number, _)| number.parse::<u64>().ok()) {
                Some(_) if pin.modified < since => self.storage.delete(&pin.name).await?,
                number => numbers.extend(number),
            }
        }
        Ok(numbers)
    }
}
