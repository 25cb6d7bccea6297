//! Reads and changes the StatefulSets, their pods and their claims.

use std::collections::BTreeMap;
use std::str::FromStr;

use anyhow::Context;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{self as core, ContainerStatus, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams, Preconditions};
use serde_json::json;
use stoa_protocol::versions::SUPPORTED_VERSIONS;

use super::machines::{ZONE_LABEL, tolerates_removal};
use super::{INSTANCE_LABEL, Kind, Kubernetes, object};
use crate::settings::Settings;
use crate::state::Data;
use crate::units::Bytes;
use crate::world::{Claim, Object, Pod, Set};

const CONTAINER: &str = "stoa";

impl Kubernetes {
    pub async fn sets(&self, settings: &Settings) -> anyhow::Result<Vec<Set>> {
        let mut sets = Vec::new();
        self.each(settings, |found: StatefulSet| {
            sets.extend(set(&found, settings).with_context(|| format!("StatefulSet {}", found.name_any()))?);
            Ok(())
        })
        .await?;
        self.each(settings, |found: core::Pod| {
            if let Some((set, ordinal)) = owner(&mut sets, &found.name_any()) {
                set.pods.push(pod(found, ordinal));
            }
            Ok(())
        })
        .await?;
        self.each(settings, |found: PersistentVolumeClaim| {
            if let Some((set, ordinal)) = found.name_any().strip_prefix("data-").and_then(|pod| owner(&mut sets, pod)) {
                set.claims.push(claim(found, ordinal));
            }
            Ok(())
        })
        .await?;
        sets.sort_by_key(Set::sort_key);
        for set in &mut sets {
            set.pods.sort_by_key(|pod| pod.ordinal);
            self.find_lost_volumes(settings, set).await;
        }
        Ok(sets)
    }

    pub async fn set_replicas(&self, set: &Object, replicas: u32) -> kube::Result<()> {
        let patch = Patch::Merge(json!({"metadata": {"resourceVersion": set.version}, "spec": {"replicas": replicas}}));
        self.api::<StatefulSet>().patch_scale(&set.name, &PatchParams::default(), &patch).await.map(drop)
    }

    pub async fn resize(&self, claim: &Object, size: Bytes) -> kube::Result<()> {
        let spec = json!({"resources": {"requests": {"storage": size.to_string()}}});
        let patch = Patch::Merge(json!({"metadata": {"resourceVersion": claim.version}, "spec": spec}));
        self.api::<PersistentVolumeClaim>().patch(&claim.name, &PatchParams::default(), &patch).await.map(drop)
    }

    pub async fn evict(&self, pod: &Object) -> kube::Result<()> {
        // An eviction itself changes the pod's resource version.
        let same_pod = Preconditions { uid: pod.uid.clone(), resource_version: None };
        let params =
            EvictParams { delete_options: Some(DeleteParams::default().preconditions(same_pod)), ..Default::default() };
        self.api::<core::Pod>().evict(&pod.name, &params).await.map(drop)
    }

    /// The resource version of a crashing pod changes constantly, so only its identity is checked.
    pub async fn delete_pod(&self, pod: &Object) -> kube::Result<()> {
        self.delete::<core::Pod>(&Object { version: None, ..pod.clone() }).await
    }

    pub async fn delete<K: Kind>(&self, object: &Object) -> kube::Result<()> {
        let unchanged = Preconditions { uid: object.uid.clone(), resource_version: object.version.clone() };
        self.api::<K>().delete(&object.name, &DeleteParams::default().preconditions(unchanged)).await.map(drop)
    }
}

fn owner<'a>(sets: &'a mut [Set], pod: &str) -> Option<(&'a mut Set, u32)> {
    let (name, ordinal) = pod.rsplit_once('-')?;
    Some((sets.iter_mut().find(|set| set.object.name == name)?, ordinal.parse().ok()?))
}

fn field<T: FromStr>(from: &Data, name: &str) -> anyhow::Result<T> {
    let key = format!("stoa.internal/{name}");
    from.get(&key).and_then(|text| text.parse().ok()).with_context(|| format!("{key} is missing or invalid"))
}

fn seconds(time: Option<&Time>) -> Option<i64> {
    time.map(|time| time.0.as_second())
}

fn changed_at(of: &impl ResourceExt) -> i64 {
    of.managed_fields().iter().filter_map(|change| seconds(change.time.as_ref())).max().unwrap_or_default()
}

