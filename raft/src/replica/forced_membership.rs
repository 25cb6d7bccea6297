//! Replaces the voters of a Raft group that has permanently lost its quorum, bypassing joint consensus.
//!
//! Each such recovery starts an *epoch*, a new range of `EPOCH_LENGTH` terms. The change is written before Raft starts,
//! with the first term of that range. No election reaches that term, so the log itself shows whether the change was
//! made, and is more up to date than the log of every replica from an earlier epoch.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::RaftLogStorage;
use stoa_protocol::map::ReplicaInfo;
use stoa_protocol::recovery::EPOCH_LENGTH;
use stoa_protocol::{LogIndex, ReplicaId};

use crate::log::group_log::GroupLog;
use crate::log::types::{Entry, SnapshotMeta, StoredMembership, Vote, log_id};
use crate::machine::metadata::{ClusterMetadata, MetadataMachine};
use crate::machine::{Machine, SnapshotPart};
use crate::replica::Replica;
use crate::replica::first_entry::membership_of;
use crate::snapshot::handle::SnapshotHandle;
use crate::snapshot::store::SnapshotStore;
use crate::wal::RecoveredGroup;

/// How often to check whether a stopped replica is still writing a snapshot.
const IDLE_POLL: Duration = Duration::from_millis(10);

/// A membership that a replica adopts when it starts, unless it already has.
#[derive(Debug, Clone)]
pub struct ForcedMembership {
    /// The epoch that the recovery started.
    pub epoch: u64,
    /// The new voters.
    pub voters: Vec<ReplicaInfo>,
    /// For an empty replica of the metadata group: its first snapshot. It must be the same on all voters.
    pub metadata: Option<Arc<ClusterMetadata>>,
}

impl ForcedMembership {
    /// Writes the membership, unless the log already has it. After a crash before the last write, the next start
    /// repeats this.
    pub(crate) async fn apply(
        self,
        id: ReplicaId,
        log: &mut GroupLog,
        snapshots: &SnapshotStore,
        newest: &mut Option<SnapshotHandle>,
    ) -> io::Result<()> {
        let (term, covered) = (self.epoch * EPOCH_LENGTH, newest.as_ref().and_then(|handle| handle.meta.last_log_id));
        let bounds = log.bounds(covered);
        let last = bounds.last.max(covered);
        if last.is_some_and(|last| last.leader_id.term >= term) {
            return Ok(());
        }
        if bounds.vote.is_none_or(|vote| vote.leader_id.term <= term) {
            log.save_vote(&Vote::new(term + 1, id.0)).await?;
        }
        let membership = membership_of(self.voters.iter().map(|voter| (voter.id, voter.node)));
        if let Some(state) = self.metadata {
            let at = Some(log_id(term, 1));
            let meta = SnapshotMeta { last_log_id: at, last_membership: StoredMembership::new(at, membership) };
            let mut writer = snapshots.create(meta).await?;
            for part in MetadataMachine::of(&state).snapshot(None) {
                if let SnapshotPart::Chunk(chunk) = part? {
                    writer.write(chunk).await?;
                }
            }
            *newest = Some(writer.finish().await?);
            return Ok(());
        }
        if let Some(covered) = covered.filter(|_| covered > bounds.last) {
            log.purge(covered).await?;
        }
        // The lost leader may have acknowledged any entry that this replica has.
        log.save_committed(last).await?;
        let log_id = log_id(term, last.map_or(0, |last| last.index + 1));
        log.push(Entry { log_id, payload: EntryPayload::Membership(membership) }).map_err(io::Error::other)?;
        log.sync().await.map_err(io::Error::other)
    }
}

impl Replica {
    /// The term and index of its last log entry, committed or not.
    pub fn last_entry(&self) -> Option<(u64, LogIndex)> {
        self.log.bounds(None).last.map(|last| (last.leader_id.term, LogIndex(last.index)))
    }

    /// Stops the replica, and returns the log for its next start in this process.
    pub async fn stop_for_restart(&self) -> RecoveredGroup {
        self.shutdown().await;
        // The state machine and a snapshot in progress hold the other references, and outlive Raft's core.
        while Arc::strong_count(&self.builds) > 1 {
            stoa_env::sleep(IDLE_POLL).await;
        }
        // The count is a relaxed load. This makes the last actions of the other holders visible.
        fence(Ordering::Acquire);
        // A failed log stops the node.
        if let Err(error) = self.log.sync().await {
            tracing::warn!(partition = self.partition().0, %error, "cannot sync the log of a stopped replica");
        }
        self.log.recovered()
    }

    /// For a metadata replica: the state after all entries of its log, committed or not. Returns `committed`, a state
    /// known from elsewhere, if the log does not lead through it.
    pub async fn replay_metadata(&self, committed: &ClusterMetadata) -> ClusterMetadata {
        let applied = self.with_machine(|adapter| {
            let machine: &dyn std::any::Any = adapter.machine();
            (machine.downcast_ref().map(MetadataMachine::state).map(MetadataMachine::of), adapter.next_index())
        });
        let Ok((Some(machine), next)) = applied.await else { return committed.clone() };
        replay(machine, self.commands_from(LogIndex(next)), committed)
    }

    /// The commands in its log from this index on, committed or not.
    pub fn commands_from(&self, first: LogIndex) -> impl Iterator<Item = Bytes> {
        (first.0..).map_while(|index| self.log.entry(index)).filter_map(|entry| match entry.payload {
            EntryPayload::Normal(command) => Some(command.bytes),
            _ => None,
        })
    }
}

fn replay(
    mut machine: MetadataMachine,
    commands: impl Iterator<Item = Bytes>,
    committed: &ClusterMetadata,
) -> ClusterMetadata {
    let version = committed.map.version;
    let mut newest = (machine.state().map.version >= version).then(|| machine.state().versioned());
    for command in commands {
        let is_unreadable = machine.apply(LogIndex(0), &command).is_err_and(|error| !error.is_deterministic());
        // An uncommitted recovery is replaced by the one that is being planned.
        if is_unreadable || machine.state().map.version.epoch() > version.epoch() {
            break;
        }
        if newest.is_some() || machine.state().versioned() == *committed {
            newest = Some(machine.state().versioned());
        }
    }
    newest.unwrap_or_else(|| committed.clone())
}

#[cfg(test)]
mod tests {
    use stoa_protocol::map::NodeInfo;
    use stoa_protocol::{ClusterId, NodeId, Wire};

    use super::*;
    use crate::machine::metadata::MetadataCommand;
    use crate::machine::metadata::command::Join;

    fn after_joins(nodes: &[u16], committed: &ClusterMetadata) -> ClusterMetadata {
        let join = |&id: &u16| {
            let addr = ([127, 0, 0, 1], id).into();
            let node = NodeInfo { id: NodeId(id.into()), zone: "a".into(), addr, incarnation: id.into() };
            MetadataCommand::Join(Join { node, version_min: 1, version_max: 1 }).to_bytes().into()
        };
        replay(MetadataMachine::of(&ClusterMetadata::new(ClusterId(1))), nodes.iter().map(join), committed)
    }

    #[test]
    fn uncommitted_metadata_is_kept_unless_it_contradicts_committed_metadata() {
        let committed = after_joins(&[1, 2], &ClusterMetadata::new(ClusterId(1)));
        assert_eq!(committed.map.nodes.len(), 2);
        assert_eq!(after_joins(&[1, 2, 3], &committed).map.nodes.len(), 3);
        assert_eq!(after_joins(&[1], &committed), committed);
        assert_eq!(after_joins(&[1, 4, 5], &committed), committed);
    }
}
