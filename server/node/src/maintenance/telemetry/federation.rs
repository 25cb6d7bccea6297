//! The metrics of the federation. Only the metadata leader has its status, so only it exports them.

use prometheus::proto::MetricFamily;
use prometheus::{GaugeVec, Opts, Registry};
use stoa_protocol::federation_status::{FederationStatus, MirrorState};

use super::Telemetry;
use super::sources::WAIT_MAX;
use crate::context::metrics::register;

impl Telemetry {
    /// The metrics of the federation if this node leads the metadata group, and none otherwise.
    pub(crate) async fn gather_federation(&self) -> Vec<MetricFamily> {
        let status = stoa_env::timeout(WAIT_MAX, self.federation.local_federation()).await;
        status.ok().flatten().as_ref().map(metrics).unwrap_or_default()
    }
}

fn metrics(status: &FederationStatus) -> Vec<MetricFamily> {
    let registry = Registry::new();
    let options = |name: &str, help: &str| Opts::new(name, format!("{help} Exported by the metadata leader."));
    let gauge = |name, help, labels: &[&str]| register(&registry, GaugeVec::new(options(name, help), labels));
    let age = gauge(
        "stoa_federation_sync_age_seconds",
        "Time since a member last synchronized with the home cluster, or infinity if that is unknown.",
        &["member"],
    );
    let problems = gauge(
        "stoa_federation_sync_problems",
        "Number of problems that `stoa federation status` lists for a member.",
        &["member"],
    );
    let lag = gauge(
        "stoa_mirror_lag_seconds",
        "Upper estimate of how far a mirror is behind its source. An idle mirror shows up to a second.",
        &["group"],
    );
    let states = gauge(
        "stoa_mirror_state",
        "1 for the current state of a mirror, otherwise 0: `unused`, `copying`, `streaming` or `stalled`.",
        &["group", "state"],
    );
    let names = status.clusters.iter().map(|cluster| &cluster.name);
    for name in names.filter(|name| **name != status.home && (status.is_home() || **name == status.name)) {
        let member = status.member(name).cloned().unwrap_or_default();
        age.with_label_values(&[name]).set(member.age_us.map_or(f64::INFINITY, |us| us as f64 / 1e6));
        problems.with_label_values(&[name]).set(member.problems.len() as f64);
    }
    for mirror in &status.mirrors {
        let name = mirror.group.to_string();
        mirror.lag_us.into_iter().for_each(|us| lag.with_label_values(&[&name]).set(us as f64 / 1e6));
        for state in MirrorState::ALL {
            states.with_label_values(&[&name, state.name()]).set(u8::from(state == mirror.state).into());
        }
    }
    registry.gather()
}
