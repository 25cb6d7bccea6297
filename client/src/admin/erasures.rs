//! Exports and changes the erasure lists.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::erasure::{CHANGE_KEYS_MAX, ErasureChange, ErasureChanged, ListId, ListsAnswer};
use stoa_protocol::message::Kind;

use crate::cluster::client::Client;
use crate::cluster::leader_call::ask_metadata_leader;
use crate::cluster::older_nodes::upgrade_needed;
use crate::error::{AdminError, admin_error};

/// How long a change of a list may take. It covers an election.
const DEADLINE: Duration = Duration::from_secs(30);

impl<T: Transport> Client<T> {
    /// The erasure lists that the caller may read and `is_wanted` accepts, for [`Client::change_erasures`].
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn export_erasures(&self, is_wanted: impl Fn(&ListId) -> bool) -> Result<Vec<ErasureChange>, AdminError> {
        let (ListsAnswer { version, lists }, mut exported) = (self.erasure_lists().await?, Vec::new());
        for list in lists.into_iter().filter(|list| is_wanted(&list.id)) {
            let erased = self.download(&list, version).await?.erased.iter().map(|(hash, of)| (*hash, *of)).collect();
            exported.push(ErasureChange { list: list.id, erased, lifted: Vec::new() });
        }
        Ok(exported)
    }

    /// Merges erasures into a list, in as many requests as it takes, and returns the number of changed records. This
    /// blocks writes but deletes no rows: see [`Client::forget`].
    ///
    /// # Errors
    /// [`AdminError`]: rejected without the permission, or if the list is full. Repeating the call is safe.
    pub async fn change_erasures(&self, change: &ErasureChange) -> Result<u64, AdminError> {
        let (shared, mut changed) = (&self.inner.shared, 0);
        let erased = change.erased.chunks(CHANGE_KEYS_MAX).map(|part| (part.to_vec(), Vec::new()));
        let lifted = change.lifted.chunks(CHANGE_KEYS_MAX).map(|part| (Vec::new(), part.to_vec()));
        for (erased, lifted) in erased.chain(lifted) {
            let part = ErasureChange { list: change.list.clone(), erased, lifted };
            let answer = ask_metadata_leader(shared, Kind::Erase, &part, shared.now().plus(DEADLINE)).await;
            let answer: ErasureChanged = answer
                .map_err(|failure| upgrade_needed(admin_error("erasure", failure.last, DEADLINE, failure.attempts)))?;
            shared.observe_version(answer.version);
            changed += u64::from(answer.changed);
        }
        Ok(changed)
    }
}
