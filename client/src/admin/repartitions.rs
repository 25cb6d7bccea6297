//! Splits and merges of partitions: asking for them, and hearing of them.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::message::Kind;
use stoa_protocol::repartition::{Repartition, RepartitionRequest, RepartitionsAnswer};
use stoa_protocol::{PartitionId, PartitionSetId};

use crate::cluster::client::Client;
use crate::cluster::leader_call::ask_root;
use crate::error::{AdminError, check_deadline, failed, nobody_asked};

impl<T: Transport> Client<T> {
    /// Has two partitions take the place of one. Answers once the root group has taken it; it goes on by itself. The same call again
    /// changes nothing.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if there is no such partition, or another of its set is being split or merged.
    pub async fn split(&self, partition: PartitionId, deadline: Duration) -> Result<Repartition, AdminError> {
        self.begin_repartition("split", RepartitionRequest::Split(partition), deadline).await
    }

    /// Has one partition take the place of this one and the next of its set; otherwise as [`split`](Self::split).
    ///
    /// # Errors
    /// [`AdminError`], likewise.
    pub async fn merge(&self, partition: PartitionId, deadline: Duration) -> Result<Repartition, AdminError> {
        self.begin_repartition("merge", RepartitionRequest::Merge(partition), deadline).await
    }

    /// Gives up a split or merge by its number.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if it has switched.
    pub async fn abort_repartition(&self, id: PartitionSetId, deadline: Duration) -> Result<(), AdminError> {
        self.repartition("request to abort the split or merge", RepartitionRequest::Abort(id), deadline).await.map(drop)
    }

    async fn begin_repartition(
        &self,
        what: &'static str,
        asked: RepartitionRequest,
        deadline: Duration,
    ) -> Result<Repartition, AdminError> {
        let unfit = || nobody_asked(format!("the {what} is missing from the response"));
        self.repartition(what, asked, deadline).await?.pop().ok_or_else(|| failed(what, unfit(), Duration::ZERO, 1))
    }

    async fn repartition(
        &self,
        what: &'static str,
        asked: RepartitionRequest,
        deadline: Duration,
    ) -> Result<Vec<Repartition>, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let result = ask_root(shared, Kind::Repartition, &asked, started.plus(deadline)).await;
        let answer: RepartitionsAnswer =
            result.map_err(|failure| failed(what, failure.last, shared.now().since(started), failure.attempts))?;
        shared.hear_of_map(answer.version);
        Ok(answer.repartitions)
    }
}
