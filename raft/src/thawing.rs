//! What a start leaves for later: entries that lie in the log's segments as recovery read them, and rows that lie in a snapshot. Both are
//! copied in small pieces with pauses between them, by one replica of the node after the other, so that reads and commands go on.

use std::sync::{Arc, Weak};
use std::time::Duration;

use stoa_env::Disk;
use tokio::sync::{Notify, Semaphore};

use crate::replica::Replica;

/// Rows that a machine takes in at once, and bytes of entries that are copied: about a millisecond, unless one entry is larger.
const THAWED_ROWS: usize = 500;
const COPIED_BYTES: u64 = 512 << 10;
/// What lies between two pieces: so that they take half of a core at the most.
const PAUSE: Duration = Duration::from_millis(1);
/// A new replica is on a node that is serving reads, so it splits each piece into this many steps and yields between them.
const NEW_REPLICA_STEPS: usize = 4;

/// Does both, the second whenever the machine has been restored.
pub(crate) async fn thaw<D: Disk>(
    replica: Weak<Replica<D>>,
    restored: Arc<Notify>,
    turns: Arc<Semaphore>,
    is_new: bool,
) {
    let steps = if is_new { NEW_REPLICA_STEPS } else { 1 };
    // In a turn of its own: the segments go when all replicas have had that, and so before the rows need the memory.
    if let Ok(_turn) = turns.acquire().await {
        while replica.upgrade().is_some_and(|replica| replica.log.copy_recovered(COPIED_BYTES)) {
            stoa_env::sleep(PAUSE).await;
        }
    }
    loop {
        restored.notified().await;
        let Ok(_turn) = turns.acquire().await else { return };
        for step in (1..=steps).cycle() {
            let Some(strong) = replica.upgrade().filter(|strong| strong.trouble().is_none()) else { return };
            match strong.between_commands(move |machine| machine.thaw(THAWED_ROWS / steps)).await {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => break,
                Ok(Err(error)) => {
                    strong.halted(error.to_string());
                    // As after damage that a command meets: it neither leads nor votes nor acknowledges with what it has.
                    let _ended = strong.context.run(strong.raft.shutdown()).await;
                    return;
                }
                Err(fatal) => return drop(strong.halted(fatal.to_string())),
            }
            drop(strong);
            if step == steps { stoa_env::sleep(PAUSE).await } else { tokio::task::yield_now().await }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft::EntryPayload;

    use super::*;
    use crate::types::{Command, Entry, Vote, encode_entry, encode_vote, log_id};
    use crate::wal::RecoveredGroup;

    #[tokio::test]
    async fn a_replica_lets_go_of_the_segment_in_its_turn_and_has_the_same_entries() {
        let entry = |index: u64| {
            let payload = EntryPayload::Normal(Command::new(vec![index as u8; 300 << 10].into()));
            Entry { log_id: log_id(1, index), payload }
        };
        let each = encode_entry(&entry(0)).len();
        let segment = Bytes::from((0..5).flat_map(|index| encode_entry(&entry(index))).collect::<Vec<u8>>());
        let entries = (0..).zip(segment.chunks(each).map(|bytes| segment.slice_ref(bytes))).collect();
        let recovered = RecoveredGroup { vote: Some(encode_vote(&Vote::new(1, 1))), entries, ..Default::default() };
        let turns = Arc::new(Semaphore::new(0));
        let (_dir, replica) = crate::lone::start_with(recovered, turns.clone()).await;
        tokio::task::yield_now().await;
        assert!(!segment.is_unique(), "a start copies nothing");
        turns.add_permits(1);
        drop(turns.acquire().await);
        assert!(segment.is_unique());
        assert!((0..5).all(|index| replica.log.entry(index) == Some(entry(index))));
    }
}
