//! Finds out which events a feature group has already added to its aggregates, so that Kafka sources and loads can
//! avoid counting them twice.
//!
//! A *stream* is an ordered sequence of events, such as a Kafka partition. Each key stores a *mark* per stream: the
//! highest offset and the newest event time that it has aggregated.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::streams::{MarksPage, MarksRequest, StreamMarks};
use stoa_protocol::{PartitionId, RowBatch};

use crate::cluster::leader_call::{Resend, as_query_error};
use crate::cluster::routes::partition_set;
use crate::error::WriteError;
use crate::write::writer::Group;

/// The deadline for one page of marks. It is long enough for a leader election.
const PAGE_DEADLINE: Duration = Duration::from_secs(5);
const CONCURRENT_PARTITIONS_MAX: usize = 16;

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
