//! Leader election. Two controllers run during an upgrade of the controller itself.

use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::PostParams;

use super::Kubernetes;
use crate::settings::Settings;

/// Longer than an action may take.
const DURATION: Duration = Duration::from_secs(20);

pub struct Election {
    /// The pod's name, so that a restarted container continues at once.
    identity: String,
    lease: Lease,
    /// When the lease was last seen to change. No clocks of different machines are compared.
    changed: Instant,
}

impl Election {
    pub fn new(identity: String) -> Self {
        Self { identity, lease: Lease::default(), changed: Instant::now() }
    }

    /// Takes or renews the lease, unless another controller holds it.
    pub async fn acquire(&mut self, kubernetes: &Kubernetes, settings: &Settings) -> kube::Result<bool> {
        let name = settings.object("controller");
        let lease: Lease = match kubernetes.api().get_opt(&name).await? {
            Some(lease) => lease,
            None => kubernetes.ensure(settings, &name).await?,
        };
        if lease.resource_version() != self.lease.resource_version() {
            (self.lease, self.changed) = (lease, Instant::now());
        }
        if self.holder().is_some_and(|holder| *holder != self.identity) && self.changed.elapsed() < DURATION {
            return Ok(false);
        }
        self.renew(kubernetes).await.map(|()| true)
    }

    /// Fails if another controller has held the lease since the last renewal.
    pub async fn renew(&mut self, kubernetes: &Kubernetes) -> kube::Result<()> {
        self.write(kubernetes, Some(self.identity.clone())).await
    }

    pub async fn release(&mut self, kubernetes: &Kubernetes) -> kube::Result<()> {
        if self.holder() == Some(&self.identity) { self.write(kubernetes, None).await } else { Ok(()) }
    }

    fn holder(&self) -> Option<&String> {
        self.lease.spec.as_ref()?.holder_identity.as_ref()
    }

    async fn write(&mut self, kubernetes: &Kubernetes, holder_identity: Option<String>) -> kube::Result<()> {
        let spec = LeaseSpec {
            holder_identity,
            lease_duration_seconds: Some(DURATION.as_secs() as i32),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..LeaseSpec::default()
        };
        let lease = Lease { metadata: self.lease.metadata.clone(), spec: Some(spec) };
        self.lease = kubernetes.api().replace(&lease.name_any(), &PostParams::default(), &lease).await?;
        Ok(())
    }
}
