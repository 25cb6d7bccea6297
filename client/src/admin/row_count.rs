//! Counts the rows that a change would remove.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::row_count::{CountPage, CountRequest};

use crate::cluster::client::Client;
use crate::cluster::leader_call::Resend;
use crate::cluster::routes::partition_set;
use crate::error::WriteError;
use crate::write::writer::Group;

/// The deadline for one page. It is long enough for a leader election.
const PAGE_DEADLINE: Duration = Duration::from_secs(5);
const CONCURRENT_PARTITIONS_MAX: usize = 16;

impl<T: Transport> Group<T> {
    /// Counts the stored rows or, given a TTL in microseconds, those that are served now and are older than that.
    ///
    /// # Errors
    /// If the caller may neither write nor change the feature group, a partition is unavailable, or a node is too old
    /// to count.
    pub async fn count_rows(&self, ttl_us: Option<i64>) -> Result<u64, WriteError> {
        let (client, group, map) = (self.client(), self.definition(), self.client().map());
        let set = partition_set(&map, group.set)?;
        let requests = Vec::from_iter(set.partitions.iter().map(|of| CountRequest::new(of.id, group.id, ttl_us)));
        let counts = stream::iter(requests).map(|request| count_partition(client, request));
        let counts: Vec<u64> = counts.buffer_unordered(CONCURRENT_PARTITIONS_MAX).try_collect().await?;
        Ok(counts.into_iter().sum())
    }
}

async fn count_partition<T: Transport>(client: &Client<T>, mut request: CountRequest) -> Result<u64, WriteError> {
    let (kind, mut total) = (AnyKind::Added(AddedKind::CountRows), 0);
    loop {
        let (rows, next): CountPage =
            client.ask_leader(request.partition, kind, &request, PAGE_DEADLINE, Resend::Always).await?;
        total += rows;
        match next {
            Some(next) => request.first_hash = next,
            None => return Ok(total),
        }
    }
}
