//! One observation of Kubernetes and of the Stoa cluster. Times are seconds since 1970.

use stoa_protocol::NodeId;
use stoa_protocol::health::{ClusterHealth, NodeHealth};

use crate::settings::{Pool, Settings};
use crate::state::{Data, State};
use crate::units::{Bytes, Seconds};

const ZONES: u64 = 3;
/// Each pool has a range of this many node IDs.
const POOL_IDS: u64 = 1_000;

#[derive(Debug, Clone)]
pub struct World {
    pub now: i64,
    pub settings: Settings,
    /// Its cluster ID is empty before the first installation.
    pub state: State,
    /// Sorted by zone, then pool.
    pub sets: Vec<Set>,
    /// Or why the cluster cannot be reached.
    pub cluster: Result<Cluster, String>,
}

#[derive(Debug, Clone)]
pub struct Cluster {
    pub id: String,
    pub formed: bool,
    pub version: u32,
    pub health: ClusterHealth,
}

/// A Kubernetes object as it was observed. Writes use its resource version as a precondition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Object {
    pub kind: &'static str,
    pub name: String,
    pub uid: Option<String>,
    pub version: Option<String>,
}

/// A ConfigMap or Secret. One that does not exist has no data and no version.
#[derive(Clone, Default)]
pub struct Stored {
    pub object: Object,
    pub data: Data,
}

/// A StatefulSet: the nodes of one pool in one zone.
#[derive(Debug, Clone)]
pub struct Set {
    pub object: Object,
    pub pool: String,
    pub zone: String,
    pub limits: Pool,
    pub first_node: u64,
    pub replicas: u32,
    /// When its spec or status last changed.
    pub changed_at: i64,
    /// The revision of its pod template, once Kubernetes has computed it.
    pub revision: Option<String>,
    /// The highest cluster version that the template's image supports.
    pub cluster_version: u32,
    /// The number of ordinals that have a certificate.
    pub certified: u32,
    /// Sorted by ordinal.
    pub pods: Vec<Pod>,
    pub claims: Vec<Claim>,
}

#[derive(Debug, Clone, Default)]
pub struct Pod {
    pub object: Object,
    pub ordinal: u32,
    pub revision: String,
    pub image: String,
    pub created_at: i64,
    pub deleted_at: Option<i64>,
    /// Whether the node's container is running and has passed its startup probe.
    pub started: bool,
    /// The name of its machine, once it is scheduled.
    pub machine: Option<String>,
    /// From its machine's label, or else from its node selector.
    pub availability_zone: Option<String>,
    /// Whether Karpenter is removing its machine.
    pub must_move: bool,
    /// Whether its replacement could be scheduled on a machine that is being removed.
    pub tolerates_removal: bool,
    /// Whether its container has exited or cannot be created, which is usually due to the template.
    pub failing: bool,
    /// False while it is terminating.
    pub ready: bool,
    /// When `ready` last changed.
    pub since: i64,
    /// Why it is not ready, according to Kubernetes.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Claim {
    pub object: Object,
    pub ordinal: u32,
    pub volume: Option<String>,
    pub requested: Bytes,
    /// Absent unless it is bound.
    pub capacity: Option<Bytes>,
    pub changed_at: i64,
    pub deleted: bool,
    /// Evidence that its volume is gone.
    pub lost: Option<String>,
}

impl World {
    pub fn elapsed(&self, since: i64, period: Seconds) -> bool {
        (self.now - since).max(0) >= period.0
    }

    /// The number of pods that a set should have.
    pub fn size(&self, set: &Set) -> u32 {
        self.state.sizes.get(&set.object.name).copied().unwrap_or(1)
    }

    /// The cluster's health, if the metadata leader took part. Without it, the membership may be stale.
    pub fn health(&self) -> Option<&ClusterHealth> {
        self.cluster.as_ref().ok().map(|cluster| &cluster.health).filter(|health| health.planner.is_some())
    }

    pub fn node(&self, set: &Set, ordinal: u32) -> Option<&NodeHealth> {
        self.cluster.as_ref().ok()?.health.node(set.node_id(ordinal))
    }

    /// Why this node cannot stop, if so. This is `stoa node can-stop`.
    pub fn stop_blocker(&self, set: &Set, ordinal: u32) -> Option<String> {
        match (&self.cluster, self.health()) {
            (Err(why), _) => Some(format!("the cluster is unreachable: {why}")),
            (_, None) => Some("the metadata group has no leader".into()),
            _ => self.node(set, ordinal)?.stop_blockers.first().cloned(),
        }
    }

    /// Whether a pod that is not ready does not matter: a new node that is waiting for a machine, or an old pod whose
    /// replicas have been rebuilt elsewhere.
    pub fn is_idle(&self, set: &Set, pod: &Pod) -> bool {
        let is_empty = match self.node(set, pod.ordinal) {
            None => pod.machine.is_none() && pod.ordinal > 0,
            Some(node) => !node.is_in_service() && !set.is_current(pod),
        };
        !pod.ready && is_empty && self.health().is_some()
    }

    /// In the order of a rolling upgrade.
    pub fn pods(&self) -> impl Iterator<Item = (&Set, &Pod)> + Clone {
        self.sets.iter().flat_map(|set| set.pods.iter().rev().map(move |pod| (set, pod)))
    }

    pub fn pool<'a>(&'a self, set: &'a Set) -> impl Iterator<Item = &'a Set> + Clone {
        self.sets.iter().filter(|other| other.pool == set.pool)
    }

    /// Whether every pod exists, is ready and has the current template.
    pub fn is_rolled_out(&self) -> bool {
        self.sets.iter().all(|set| set.pods.len() == self.size(set) as usize)
            && self.pods().all(|(set, pod)| pod.ready && set.is_current(pod))
    }
}

impl Set {
    pub fn node_id(&self, ordinal: u32) -> NodeId {
        NodeId(self.first_node + ZONES * u64::from(ordinal))
    }

    pub fn ordinal_of(&self, node: NodeId) -> Option<u32> {
        let offset = node.0.checked_sub(self.first_node)?;
        (offset % ZONES == 0 && node.0 / POOL_IDS == self.first_node / POOL_IDS).then_some((offset / ZONES) as u32)
    }

    pub fn sort_key(&self) -> (u64, u64) {
        (self.first_node % POOL_IDS, self.first_node)
    }

    pub fn pod(&self, ordinal: u32) -> Option<&Pod> {
        self.pods.iter().find(|pod| pod.ordinal == ordinal)
    }

    pub fn is_current(&self, pod: &Pod) -> bool {
        self.revision.as_ref() == Some(&pod.revision)
    }
}
