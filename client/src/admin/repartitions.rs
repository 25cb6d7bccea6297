//! Splits and merges of partitions: asking for them, and hearing of them.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::message::{Empty, Kind, NewestSessionAnswer};
use stoa_protocol::repartition::{NewestSessionsRequest, Repartition, RepartitionRequest, RepartitionsAnswer};
use stoa_protocol::{PartitionId, PartitionSetId};

use crate::admin::nodes::{check_deadline, failed};
use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::error::{AdminError, WriteError};
use crate::write::writer::{Again, ask_root, asked_in_vain, nobody_asked};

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

    /// The splits and merges that are under way and the last that are done, oldest first. Those that were given up are not among them.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of an earlier version, which do not know the question.
    pub async fn repartitions(&self) -> Result<Vec<Repartition>, AdminError> {
        let answer = self.fetch::<_, RepartitionsAnswer>(Kind::Repartitions, &Empty).await;
        let answer = answer.map_err(|error| failed("request to list splits and merges", error, OPEN_DEADLINE, 1))?;
        self.inner.shared.wait_for_heard_map(OPEN_DEADLINE).await;
        Ok(answer.repartitions)
    }

    /// As [`newest_session`](Self::newest_session), of several upper halves; of their newest sessions, the one with the highest lower half.
    ///
    /// # Errors
    /// [`WriteError`], never with an unknown outcome. Nodes of before cluster version 8 refuse the question.
    pub async fn newest_session_of(
        &self,
        partition: PartitionId,
        upper_halves: &[u64],
        deadline: Duration,
    ) -> Result<NewestSessionAnswer, WriteError> {
        let request = NewestSessionsRequest { partition, upper_halves: upper_halves.to_vec() };
        self.ask_leader(partition, Kind::NewestSessions, &request, deadline, Again::Freely).await.map_err(asked_in_vain)
    }

    /// Whether a partition has no keys by this client's map: others have taken its place.
    pub fn has_left(&self, partition: PartitionId) -> bool {
        self.inner.shared.routes().has_left(partition)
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
