//! The machines that the pods run on: their availability zones, and whether Karpenter is removing them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use k8s_openapi::api::core::v1::{Node, Toleration};
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use super::Kubernetes;
use crate::world::Set;

pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// A cordon does not count: it may be temporary, and `kubectl drain` evicts pods itself.
const REMOVAL_TAINT: &str = "karpenter.sh/disrupted";
/// Machines read in one pass, one request each. Listing all machines of a large cluster would cost far more.
const READS_MAX: usize = 6;

/// A cache by name. It only decides which pods should move, never whether one can stop.
#[derive(Default)]
pub struct Machines(BTreeMap<String, Machine>);

struct Machine {
    availability_zone: Option<String>,
    is_leaving: bool,
    read_at: Instant,
}

impl Machines {
    /// Reads the machines that have waited longest, and adds what is known to the pods.
    pub async fn observe(&mut self, kubernetes: &Kubernetes, sets: &mut [Set]) -> kube::Result<()> {
        let used: BTreeSet<String> =
            sets.iter().flat_map(|set| &set.pods).filter_map(|pod| pod.machine.clone()).collect();
        self.0.retain(|name, _| used.contains(name));
        let mut due = Vec::from_iter(used);
        due.sort_by_key(|name| self.0.get(name).map(|machine| machine.read_at));
        for name in due.into_iter().take(READS_MAX) {
            let node = kubernetes.machine(&name).await?.unwrap_or_default();
            let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
            let is_leaving = taints.any(|taint| taint.key == REMOVAL_TAINT);
            let availability_zone = node.labels().get(ZONE_LABEL).cloned();
            self.0.insert(name, Machine { availability_zone, is_leaving, read_at: Instant::now() });
        }
        for pod in sets.iter_mut().flat_map(|set| &mut set.pods) {
            if let Some(machine) = pod.machine.as_ref().and_then(|name| self.0.get(name)) {
                pod.availability_zone.clone_from(&machine.availability_zone);
                pod.must_move = machine.is_leaving;
            }
        }
        Ok(())
    }
}

impl Kubernetes {
    pub(super) async fn machine(&self, name: &str) -> kube::Result<Option<Node>> {
        // The role allows `list`, but not `get`.
        let params = ListParams::default().fields(&format!("metadata.name={name}"));
        Ok(Api::<Node>::all(self.client.clone()).list(&params).await?.items.pop())
    }
}

pub fn tolerates_removal(toleration: &Toleration) -> bool {
    matches!(toleration.key.as_deref(), None | Some("" | REMOVAL_TAINT))
        && matches!(toleration.effect.as_deref(), None | Some("" | "NoSchedule"))
}
