//! The federation agent, which each cluster runs on its metadata leader, and the procedure of joining.
//!
//! The agent is a client of its own cluster and of the others. It keeps no state on disk, so it can stop at any time.
//!
//! - `sync.rs`: a member copies its share of the home cluster's catalog.
//! - `mirror/`: rows are copied from other clusters.
//! - `promotion.rs`: a mirror becomes the primary.
//! - `join.rs`: a cluster becomes a member.
//! - `merge.rs`: the revocations and erasures that a join exchanges.
//! - `erasures.rs`: a member applies the erasures that it has missed.
//! - `failover.rs`: a member and its home learn of forced promotions.

mod compare;
mod erasures;
mod failover;
mod join;
mod merge;
mod mirror;
mod promotion;
mod records;
mod schema_conflicts;
mod sync;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
pub use stoa_catalog::federation::extends;
use stoa_cluster::ClusterMetadata;
pub use stoa_cluster::federation::AgentReport;
use stoa_env::{Clock, Entropy, RealTransport, Transport};
use tokio::sync::watch;

pub use self::compare::{Comparison, compare};
pub use self::join::{Join, JoiningCluster, Loss, Losses, rollback_keeps_definitions, supports_failover};
pub use self::merge::Merge;
pub use self::mirror::{MirrorBarriers, is_last_copy};
pub use self::records::{hand_over_histories, is_flushed};

type Client<T = RealTransport> = stoa_client::Client<T>;

/// The pause after a failure, and between two checks of something that sends no notification.
const PAUSE: Duration = Duration::from_millis(200);

/// The agent of one cluster.
#[derive(Clone)]
pub struct Agent<T: Transport> {
    /// A client with the node's certificate, for metadata.
    pub control: Client<T>,
    /// Another one for rows, so that a revocation never waits behind them.
    pub data: Client<T>,
    /// The node's copy of the metadata.
    pub states: watch::Receiver<Arc<ClusterMetadata>>,
    /// Where the node reads the agent's status.
    pub report: Arc<Mutex<AgentReport>>,
    /// Where the node asks for the confirmation that a mirror is current.
    pub barriers: MirrorBarriers,
    /// The node's clock.
    pub clock: Arc<dyn Clock>,
    /// For writer sessions.
    pub entropy: Arc<dyn Entropy>,
}

impl<T: Transport> Agent<T> {
    /// Runs until it is dropped. Start it again if the cluster joins another federation.
    pub async fn run(self) {
        let is_home = self.state().catalog.federation().is_some_and(|federation| federation.is_home());
        let replacements = watch::Sender::new(is_home.then(Default::default));
        let catalog = async {
            if is_home {
                tokio::join!(self.publish_contact(), self.expire_promotions());
            } else {
                let missed = watch::Sender::new(erasures::Missed::Unknown);
                let erasures =
                    self.apply_missed_erasures(self.last_synced_us().await, |now| _ = missed.send_replace(now));
                tokio::join!(erasures, self.synchronize(&replacements, &missed));
            }
        };
        tokio::join!(catalog, self.run_mirrors(replacements.subscribe()), self.finish_promotions());
    }

    fn state(&self) -> Arc<ClusterMetadata> {
        self.states.borrow().clone()
    }

    fn report(&self) -> MutexGuard<'_, AgentReport> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` with a client of another cluster. After a failure, the next one starts from the cluster's seeds.
    async fn with_cluster<V, F>(
        &self,
        via: &Client<T>,
        name: &str,
        work: impl FnOnce(Client<T>) -> F,
    ) -> anyhow::Result<V>
    where
        F: Future<Output = anyhow::Result<V>>,
    {
        let cluster = self.state().catalog.federation().and_then(|federation| federation.cluster(name)).cloned();
        let cluster = cluster.with_context(|| format!("cluster {name} has not joined the federation"))?;
        let client = via.for_cluster(&cluster).await.with_context(|| format!("cannot reach cluster {name}"))?;
        work(client).await.inspect_err(|_| via.forget_cluster(cluster.id))
    }

    fn now_us(&self) -> i64 {
        self.clock.wall().0
    }
}
