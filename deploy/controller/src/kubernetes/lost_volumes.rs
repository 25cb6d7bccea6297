//! Looks for evidence that a volume is gone. A pod that is merely unschedulable, as in a zone outage, is not evidence.

use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume};
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::ListParams;

use super::{Kubernetes, PAGE};
use crate::settings::Settings;
use crate::world::{Pod, Set};

/// Kubernetes retries a failed mount about every two minutes.
const RECENT_S: i64 = 180;

impl Kubernetes {
    pub(super) async fn find_lost_volumes(&self, settings: &Settings, set: &mut Set) {
        for claim in set.claims.iter_mut().filter(|claim| claim.lost.is_none()) {
            let pod = set.pods.iter().find(|pod| pod.ordinal == claim.ordinal && !pod.started);
            let Some((pod, volume)) = pod.zip(claim.volume.as_deref()) else { continue };
            let evidence = match self.failed_mount(settings, pod, volume).await {
                Ok(None) if settings.inspect_volumes => self.missing_machine(volume).await,
                other => other,
            };
            match evidence {
                Ok(evidence) => claim.lost = evidence,
                Err(error) => tracing::warn!(volume, %error, "cannot inspect a volume"),
            }
        }
    }

    async fn failed_mount(&self, settings: &Settings, pod: &Pod, volume: &str) -> kube::Result<Option<String>> {
        let fields = format!("type=Warning,involvedObject.uid={}", pod.object.uid.as_deref().unwrap_or_default());
        let events = self.api::<Event>().list(&ListParams::default().fields(&fields).limit(PAGE)).await?;
        let machine = match pod.machine.as_ref().filter(|_| settings.inspect_volumes && !events.items.is_empty()) {
            Some(name) => self.machine(name).await?,
            None => None,
        };
        let now = Timestamp::now().as_second();
        let evidence = events.into_iter().find(|event| says_gone(event, volume, machine.as_ref(), now));
        Ok(evidence.and_then(|event| event.message))
    }

    async fn missing_machine(&self, volume: &str) -> kube::Result<Option<String>> {
        let volume = Api::<PersistentVolume>::all(self.client.clone()).get_opt(volume).await?;
        let Some(label) = volume.and_then(machine_label) else { return Ok(None) };
        let params = ListParams::default().labels(&label).limit(1);
        let machines = Api::<Node>::all(self.client.clone()).list_metadata(&params).await?;
        let is_gone = machines.items.is_empty() && machines.metadata.continue_.is_none_or(|token| token.is_empty());
        Ok(is_gone.then(|| format!("its machine, {label}, no longer exists")))
    }
}

/// `machine` is that of the pod, if it exists and the controller may read it.
fn says_gone(event: &Event, volume: &str, machine: Option<&Node>, now: i64) -> bool {
    let is_mount = matches!(event.reason.as_deref(), Some("FailedMount" | "FailedAttachVolume"));
    let persists =
        event.count >= Some(2) && event.last_timestamp.as_ref().is_some_and(|at| now - at.0.as_second() <= RECENT_S);
    let Some((_, cause)) = event.message.as_deref().and_then(|text| text.split_once(&format!("\"{volume}\""))) else {
        return false;
    };
    // The status code NotFound is not enough: drivers also use it for a missing machine or device.
    let cause = cause.to_lowercase();
    let words: Vec<&str> = cause.rsplit([':', '=']).next().unwrap_or_default().split_whitespace().collect();
    let is_named = match words[..] {
        ["path", _, "does", "not", "exist"] => true,
        // The EBS driver also says this when the machine is missing.
        ["volume" | "disk", id, "not", "found"] => !id.contains("vol-") || machine.is_some_and(is_ready),
        _ => false,
    };
    is_mount && persists && (is_named || cause.contains("invalidvolume.notfound"))
}

fn is_ready(machine: &Node) -> bool {
    let mut conditions = machine.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The label of the only machine that can mount a local volume.
fn machine_label(volume: PersistentVolume) -> Option<String> {
    let [term] = &volume.spec?.node_affinity?.required?.node_selector_terms[..] else { return None };
    term.match_expressions.iter().flatten().find_map(|rule| {
        let is_machine = matches!(rule.key.rsplit('/').next()?, "hostname" | "node" | "nodename" | "nodeid");
        let [value] = rule.values.as_deref()? else { return None };
        (is_machine && rule.operator == "In").then(|| format!("{}={value}", rule.key))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_zonal_volume_belongs_to_no_machine() {
        let label = |key: &str| {
            let terms = json!([{"matchExpressions": [{"key": key, "operator": "In", "values": ["x"]}]}]);
            let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
            machine_label(serde_json::from_value(volume).unwrap())
        };
        assert_eq!(label("kubernetes.io/hostname").unwrap(), "kubernetes.io/hostname=x");
        assert_eq!(label("topology.ebs.csi.aws.com/zone"), None);
    }

    #[test]
    fn only_the_absence_of_this_volume_counts() {
        let reported = |volume: &str, cause: &str, count: u32, now| {
            let (message, at) = (format!("failed for volume \"{volume}\" : {cause}"), "1970-01-01T00:00:00Z");
            let event = json!({"reason": "FailedMount", "message": message, "count": count, "lastTimestamp": at});
            says_gone(&serde_json::from_value(event).unwrap(), "pv-1", None, now)
        };
        let gone = |volume, cause| reported(volume, cause, 2, 60);
        let missing = "rpc error: code = NotFound desc = Volume \"v-1\" not found";
        assert!(gone("pv-1", missing) && !reported("pv-1", missing, 1, 60) && !reported("pv-1", missing, 2, 600));
        assert!(!gone("pv-1", "rpc error: code = NotFound desc = node m-1 not found"));
        assert!(gone("pv-1", "could not attach to instance: InvalidVolume.NotFound"));
        assert!(gone("pv-1", "path \"/mnt/a\" does not exist"));
        assert!(!gone("pv-10", "path \"/mnt/a\" does not exist"));
        assert!(!gone("pv-1", "rpc error: code = NotFound desc = Instance \"i-1\" not found"));
        assert!(!gone("pv-1", "rpc error: code = NotFound desc = Volume \"vol-0a1b\" not found"));
        assert!(!gone("pv-1", "timed out"));
    }

    #[test]
    fn a_missing_ebs_volume_counts_only_while_the_machine_is_ready() {
        let message = "failed for volume \"pv-1\" : rpc error: code = NotFound desc = Volume \"vol-0a1b\" not found";
        let at = "1970-01-01T00:00:00Z";
        let event = json!({"reason": "FailedAttachVolume", "message": message, "count": 2, "lastTimestamp": at});
        let event = serde_json::from_value(event).unwrap();
        let is_gone = |status: &str| {
            let machine = json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
            says_gone(&event, "pv-1", Some(&serde_json::from_value(machine).unwrap()), 60)
        };
        assert_eq!(["True", "False", "Unknown"].map(is_gone), [true, false, false]);
    }
}
