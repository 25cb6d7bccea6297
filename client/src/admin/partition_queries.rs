//! Questions to the partitions of a feature group: how many rows a change would remove, what was written last, and
//! which events are already in the aggregates, so that Kafka sources and loads can avoid counting them twice.
//!
//! A *stream* is an ordered sequence of events, such as a Kafka partition. Each key stores a *mark* per stream: the
//! highest offset and the newest event time that it has aggregated.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::recent_writes::{EVICTED_THROUGH, RecentWrites, WANTS_EVICTED_THROUGH};
use stoa_protocol::row_count::{CountPage, CountRequest, FeaturePositions, WITH_VALUES};
use stoa_protocol::streams::{MarksPage, MarksRequest, StreamMarks};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{LogIndex, PartitionId, RowBatch};

use crate::cluster::leader_call::{Resend, as_query_error};
use crate::cluster::routes::partition_set;
use crate::{Client, Group, WriteError};

/// The deadline for one page of marks or counts. It is long enough for a leader election.
const PAGE_DEADLINE: Duration = Duration::from_secs(5);
const CONCURRENT_PARTITIONS_MAX: usize = 16;

/// The deadline for one partition. It is long enough for a leader election.
const RECENT_WRITES_DEADLINE: Duration = Duration::from_secs(10);
const RECENT_WRITES_CONCURRENCY: usize = 64;

impl<T: Transport> Group<T> {
    /// The highest offset and newest event time of each stream. The nodes read all rows for this.
    ///
    /// # Errors
    /// If the caller may not write the feature group, a partition is unavailable, or a node is too old.
    pub async fn stream_marks(&self) -> Result<StreamMarks, WriteError> {
        let map = self.client().map();
        let partitions = Vec::from_iter(partition_set(&map, self.definition().set)?.partitions.iter().map(|of| of.id));
        let mut found =
            stream::iter(partitions).map(|id| self.marks_of(id)).buffer_unordered(CONCURRENT_PARTITIONS_MAX);
        let mut all = StreamMarks::new();
        while let Some(marks) = found.try_next().await? {
            marks.into_values().for_each(|mark| mark.add_to(&mut all));
        }
        Ok(all)
    }

    /// The time of the newest event in `batch` that could be aggregated twice, because its key no longer stores event
    /// IDs that old. Returns `None` if there is no such event.
    ///
    /// # Errors
    /// As for a write of the batch, but nothing is written.
    pub async fn newest_forgotten(
        &self,
        partition: PartitionId,
        batch: &RowBatch,
        deadline: Duration,
    ) -> Result<Option<i64>, WriteError> {
        let (kind, request) =
            (AnyKind::Added(AddedKind::CheckEvents), ((partition, batch.group()), batch.bytes().to_vec()));
        self.client().ask_leader(partition, kind, &request, deadline, Resend::Always).await.map_err(as_query_error)
    }

    /// Counts the stored rows or, given a TTL in microseconds, those that are served now and are older than that.
    ///
    /// # Errors
    /// If the caller may neither write nor change the feature group, a partition is unavailable, or a node is too old
    /// to count.
    pub async fn count_rows(&self, ttl_us: Option<i64>) -> Result<u64, WriteError> {
        self.count(ttl_us, &[]).await
    }

    /// Counts the served rows that have a value for one of the features at these positions.
    ///
    /// # Errors
    /// As for [`Self::count_rows`], or if the caller may not read them.
    pub async fn count_rows_with_values(&self, features: &[u16]) -> Result<u64, WriteError> {
        // Every row is older than the lowest TTL.
        self.count(Some(i64::MIN), features).await
    }

    async fn count(&self, ttl_us: Option<i64>, features: &[u16]) -> Result<u64, WriteError> {
        let (client, group, map) = (self.client(), self.definition(), self.client().map());
        let set = partition_set(&map, group.set)?;
        let requests = Vec::from_iter(set.partitions.iter().map(|of| CountRequest::new(of.id, group.id, ttl_us)));
        let counts = stream::iter(requests).map(|request| count_partition(client, request, features));
        let counts: Vec<u64> = counts.buffer_unordered(CONCURRENT_PARTITIONS_MAX).try_collect().await?;
        Ok(counts.into_iter().sum())
    }

    /// Which writer sessions wrote last to each partition, and whether it has applied a batch of `session`. A repeated
    /// load uses this to decide whether it can resume that session instead of writing all rows again.
    ///
    /// Returns one response per partition, or `None` if a partition is unavailable or its leader is of an earlier
    /// release.
    pub async fn recent_writes(&self, session: u128) -> Option<Vec<RecentWrites>> {
        let (client, group, kind) = (self.client(), self.definition(), AnyKind::Added(AddedKind::ListRecentWrites));
        let partitions = Vec::from_iter(client.map().set(group.set)?.partitions.iter().map(|partition| partition.id));
        let responses = stream::iter(partitions).map(|partition| async move {
            let request = ((partition, group.id), session);
            client
                .ask_leader::<_, RecentWrites>(partition, kind, &request, RECENT_WRITES_DEADLINE, Resend::Always)
                .await
        });
        responses.buffer_unordered(RECENT_WRITES_CONCURRENCY).try_collect().await.ok()
    }

    /// A log index after which a partition still has all writer sessions of this feature group's project. `None` if the
    /// partition is unavailable, or if all projects share its sessions, as before cluster version 23.
    pub async fn sessions_evicted_through(&self, partition: PartitionId) -> Option<LogIndex> {
        let kind = AnyKind::Added(AddedKind::ListRecentWrites);
        let mut request = Tagged::from(((partition, self.definition().id), 0_u128));
        request.fields.set(WANTS_EVICTED_THROUGH, Some(&true));
        let response: Tagged<RecentWrites> =
            self.client().ask_leader(partition, kind, &request, RECENT_WRITES_DEADLINE, Resend::Always).await.ok()?;
        response.fields.value(EVICTED_THROUGH).ok()?
    }

    async fn marks_of(&self, partition: PartitionId) -> Result<StreamMarks, WriteError> {
        let (kind, mut marks) = (AnyKind::Added(AddedKind::ListStreamMarks), StreamMarks::new());
        let mut request: MarksRequest = ((partition, self.definition().id), None);
        loop {
            let page: MarksPage =
                self.client().ask_leader(partition, kind, &request, PAGE_DEADLINE, Resend::Always).await?;
            page.marks.into_iter().for_each(|mark| mark.add_to(&mut marks));
            request.1 = page.bookmark;
            if request.1.is_none() {
                return Ok(marks);
            }
        }
    }
}

async fn count_partition<T: Transport>(
    client: &Client<T>,
    request: CountRequest,
    features: &[u16],
) -> Result<u64, WriteError> {
    let mut request = Tagged::from(request);
    request
        .fields
        .set(WITH_VALUES, (!features.is_empty()).then(|| FeaturePositions { all: features.to_vec() }).as_ref());
    let (kind, mut total) = (AnyKind::Added(AddedKind::CountRows), 0);
    loop {
        let (rows, next): CountPage =
            client.ask_leader(request.message.partition, kind, &request, PAGE_DEADLINE, Resend::Always).await?;
        total += rows;
        match next {
            Some(next) => request.message.first_hash = next,
            None => return Ok(total),
        }
    }
}
