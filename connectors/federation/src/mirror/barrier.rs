//! Confirms, when the node asks, that a mirror has every write that its source has acknowledged. Reads with a staleness
//! bound and linearizable reads depend on it.
//!
//! A mirror offers a barrier only while it follows its source. Otherwise the node marks or refuses those reads at once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use stoa_cluster::federation::MirrorBarrier;
use stoa_env::{BootTime, Transport};
use stoa_protocol::FeatureGroupId;
use tokio::sync::watch;

use super::stream::{ROUND_LIMIT, Stream};

/// How long the source has to return its commit indexes. No changes are applied meanwhile.
const SOURCE_LIMIT: Duration = Duration::from_secs(2);
/// How long a mirror offers no barrier after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Where the node finds the barriers that the mirrors offer.
pub type MirrorBarriers = Arc<Mutex<BTreeMap<FeatureGroupId, Weak<watch::Sender<MirrorBarrier>>>>>;

#[derive(Default)]
pub(super) struct Barrier {
    offered: Option<(Arc<watch::Sender<MirrorBarrier>>, watch::Receiver<MirrorBarrier>)>,
    retry_at: BootTime,
}

impl Barrier {
    /// Returns when the node has made a new request.
    pub async fn requested(&mut self) {
        match &mut self.offered {
            Some((_, requests)) => _ = requests.changed().await,
            None => std::future::pending().await,
        }
    }

    pub fn withdraw(&mut self) {
        self.offered = None;
    }

    fn offer(&mut self, id: FeatureGroupId, barriers: &MirrorBarriers) -> Arc<watch::Sender<MirrorBarrier>> {
        let (barrier, _) = self.offered.get_or_insert_with(|| {
            let (barrier, requests) = watch::channel(MirrorBarrier::default());
            let (barrier, mut barriers) = (Arc::new(barrier), barriers.lock().unwrap_or_else(PoisonError::into_inner));
            barriers.retain(|_, barrier| barrier.strong_count() > 0);
            barriers.insert(id, Arc::downgrade(&barrier));
            (barrier, requests)
        });
        barrier.clone()
    }
}

impl<T: Transport> Stream<'_, T> {
    /// Serves the node's request, if there is one. The update of the barrier wakes [`Barrier::requested`], so a request
    /// that arrives meanwhile is served in the next round.
    pub async fn serve_barrier(&mut self) -> anyhow::Result<()> {
        let began = self.agent.clock.boot();
        if !self.is_following() || began < self.barrier.retry_at {
            self.barrier.withdraw();
            return Ok(());
        }
        let barrier = self.barrier.offer(self.job.id, &self.agent.barriers);
        if !barrier.borrow().is_requested() {
            return Ok(());
        }
        match Box::pin(self.catch_up_with_source()).await? {
            true => barrier.send_modify(|barrier| barrier.confirmed_ns = Some(began.0)),
            false => self.barrier = Barrier { offered: None, retry_at: self.agent.clock.boot().plus(RETRY_PAUSE) },
        }
        Ok(())
    }

    /// Whether the rows are complete up to the stream position, and that position can advance in every partition.
    fn is_following(&self) -> bool {
        self.checkpoint.scan_from.is_none() && self.changes.stalled().is_empty()
    }

    /// Returns whether all that the source had committed at the time of the call has been written.
    async fn catch_up_with_source(&mut self) -> anyhow::Result<bool> {
        // Opening a scan also looks up the name, which shows whether the source has switched to another generation.
        let Ok(Ok(scan)) = stoa_env::timeout(SOURCE_LIMIT, self.source.scan_stored(&self.job.name)).await else {
            return Ok(false);
        };
        let (end, promotion) = (scan.position().clone(), self.promotion());
        if end.group != self.checkpoint.position.group {
            return Ok(false);
        }
        if !self.checkpoint.position.has_reached(&end) {
            self.changes.catch_up_to(end.clone());
        }
        while self.is_following() && self.promotion() == promotion {
            let position = &self.checkpoint.position;
            if position.incarnation != end.incarnation {
                break;
            }
            if position.has_reached(&end) {
                return Ok(true);
            }
            self.apply_changes(ROUND_LIMIT).await?;
        }
        Ok(false)
    }
}
