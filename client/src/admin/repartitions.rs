//! Starts and aborts splits and merges of partitions.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::message::Kind;
use stoa_protocol::repartition::{Repartition, RepartitionRequest, RepartitionsAnswer};
use stoa_protocol::{PartitionId, PartitionSetId};

use crate::cluster::client::Client;
use crate::cluster::leader_call::ask_metadata_leader;
use crate::error::{AdminError, admin_error, check_deadline, local_error};

impl<T: Transport> Client<T> {
    /// Splits a partition in two. It returns once the metadata group has committed the split, which then runs in the
    /// background. Repeating the call changes nothing.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if there is no such partition, or another of its set is being split or merged.
    pub async fn split(&self, partition: PartitionId, deadline: Duration) -> Result<Repartition, AdminError> {
        self.begin_repartition("split", RepartitionRequest::Split(partition), deadline).await
    }

    /// Merges a partition with the next one of its set. Otherwise it is like [`split`](Self::split).
    ///
    /// # Errors
    /// As for [`split`](Self::split).
    pub async fn merge(&self, partition: PartitionId, deadline: Duration) -> Result<Repartition, AdminError> {
        self.begin_repartition("merge", RepartitionRequest::Merge(partition), deadline).await
    }

    /// Aborts a split or merge by its ID.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the new partitions have already taken over.
    pub async fn abort_repartition(&self, id: PartitionSetId, deadline: Duration) -> Result<(), AdminError> {
        self.repartition("request to abort the split or merge", RepartitionRequest::Abort(id), deadline).await.map(drop)
    }

    async fn begin_repartition(
        &self,
        what: &'static str,
        asked: RepartitionRequest,
        deadline: Duration,
    ) -> Result<Repartition, AdminError> {
        let unfit = || local_error(format!("the {what} is missing from the response"));
        self.repartition(what, asked, deadline)
            .await?
            .pop()
            .ok_or_else(|| admin_error(what, unfit(), Duration::ZERO, 1))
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
        let result = ask_metadata_leader(shared, Kind::Repartition, &asked, started.plus(deadline)).await;
        let answer: RepartitionsAnswer =
            result.map_err(|failure| admin_error(what, failure.last, shared.now().since(started), failure.attempts))?;
        shared.observe_version(answer.version);
        Ok(answer.repartitions)
    }
}
