//! Pure functions from an observation to decisions. The caller carries out one action and observes again. It skips
//! actions that have just failed, so each must be safe whether or not the others happen.

pub mod certificates;
mod diagnosis;
mod lifecycle;
mod rollout;
mod scaling;
mod target;
#[cfg(test)]
pub mod tests;
mod volumes;

use stoa_protocol::NodeId;

use crate::state::{State, Trust};
use crate::units::Bytes;
use crate::world::{Object, World};

/// Each decision becomes a Kubernetes event.
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// The controller's ConfigMap if absent.
    pub object: Option<Object>,
    pub reason: &'static str,
    pub message: String,
    pub effect: Effect,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    Act(Action),
    Wait,
    /// A wait that may need an operator.
    Warn,
}

/// Actions apply to the decision's object.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Saves the state with a random cluster ID.
    CreateCluster(State),
    Save(State),
    Drain(NodeId),
    /// Saves the state once the cluster has committed the request, as does `Remove`.
    Undrain(NodeId, State),
    Remove(NodeId, State),
    SetReplicas(u32),
    EvictPod,
    /// Bypasses the disruption budget, for pods that serve nothing.
    DeletePod,
    ResizeClaim(Bytes),
    DeleteClaim,
    CreateAuthority,
    SaveTrust(Trust),
    /// Updates a Secret's CA bundle and adds its missing certificates.
    CompleteSecret,
    RenewSecret,
}

impl Decision {
    pub fn act(reason: &'static str, message: impl Into<String>, action: Action) -> Self {
        Self { object: None, reason, message: message.into(), effect: Effect::Act(action) }
    }

    pub fn wait(reason: &'static str, message: impl Into<String>) -> Self {
        Self { object: None, reason, message: message.into(), effect: Effect::Wait }
    }

    pub fn warn(reason: &'static str, message: impl Into<String>) -> Self {
        Self { object: None, reason, message: message.into(), effect: Effect::Warn }
    }

    pub fn on(self, object: &Object) -> Self {
        Self { object: Some(object.clone()), ..self }
    }
}

/// Everything except certificates, most urgent first.
pub fn cluster(world: &World) -> Vec<Decision> {
    let Some(supported) = world.sets.iter().map(|set| set.cluster_version).min() else {
        let message = format!("The release {} has no StatefulSets", world.settings.instance);
        return vec![Decision::warn("StatefulSetsMissing", message)];
    };
    if world.state.cluster_id.is_empty() {
        return vec![lifecycle::create(world, supported)];
    }
    let mut decisions = Vec::from_iter(lifecycle::form(world));
    decisions.extend(diagnosis::blocked_udp(world));
    if !world.settings.paused {
        decisions.extend(lifecycle::pin_version(world, supported));
        decisions.extend(volumes::plan(world));
        decisions.extend(world.sets.iter().filter_map(|set| scaling::plan(world, set)));
        decisions.extend(rollout::plan(world));
    }
    decisions.extend(lifecycle::report(world));
    decisions.extend(lifecycle::check_id(world));
    decisions.extend(diagnosis::stalled_drain(world));
    decisions.extend(diagnosis::stranded_pod(world));
    decisions.extend(diagnosis::shared_failure_domain(world));
    decisions
}
