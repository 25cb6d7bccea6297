//! Admission control for proposals. It limits the memory of proposals whose callers wait for the commit, per group and
//! per node, and the number of quiescent groups that proposals wake at once. If a caller gives up, its entry counts
//! only toward the limits of the log.

use std::sync::Arc;
use std::time::Duration;

use stoa_env::{Background, Bounds, Gauge, GaugeGuard};
use stoa_protocol::{ErrorBody, ErrorCode, PartitionId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::log::group_log::COMMAND_BYTES_MAX;
use crate::network::throttle::Throttle;

/// The maximum number of uncommitted proposals per group. Further ones are rejected with `Overloaded`.
pub const PROPOSALS_MAX: usize = 1_024;

/// The maximum bytes of uncommitted proposals per group. It is an eighth of the node's limit, so that a group without a
/// quorum cannot starve the others.
pub const GROUP_BYTES_MAX: usize = NODE_BYTES_MAX / 8;

/// The maximum bytes of uncommitted proposals per node. This bounds the memory, apart from the logs, that a slow quorum
/// can tie up.
pub const NODE_BYTES_MAX: usize = 128 << 20;

/// The number of groups that proposals may wake at once, per runtime thread. A waking leader must acquire a lease and
/// use it before it expires. If hundreds tried at once, all would be too late and would retry.
const WAKING_MAX: usize = 32;

/// How long a rejected caller should wait before it retries: a few WAL syncs.
const RETRY_MS: u32 = 5;

const _: () = assert!(COMMAND_BYTES_MAX <= GROUP_BYTES_MAX, "the largest command must fit");
const _: () = assert!(NODE_BYTES_MAX <= u32::MAX as usize, "permits are counted in 32 bits");

/// The limits that all Raft groups of a node share. Clones refer to the same limits.
#[derive(Clone)]
pub struct NodeBudget {
    bytes: Arc<Semaphore>,
    waking: Arc<Semaphore>,
    pub(crate) throttle: Throttle,
    /// The budget for background work.
    pub background: Background,
}

impl Default for NodeBudget {
    fn default() -> Self {
        Self::new(Background::default())
    }
}

impl NodeBudget {
    /// Creates a budget that is sized for the worker threads of the current Tokio runtime.
    pub fn new(background: Background) -> Self {
        let threads = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self {
            bytes: Arc::new(Semaphore::new(NODE_BYTES_MAX)),
            waking: Arc::new(Semaphore::new(WAKING_MAX * threads)),
            throttle: Throttle::new(background.clone()),
            background,
        }
    }
}

/// The limits of one group, and its handle to those of the node.
pub(crate) struct GroupBudget {
    partition: PartitionId,
    node: NodeBudget,
    count: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    gauges: [Gauge; 3],
}

/// The budget that one proposal uses. Dropping it returns the budget.
// The fields are never read. Each gauge is decremented before its permit is released, so no gauge exceeds its bound.
pub(crate) struct ProposalPermit(#[allow(dead_code)] [(GaugeGuard, OwnedSemaphorePermit); 3]);

/// Counts a group as waking until it is dropped.
pub(crate) type WakePermit = OwnedSemaphorePermit;

impl GroupBudget {
    pub(crate) fn new(partition: PartitionId, node: NodeBudget, bounds: &Bounds) -> Self {
        let (count, bytes) = (Semaphore::new(PROPOSALS_MAX), Semaphore::new(GROUP_BYTES_MAX));
        let gauges = [
            bounds.gauge("proposals of a group", PROPOSALS_MAX as u64),
            bounds.gauge("bytes of proposals of a group", GROUP_BYTES_MAX as u64),
            bounds.node_gauge("bytes of proposals of the node", NODE_BYTES_MAX as u64),
        ];
        Self { partition, node, count: Arc::new(count), bytes: Arc::new(bytes), gauges }
    }

    /// Waits for up to `timeout` until this group may wake from quiescence.
    pub(crate) async fn wake(&self, timeout: Duration) -> Result<WakePermit, ErrorBody> {
        let permit = stoa_env::timeout(timeout, self.node.waking.clone().acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| {
            let message = format!(
                "partition {} is quiescent and many other partitions are waiting to wake; retry the request",
                self.partition
            );
            ErrorBody { retry_after_ms: RETRY_MS, ..ErrorBody::new(ErrorCode::Overloaded, message) }
        })
    }

    /// Admits a proposal of `bytes`, or returns an error that names the exhausted limit.
    pub(crate) fn admit(&self, bytes: usize) -> Result<ProposalPermit, ErrorBody> {
        let partition = self.partition;
        if bytes > COMMAND_BYTES_MAX {
            let message =
                format!("partition {partition}: a command of {bytes} bytes exceeds the limit of {COMMAND_BYTES_MAX}");
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let bounds = [
            (&self.count, 1, PROPOSALS_MAX, "proposals", Some(partition)),
            (&self.bytes, bytes, GROUP_BYTES_MAX, "bytes of proposals", Some(partition)),
            (&self.node.bytes, bytes, NODE_BYTES_MAX, "bytes of proposals", None),
        ];
        let admit = |at: usize| {
            let (semaphore, wanted, limit, what, whose) = bounds[at];
            let Ok(permit) = semaphore.clone().try_acquire_many_owned(wanted as u32) else {
                let whose = whose.map_or("this node".to_owned(), |partition| format!("partition {partition}"));
                let message =
                    format!("{whose} has reached its limit of {limit} {what} waiting to commit; back off and retry");
                return Err(ErrorBody { retry_after_ms: RETRY_MS, ..ErrorBody::new(ErrorCode::Overloaded, message) });
            };
            Ok((self.gauges[at].track(wanted as u64), permit))
        };
        Ok(ProposalPermit([admit(0)?, admit(1)?, admit(2)?]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_group_waits_for_its_turn_to_wake_and_is_refused_if_that_comes_too_late() {
        let (node, limit) = (NodeBudget::default(), Duration::from_secs(1));
        let group = |id| GroupBudget::new(PartitionId(id as u64), node.clone(), &Bounds::default());
        let mut waking = Vec::new();
        for id in 0..WAKING_MAX {
            waking.push(group(id).wake(limit).await.unwrap());
        }
        let last = group(WAKING_MAX);
        assert_eq!(last.wake(limit).await.unwrap_err().code, ErrorCode::Overloaded);
        let one_is_done = async {
            stoa_env::sleep(limit / 2).await;
            waking.pop();
        };
        tokio::join!(last.wake(limit), one_is_done).0.map(drop).unwrap();
    }

    #[test]
    fn proposals_are_bounded_by_number_and_bytes_of_the_group_and_bytes_of_the_node() {
        let (node, counted) = (NodeBudget::default(), Bounds::default());
        let groups: Vec<_> = (1..=9).map(|id| GroupBudget::new(PartitionId(id), node.clone(), &counted)).collect();
        let small: Vec<_> = (0..PROPOSALS_MAX).map(|_| groups[0].admit(1).unwrap()).collect();
        let refused = groups[0].admit(1).err().unwrap();
        assert_eq!((refused.code, refused.retry_after_ms), (ErrorCode::Overloaded, RETRY_MS));
        assert!(refused.message.contains("1024 proposals"), "{refused}");
        drop(small);

        let each = GROUP_BYTES_MAX / 8;
        let mut held: Vec<_> = groups[..8].iter().flat_map(|g| (0..8).map(|_| g.admit(each).unwrap())).collect();
        assert!(groups[0].admit(1).err().unwrap().message.contains("partition 1"), "the group's share is used up");
        assert!(
            groups[8].admit(1).err().unwrap().message.contains("this node"),
            "the node's is, and this group has none"
        );
        assert!(counted.table().iter().all(|bounded| bounded.high == bounded.bound), "{:?}", counted.table());
        held.pop();
        groups[8].admit(each).unwrap();
        assert_eq!(groups[8].admit(COMMAND_BYTES_MAX + 1).err().unwrap().code, ErrorCode::TooLarge);
    }
}
