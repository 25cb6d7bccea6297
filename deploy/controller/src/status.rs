//! The ConfigMap `NAME-status`, for `kubectl wait` and for health checks in Argo CD.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ConfigMap;

use crate::kubernetes::Kubernetes;
use crate::plan::{Decision, Effect};
use crate::state::Data;
use crate::world::World;

pub async fn publish(kubernetes: &Kubernetes, world: &World, decisions: &[Decision]) -> anyhow::Result<()> {
    let warning = decisions.iter().find(|decision| decision.effect == Effect::Warn);
    let (phase, message) = match (warning, decisions.first()) {
        _ if world.settings.paused => ("Paused", "controller.paused is set"),
        (Some(warning), _) => ("Degraded", warning.message.as_str()),
        (None, Some(decision)) => ("Progressing", decision.message.as_str()),
        _ if world.state.upgraded_at.is_some() => ("Ready", "All nodes are healthy. The upgrade is not finalized yet"),
        _ => ("Ready", "All nodes are healthy and up to date"),
    };
    let images: BTreeSet<&str> = world.pods().map(|(_, pod)| pod.image.as_str()).collect();
    let data = Data::from([
        ("phase".into(), phase.into()),
        ("message".into(), message.into()),
        ("cluster-version".into(), world.cluster.as_ref().map(|of| of.version.to_string()).unwrap_or_default()),
        ("images".into(), Vec::from_iter(images).join(",")),
        ("nodes".into(), world.pods().count().to_string()),
    ]);
    let old = kubernetes.read::<ConfigMap>(&world.settings.object("status")).await?;
    if old.data == data { Ok(()) } else { kubernetes.write::<ConfigMap>(&world.settings, &old.object, data).await }
}
