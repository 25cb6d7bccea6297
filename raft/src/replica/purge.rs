//! Removes everything that a replica stores from before a log index, so that erased rows leave the disk. Each call
//! takes one step, and the node repeats the calls until nothing is left.

use std::io;

use stoa_env::Disk;
use stoa_protocol::{LogIndex, NodeId, PartitionId};

use crate::log::types::LogId;
use crate::replica::Replica;
use crate::replica::environment::ReplicaEnvironment;
use crate::snapshot::store::may_precede;

fn reaches(id: Option<LogId>, index: LogIndex) -> bool {
    id.is_some_and(|id| id.index >= index.0)
}

impl Replica {
    /// Whether its newest snapshot includes the entry at `index`.
    pub fn has_snapshot_of(&self, index: LogIndex) -> bool {
        reaches(self.metrics().snapshot, index)
    }

    /// Starts a snapshot, unless one is being written.
    pub async fn start_snapshot(&self) {
        if self.can_snapshot()
            && let Err(fatal) = self.context.run(self.raft.trigger().snapshot()).await
        {
            self.halt(fatal.to_string());
        }
    }

    /// On the leader, the nodes of the members that have not acknowledged the entry at `index`.
    pub fn nodes_lacking(&self, index: LogIndex) -> Vec<NodeId> {
        let metrics = self.metrics();
        let lacking = metrics.replication.iter().flatten().filter(|(_, matched)| !reaches(**matched, index));
        lacking.filter_map(|(id, _)| Some(metrics.membership_config.membership().get_node(id)?.node())).collect()
    }

    /// Whether all entries up to `index` have been purged from its log.
    pub fn is_compacted_through(&self, index: LogIndex) -> bool {
        reaches(self.metrics().purged, index)
    }

    /// Starts to purge the entries up to `index`, which a snapshot must include, even if a follower or consumer still
    /// needs them.
    pub async fn compact_through(&self, index: LogIndex) {
        match self.context.run(self.raft.trigger().purge_log(index.0)).await {
            Ok(()) => self.backoff.interrupt_one(),
            Err(fatal) => _ = self.halt(fatal.to_string()),
        }
    }

    /// Deletes superseded snapshots that have no readers, and a partly received one from before an index.
    pub async fn discard_snapshots_before(&self, index: LogIndex) {
        self.snapshot_receiver.discard(|meta, _| !reaches(meta.last_log_id, index)).await;
    }
}

impl ReplicaEnvironment {
    /// Whether a group has snapshot files that may be from before `index`. A result of `false` is durable: no crash
    /// brings such files back.
    pub async fn has_snapshot_before(&self, partition: PartitionId, index: LogIndex) -> io::Result<bool> {
        let dir = self.snapshot_dir.join(partition.to_string());
        let paths = self.disk.list(&dir).await?;
        if paths.iter().filter_map(|path| path.file_name()?.to_str()).any(|name| may_precede(name, index.0)) {
            return Ok(true);
        }
        self.disk.sync_dir(&dir).await.map(|()| false)
    }
}
