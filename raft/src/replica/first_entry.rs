//! Writes the first log entry for a replica that has voted without having one.
//!
//! Entry 0 holds a group's initial voters. It is identical on every replica and needs no leader, but openraft writes it
//! only if the replica has never voted. If the replica that initialized the group is lost between its election and its
//! first append, the others know no voters and can never campaign. Writing the entry later is equally safe: every
//! candidate had it too, so it would not have changed any vote.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{EntryPayload, Membership};
use stoa_protocol::{NodeId, ReplicaId};

use crate::log::types::{Entry, Member, log_id};
use crate::replica::Replica;
use crate::wal::RecoveredGroup;

impl Replica {
    /// Whether a leader is sending it a snapshot, which will name the voters.
    pub fn is_receiving_snapshot(&self) -> bool {
        self.snapshot_receiver.is_in_progress()
    }

    /// Stops the replica and, if its log is still empty, appends the entry that [`initialize`](Self::initialize) would
    /// write. Returns the log for its next start in this process. That log is durable unless the WAL has failed.
    pub async fn stop_and_initialize(&self, members: &[(ReplicaId, NodeId)]) -> RecoveredGroup {
        self.shutdown().await;
        if let Err(error) = self.log.append_if_empty(first_entry(members)).await {
            tracing::warn!(partition = self.partition().0, %error, "failed to write the first entry of a Raft group");
        }
        self.log.recovered()
    }
}

fn first_entry(members: &[(ReplicaId, NodeId)]) -> Entry {
    Entry { log_id: log_id(0, 0), payload: EntryPayload::Membership(membership_of(members.iter().copied())) }
}

pub(crate) fn membership_of(voters: impl Iterator<Item = (ReplicaId, NodeId)>) -> Membership<u64, Member> {
    let nodes: BTreeMap<u64, Member> = voters.map(|(id, node)| (id.0, Member { node: node.0 })).collect();
    let voters: BTreeSet<u64> = nodes.keys().copied().collect();
    Membership::new(vec![voters], nodes).expect("each voter has its node")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::sync::Semaphore;

    use super::*;
    use crate::log::types::{Vote, encode_entry, encode_vote};
    use crate::testing;

    const MEMBERS: [(ReplicaId, NodeId); 3] =
        [(ReplicaId(1), NodeId(7)), (ReplicaId(2), NodeId(5)), (ReplicaId(3), NodeId(6))];

    #[tokio::test]
    async fn it_is_the_entry_that_raft_writes_and_none_is_added_to_a_log_that_has_one() {
        let (_dir, replica) = testing::start().await;
        replica.initialize(&MEMBERS).await.unwrap();
        let recovered = replica.stop_and_initialize(&MEMBERS[..1]).await;
        assert_eq!(recovered.entries.into_iter().collect::<Vec<_>>(), [(0, encode_entry(&first_entry(&MEMBERS)))]);
    }

    #[tokio::test]
    async fn a_replica_that_has_voted_keeps_its_vote_and_knows_the_voters_at_its_next_start() {
        let (vote, permits) = (Some(encode_vote(&Vote::new(4, 2))), Arc::new(Semaphore::new(0)));
        let voted = RecoveredGroup { vote: vote.clone(), ..Default::default() };
        let (_dir, replica) = testing::start_with(voted, permits.clone()).await;
        replica.initialize(&MEMBERS).await.unwrap();
        assert_eq!(replica.voters(), [], "Raft does not form it");
        let recovered = replica.stop_and_initialize(&MEMBERS).await;
        assert_eq!(recovered.vote, vote);
        let (_dir, replica) = testing::start_with(recovered, permits).await;
        let started = async {
            while replica.raft_status().term == 0 {
                tokio::task::yield_now().await;
            }
        };
        stoa_env::timeout(Duration::from_secs(60), started).await.unwrap();
        assert_eq!(replica.voters(), MEMBERS);
    }
}
