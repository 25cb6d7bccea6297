//! Starts and aborts splits and merges of partitions.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::message::Kind;
use stoa_protocol::repartition::{Repartition, RepartitionRequest, RepartitionsAnswer};
use stoa_protocol::{PartitionId, PartitionSetId};

use crate::cluster::client::Client;
use crate::error::{AdminError, admin_error, local_error};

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
        let answer: RepartitionsAnswer = self.ask_metadata(what, Kind::Repartition, &asked, deadline).await?;
        self.inner.shared.observe_version(answer.version);
        Ok(answer.repartitions)
    }
}