/// Absent if it belongs to another release, or while Helm is adding or deleting it.
fn set(set: &StatefulSet, settings: &Settings) -> anyhow::Result<Option<Set>> {
    let spec = set.spec.as_ref().context("it has no spec")?;
    if spec.selector.match_labels.as_ref().and_then(|labels| labels.get(INSTANCE_LABEL)) != Some(&settings.instance) {
        return Ok(None);
    }
    let pool = field::<String>(set.labels(), "pool")?;
    let Some(limits) = settings.pools.get(&pool).filter(|_| set.metadata.deletion_timestamp.is_none()) else {
        return Ok(None);
    };
    let template = spec.template.metadata.as_ref().and_then(|metadata| metadata.annotations.as_ref());
    let status = set.status.as_ref().filter(|status| status.observed_generation == set.metadata.generation);
    Ok(Some(Set {
        object: object(set),
        pool,
        zone: field(set.labels(), "zone")?,
        limits: limits.clone(),
        first_node: field(set.annotations(), "first-node")?,
        replicas: spec.replicas.unwrap_or(1).try_into()?,
        revision: status.and_then(|status| status.update_revision.clone()),
        // The image may be older than the chart. The controller runs from the same image as the nodes.
        cluster_version: SUPPORTED_VERSIONS.1.min(field(template.unwrap_or(&Data::new()), "cluster-version")?),
        changed_at: changed_at(set),
        certified: 0,
        pods: Vec::new(),
        claims: Vec::new(),
    }))
}

fn pod(mut pod: core::Pod, ordinal: u32) -> Pod {
    let status = pod.status.take().unwrap_or_default();
    let condition = |name: &str| status.conditions.iter().flatten().find(|condition| condition.type_ == name);
    let container = status.container_statuses.iter().flatten().find(|container| container.name == CONTAINER);
    let spec = pod.spec.iter().flat_map(|spec| &spec.containers).find(|container| container.name == CONTAINER);
    let created_at = seconds(pod.metadata.creation_timestamp.as_ref()).unwrap_or_default();
    let deleted_at = seconds(pod.metadata.deletion_timestamp.as_ref());
    let changed_at = condition("Ready").and_then(|ready| seconds(ready.last_transition_time.as_ref()));
    let unscheduled = condition("PodScheduled").filter(|of| of.status != "True").and_then(|of| of.message.clone());
    Pod {
        object: object(&pod),
        ordinal,
        revision: pod.labels().get("controller-revision-hash").cloned().unwrap_or_default(),
        image: spec.and_then(|container| container.image.clone()).unwrap_or_default(),
        created_at,
        deleted_at,
        started: container.is_some_and(|container| container.ready || container.started == Some(true)),
        machine: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        availability_zone: pod.spec.as_ref().and_then(|spec| spec.node_selector.as_ref()?.get(ZONE_LABEL).cloned()),
        must_move: false,
        tolerates_removal: pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten()).any(tolerates_removal),
        failing: container.and_then(|container| container.state.as_ref()).is_some_and(|state| {
            let waiting = state.waiting.as_ref().and_then(|waiting| waiting.reason.as_deref());
            state.terminated.is_some()
                || waiting.is_some_and(|why| !["ContainerCreating", "PodInitializing"].contains(&why))
        }),
        ready: deleted_at.is_none() && condition("Ready").is_some_and(|ready| ready.status == "True"),
        since: deleted_at.or(changed_at).unwrap_or(created_at),
        problem: deleted_at.map(|_| "it is terminating".into()).or(unscheduled).or(container.and_then(problem)),
    }
}

fn problem(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref().filter(|state| state.running.is_none())?;
    if let Some(exit) = state.terminated.as_ref().or_else(|| container.last_state.as_ref()?.terminated.as_ref()) {
        let why = exit.message.as_deref().and_then(|log| log.lines().last()).or(exit.reason.as_deref());
        return Some(format!("it exited with status {} ({})", exit.exit_code, why.unwrap_or("see its log")));
    }
    let waiting = state.waiting.as_ref()?;
    Some(waiting.reason.iter().chain(&waiting.message).cloned().collect::<Vec<_>>().join(": "))
}

fn claim(mut claim: PersistentVolumeClaim, ordinal: u32) -> Claim {
    let (spec, status) = (claim.spec.take().unwrap_or_default(), claim.status.take().unwrap_or_default());
    let size = |sizes: Option<BTreeMap<String, Quantity>>| Bytes::try_from(sizes?.remove("storage")?.0).ok();
    let phase = status.phase.unwrap_or_default();
    Claim {
        object: object(&claim),
        ordinal,
        volume: spec.volume_name,
        requested: size(spec.resources.and_then(|resources| resources.requests)).unwrap_or_default(),
        capacity: size(status.capacity).filter(|_| phase == "Bound"),
        changed_at: changed_at(&claim),
        deleted: claim.metadata.deletion_timestamp.is_some(),
        lost: (phase == "Lost").then(|| "its PersistentVolume was deleted".into()),
    }
}
