//! [Purges](stoa_protocol::purge) of erased values from the nodes' files.

use stoa_env::Transport;
use stoa_protocol::added_operations::{DescribePurges, StartPurge};
use stoa_protocol::erasure::Salt;
use stoa_protocol::message::Empty;
use stoa_protocol::purge::PurgeStatus;

use crate::admin::backup::RETRY_LIMIT;
use crate::cluster::client::Client;
use crate::error::AdminError;

impl<T: Transport> Client<T> {
    /// Which erasures have been purged, and what the running purge waits for.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator or may read an erasure list.
    pub async fn purge_status(&self) -> Result<PurgeStatus, AdminError> {
        self.ask_added::<DescribePurges>("purge status request", &Empty, RETRY_LIMIT).await
    }

    /// Starts a purge of all pending erasures, after the running one if there is one. It does not wait.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller may add to the erasure list with this salt.
    pub async fn start_purge(&self, salt: Salt) -> Result<(), AdminError> {
        self.ask_added::<StartPurge>("purge request", &salt, RETRY_LIMIT).await.map(drop)
    }
}
