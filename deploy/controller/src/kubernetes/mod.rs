//! Access to the Kubernetes API. Every read is consistent, and only [`machines`] are cached.

pub mod events;
pub mod lease;
mod lost_volumes;
pub mod machines;
mod stored;
mod workloads;

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::settings::Settings;
use crate::world::Object;

const MANAGER: &str = "stoa-controller";
const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
/// Objects per list request. It bounds the controller's memory.
const PAGE: u32 = 50;

pub trait Kind:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()> + k8s_openapi::Resource + Clone + Debug + DeserializeOwned
{
}

impl<K> Kind for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + k8s_openapi::Resource
        + Clone
        + Debug
        + DeserializeOwned
{
}

pub struct Kubernetes {
    client: kube::Client,
    namespace: String,
}

impl Kubernetes {
    pub async fn connect(namespace: String) -> anyhow::Result<Self> {
        let mut config = kube::Config::infer().await?;
        // A refused eviction must not be retried without asking Stoa again.
        config.default_retry = false;
        Ok(Self { client: config.try_into()?, namespace })
    }

    fn api<K: Kind>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Visits the objects of one kind that belong to the release's nodes. Argo CD may overwrite the instance label of
    /// a StatefulSet, so those of all releases are visited.
    async fn each<K: Kind>(
        &self,
        settings: &Settings,
        mut visit: impl FnMut(K) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut labels = "app.kubernetes.io/name=stoa,app.kubernetes.io/component=node".to_owned();
        if K::KIND != "StatefulSet" {
            labels += &format!(",{INSTANCE_LABEL}={}", settings.instance);
        }
        let mut params = ListParams::default().labels(&labels).limit(PAGE);
        loop {
            let page = self.api().list(&params).await?;
            page.items.into_iter().try_for_each(&mut visit)?;
            let Some(token) = page.metadata.continue_.filter(|token| !token.is_empty()) else { return Ok(()) };
            params = params.continue_token(&token);
        }
    }

    /// Returns an object, which is created empty if it is missing. Unlike a create request, server-side apply can be
    /// restricted to particular names by RBAC.
    async fn ensure<K: Kind>(&self, settings: &Settings, name: &str) -> kube::Result<K> {
        let labels = json!({
            "app.kubernetes.io/name": "stoa",
            "app.kubernetes.io/instance": settings.instance,
            "app.kubernetes.io/managed-by": MANAGER,
        });
        // Argo CD may take objects with these labels for its own.
        let annotations = json!({
            "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
        });
        let metadata = json!({"name": name, "labels": labels, "annotations": annotations});
        let empty = json!({"apiVersion": K::API_VERSION, "kind": K::KIND, "metadata": metadata});
        self.api().patch(name, &PatchParams::apply(MANAGER), &Patch::Apply(empty)).await
    }
}

fn object<K: Kind>(of: &K) -> Object {
    Object { kind: K::KIND, name: of.name_any(), uid: of.uid(), version: of.resource_version() }
}

/// Whether a write failed only because its object had changed or was gone.
pub fn is_conflict(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if matches!(status.code, 404 | 409))
}

/// An error on one line, without the dump of the API response.
pub fn describe(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) => status.message.clone(),
        _ => format!("{error:#}"),
    }
}
