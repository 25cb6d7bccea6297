//! The [revocation list](stoa_protocol::revocation), for backups, restores and joins.

use stoa_env::Transport;
use stoa_protocol::added_operations::{ListRevocations, MergeRevocations};
use stoa_protocol::revocation::{Effect, Revocation, Revocations};

use crate::admin::backup::RETRY_LIMIT;
use crate::cluster::client::Client;
use crate::cluster::older_nodes::or_empty;
use crate::error::AdminError;

impl<T: Transport> Client<T> {
    /// The records of one project, or all. `None` before cluster version 15, which starts the list.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator or owns the project.
    pub async fn revocations(&self, project: Option<&str>) -> Result<Option<Revocations>, AdminError> {
        let mut all = Revocations::default();
        loop {
            let request = (project.map(str::to_owned), all.records.last().map(|last| last.rule.clone()));
            match or_empty(self.ask_added::<ListRevocations>("revocation list request", &request, RETRY_LIMIT).await)? {
                Some(page) if !page.records.is_empty() => all.records.extend(page.records),
                end => return Ok(end.map(|_| all)),
            }
        }
    }

    /// Merges records into the list, in as many requests as it takes.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator. Repeating the call is safe.
    pub async fn merge_revocations(&self, records: &[Revocation], effect: Effect) -> Result<(), AdminError> {
        let mut rest = records.iter();
        while rest.len() > 0 {
            let request = (Revocations::page(&mut rest), effect);
            self.ask_added::<MergeRevocations>("revocation list update", &request, RETRY_LIMIT).await?;
        }
        Ok(())
    }
}
