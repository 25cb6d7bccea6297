//! The queues and permits that all writers of a client share. `write/coalesce.rs` and `write/buffered_writer.rs` use
//! them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::message::WriteAnswer;
use stoa_protocol::timeline::TimelineId;
use stoa_protocol::{FeatureGroupId, PartitionId, RowBatch};
use tokio::sync::{Semaphore, oneshot};

use crate::error::WriteError;

/// The most requests of buffered writers in flight to one partition.
pub(crate) const PARTITION_REQUESTS_MAX: usize = 8;

/// The queues of one caller identity. A queue exists only while a call uses it.
#[derive(Default)]
pub(crate) struct CoalescingQueues(Mutex<BTreeMap<BatchKey, Weak<Queue>>>);

/// The properties that batches must have in common to be combined.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchKey {
    /// The timeline, because after a rollback the same schema version can have other features.
    pub(crate) timeline: TimelineId,
    pub(crate) partition: PartitionId,
    pub(crate) group: FeatureGroupId,
    pub(crate) schema_version: u32,
    pub(crate) features: Vec<u16>,
    /// Deletes are kept apart from upserts, because a node that is out of memory still accepts deletes.
    pub(crate) only_deletes: bool,
    pub(crate) deadline: Duration,
    pub(crate) resend: bool,
}

pub(crate) struct Queue {
    pub(crate) permit: Arc<Semaphore>,
    pub(crate) waiting: Mutex<VecDeque<Waiting>>,
}

pub(crate) struct Waiting {
    pub(crate) batch: RowBatch,
    pub(crate) since: BootTime,
    /// Receives the outcome, or `None` if the combined batch was rejected and the caller must send its own alone.
    pub(crate) reply: oneshot::Sender<Option<Result<WriteAnswer, WriteError>>>,
}

impl CoalescingQueues {
    pub(crate) fn of(&self, key: BatchKey) -> Arc<Queue> {
        let mut queues = locked(&self.0);
        if let Some(queue) = queues.get(&key).and_then(Weak::upgrade) {
            return queue;
        }
        // Sweeping only at powers of two keeps a call that writes to thousands of partitions linear.
        if queues.len().is_power_of_two() {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }
        let queue = Arc::new(Queue { permit: Arc::new(Semaphore::new(1)), waiting: Mutex::default() });
        queues.insert(key, Arc::downgrade(&queue));
        queue
    }
}

/// Limits the requests of all buffered writers of a client to each partition. Without it, the requests of many writers
/// time out in the queue of a slow node, and their retries keep it overloaded.
#[derive(Default)]
pub(crate) struct Permits(Mutex<BTreeMap<PartitionId, Weak<Semaphore>>>);

impl Permits {
    pub(crate) fn of(&self, partition: PartitionId) -> Arc<Semaphore> {
        let mut all = locked(&self.0);
        all.get(&partition).and_then(Weak::upgrade).unwrap_or_else(|| {
            let permits = Arc::new(Semaphore::new(PARTITION_REQUESTS_MAX));
            all.retain(|_, used| used.strong_count() > 0);
            all.insert(partition, Arc::downgrade(&permits));
            permits
        })
    }
}

pub(crate) fn locked<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
