//! Records decisions as Kubernetes events and in the log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ObjectMeta, PostParams};

use super::{Kubernetes, MANAGER};
use crate::plan::{Decision, Effect};
use crate::world::Object;

/// A lasting condition is repeated, because Kubernetes deletes events after an hour.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// The same, if its message has changed. Messages contain measurements.
const UPDATE_AFTER: Duration = Duration::from_secs(30);
const MESSAGE_CHARS_MAX: usize = 1_000;
/// Events must not hold up actions.
const LIMIT: Duration = Duration::from_secs(4);

#[derive(Default)]
pub struct Events {
    recent: BTreeMap<(&'static str, String), (String, Instant)>,
}

impl Events {
    pub async fn record(&mut self, kubernetes: &Kubernetes, object: &Object, decision: &Decision) {
        let Decision { reason, message, effect, .. } = decision;
        let key = (*reason, object.name.clone());
        self.recent.retain(|_, (_, at)| at.elapsed() < REPEAT_AFTER);
        if self.recent.get(&key).is_some_and(|(last, at)| last == message || at.elapsed() < UPDATE_AFTER) {
            return;
        }
        match effect {
            Effect::Warn => tracing::warn!(reason, "{message}"),
            _ => tracing::info!(reason, "{message}"),
        }
        let now = Timestamp::now();
        let event = Event {
            metadata: ObjectMeta {
                name: Some(format!("{}.{:x}", object.name, now.as_nanosecond())),
                ..Default::default()
            },
            involved_object: ObjectReference {
                api_version: Some(if object.kind == "StatefulSet" { "apps/v1" } else { "v1" }.into()),
                kind: Some(object.kind.into()),
                namespace: Some(kubernetes.namespace.clone()),
                name: Some(object.name.clone()),
                uid: object.uid.clone(),
                ..ObjectReference::default()
            },
            type_: Some(if *effect == Effect::Warn { "Warning" } else { "Normal" }.into()),
            reason: Some((*reason).into()),
            message: Some(message.chars().take(MESSAGE_CHARS_MAX).collect()),
            source: Some(EventSource { component: Some(MANAGER.into()), host: None }),
            reporting_component: Some(MANAGER.into()),
            first_timestamp: Some(Time(now)),
            last_timestamp: Some(Time(now)),
            count: Some(1),
            ..Event::default()
        };
        match tokio::time::timeout(LIMIT, kubernetes.api().create(&PostParams::default(), &event)).await {
            Ok(Ok(_)) => _ = self.recent.insert(key, (message.clone(), Instant::now())),
            Ok(Err(error)) => tracing::warn!(%error, "cannot create an event"),
            Err(_) => tracing::warn!("creating an event timed out"),
        }
    }

    /// Records a successful action if that failed before. The next one like it is a new event.
    pub async fn finish(&mut self, kubernetes: &Kubernetes, object: &Object, decision: &Decision) {
        self.record(kubernetes, object, decision).await;
        self.recent.remove(&(decision.reason, object.name.clone()));
    }
}
