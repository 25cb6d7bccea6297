//! Asks every partition about the last writes to a feature group.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::recent_writes::RecentWrites;

use crate::cluster::leader_call::Resend;
use crate::write::writer::Group;

/// The deadline for one partition. It is long enough for a leader election.
const DEADLINE: Duration = Duration::from_secs(10);
const CONCURRENT_PARTITIONS_MAX: usize = 64;

impl<T: Transport> Group<T> {
    /// One response per partition, or `None` if a partition is unavailable or its leader is of an earlier release.
    pub async fn recent_writes(&self, session: u128) -> Option<Vec<RecentWrites>> {
        let (client, group, kind) = (self.client(), self.definition(), AnyKind::Added(AddedKind::ListRecentWrites));
        let partitions = Vec::from_iter(client.map().set(group.set)?.partitions.iter().map(|partition| partition.id));
        let responses = stream::iter(partitions).map(|partition| async move {
            let request = ((partition, group.id), session);
            client.ask_leader::<_, RecentWrites>(partition, kind, &request, DEADLINE, Resend::Always).await
        });
        responses.buffer_unordered(CONCURRENT_PARTITIONS_MAX).try_collect().await.ok()
    }
}
