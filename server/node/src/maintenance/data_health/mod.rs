//! The data health report. See `docs/internals/data-health.md`.
//!
//! This service owns the last evaluation and the drift results with their trends. It runs no loop: the metadata leader evaluates the
//! report when it is requested or scraped, so an idle cluster does nothing. It only observes, and changes no rows or
//! metadata. Start at [`DataHealthMonitor::evaluate`].

mod deprecations;
mod drift;
mod event_ids;
pub(crate) mod findings;
mod freshness;
mod local;
mod metrics;
mod missing_rows;
mod permissions;
mod pipelines;
mod sampling;
mod scope;
mod tables;
mod trends;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prometheus::proto::MetricFamily;
use stoa_catalog::Principal;
use stoa_env::BootTime;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::data_health::{DataHealth, NodeFindings};
use stoa_protocol::versions::{ISOLATION_VERSION, QUALITY_VERSION};
use stoa_protocol::{ErrorBody, FeatureGroup, NodeId};
use stoa_raft::metadata::ClusterMetadata;

use self::drift::Comparisons;
use self::findings::Findings;
use self::scope::Scope;
use self::trends::TrendFiles;
use super::federation::FederationEndpoint;
use crate::access::gate::Readers;
use crate::context::{NodeContext, lock};
use crate::metadata::Metadata;
use crate::replicas::{ClusterTime, ReplicaTable};
use crate::writes::Writes;

/// How long a node has to send its findings.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a scrape waits for an evaluation before it uses the previous one.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(1);
/// The scrape timeout if there is no previous evaluation. It is longer, because a new leader usually waits
/// `NODE_TIMEOUT` for the node that it replaced.
const FIRST_SCRAPE_TIMEOUT: Duration = Duration::from_secs(4);
/// How many feature groups or findings are handled before the task yields, so that reads are not delayed.
const STEP_ITEMS: usize = 256;
/// An evaluation is reused for this long per freshness target, which keeps sampling to a few percent of a core.
const REUSE_PER_TARGET: Duration = Duration::from_millis(50);
const REUSE_PER_GROUP: Duration = Duration::from_millis(2);
const REUSE_MAX: Duration = Duration::from_secs(60);
/// An evaluation older than this is not exported as metrics.
const EXPORTED_AGE_MAX: Duration = Duration::from_secs(180);

/// Evaluates the freshness, missing rows, drift and pipelines of feature groups.
pub(crate) struct DataHealthMonitor {
    ctx: Arc<NodeContext>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    metadata: Arc<Metadata>,

    writes: Arc<Writes>,
    readers: Arc<Readers>,
    federation: Arc<FederationEndpoint>,
    drift: Mutex<Comparisons>,
    trends: TrendFiles,
    /// Held while the whole cluster is evaluated.
    evaluating: tokio::sync::Mutex<()>,
    /// The last evaluation of the whole cluster, and when it began.
    last: Mutex<Option<(Arc<Findings>, BootTime)>>,
}

impl DataHealthMonitor {
    pub(crate) fn new(
        metadata: &Arc<Metadata>,
        writes: &Arc<Writes>,
        readers: &Arc<Readers>,
        federation: &Arc<FederationEndpoint>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            table: metadata.table.clone(),
            clock: metadata.clock.clone(),
            metadata: metadata.clone(),

            writes: writes.clone(),
            readers: readers.clone(),
            federation: federation.clone(),
            drift: Mutex::default(),
            trends: TrendFiles::new(metadata.ctx.env.disk.clone()),
            evaluating: tokio::sync::Mutex::default(),
            last: Mutex::default(),
        })
    }

    /// The data health metrics if this node leads the metadata group, and none otherwise.
    pub(crate) async fn gather_data_health(self: Arc<Self>) -> Vec<MetricFamily> {
        // Before `QUALITY_VERSION`, other nodes cannot be asked, and the commands that the alerts recommend are
        // rejected.
        if self.table.metadata_leader().is_none() || self.ctx.state().cluster_version < QUALITY_VERSION {
            return Vec::new();
        }
        let (data_health, (done, finished)) = (self.clone(), tokio::sync::oneshot::channel());
        // The evaluation outlives a scrape that cannot wait for it, and serves the next one.
        stoa_env::spawn("evaluate data health", async move {
            _ = done.send(data_health.evaluate_all(NODE_TIMEOUT).await);
        });
        let previous = self.recent_findings();
        _ = stoa_env::timeout(if previous.is_some() { SCRAPE_TIMEOUT } else { FIRST_SCRAPE_TIMEOUT }, finished).await;
        let findings = self.recent_findings().or(previous);
        findings.map(|findings| metrics::export(&findings, &self.ctx.state().catalog)).unwrap_or_default()
    }

    fn recent_findings(&self) -> Option<Arc<Findings>> {
        let (findings, began) = lock(&self.last).clone()?;
        (self.ctx.now().since(began) < EXPORTED_AGE_MAX).then_some(findings)
    }

    pub(crate) async fn report_data_health(
        &self,
        (who, subject): (Principal, Option<Subject>),
        client_version: Option<u32>,
        timeout: Duration,
    ) -> Result<DataHealth, ErrorBody> {
        let state = self.metadata.read_metadata(timeout, |machine| machine.state().clone()).await?;
        let scope = Scope::open(&state.catalog, &who, subject)?;
        let findings = match scope.is_narrow() {
            true => Arc::new(self.evaluate(&state, &scope).await),
            false => self.evaluate_all(timeout).await?,
        };
        let mut report = findings.report(&state.catalog, &who, &scope).await;
        if client_version < Some(ISOLATION_VERSION) {
            report.notices.clear();
        }
        Ok(report)
    }

    async fn evaluate_all(&self, timeout: Duration) -> Result<Arc<Findings>, ErrorBody> {
        let requested_at = self.ctx.now();
        let _evaluating = self.evaluating.lock().await;
        let last = lock(&self.last).clone();
        if let Some((findings, began)) = last {
            let groups = self.ctx.state().catalog.groups().count();
            let reuse = REUSE_PER_TARGET * findings.freshness.len() as u32 + REUSE_PER_GROUP * groups as u32;
            if began.plus(reuse.min(REUSE_MAX)) > requested_at {
                return Ok(findings);
            }
        }
        let began = self.ctx.now();
        let state = self.metadata.read_metadata(timeout, |machine| machine.state().clone()).await?;
        let findings = Arc::new(self.evaluate(&state, &Scope::default()).await);
        *lock(&self.last) = Some((findings.clone(), began));
        Ok(findings)
    }

    async fn evaluate(&self, state: &ClusterMetadata, scope: &Scope) -> Findings {
        let mut findings = Findings::new(self.clock.cluster_time_us());
        let responsive = self.survey_nodes(state, scope, &mut findings).await;
        let groups = scope.evaluated_groups(&state.catalog);
        self.evaluate_rows(state, &groups, responsive, &mut findings).await;
        self.evaluate_pipelines(state, &groups, &mut findings).await;
        permissions::evaluate(&state.catalog, &groups, &mut findings).await;
        deprecations::evaluate(&state.catalog, &mut findings).await;
        self.evaluate_drift(state, &mut findings);
        findings.finish(&state.catalog);
        findings
    }

    /// Collects what each node knows by itself. Returns the nodes that responded.
    async fn survey_nodes(&self, state: &ClusterMetadata, scope: &Scope, findings: &mut Findings) -> BTreeSet<NodeId> {
        let nodes = Vec::from_iter(state.map.nodes.iter().map(|node| node.id));
        let kind = AnyKind::Added(AddedKind::ListFindings);
        let mut responses = self.ctx.broadcast::<NodeFindings>(&nodes, kind, &scope.subject, NODE_TIMEOUT).await;
        responses.insert(self.ctx.info.id, Ok(self.local_findings(scope.subject.as_ref()).await));
        let (mut responsive, mut problems, mut reads) = (BTreeSet::new(), Vec::new(), Vec::new());
        for (node, response) in responses {
            let Ok(response) = response else {
                let cause = format!(
                    "Node {node} did not respond or runs an older release, so its reads, writes and memory are left out."
                );
                findings.add_unknown("all", None, cause);
                continue;
            };
            responsive.insert(node);
            problems.extend(response.problems);
            reads.extend(response.coverage);
            for unknown in response.unknown {
                if !findings.unknown.contains(&unknown) {
                    findings.unknown.push(unknown);
                }
            }
        }
        local::merge(problems, state, findings);
        missing_rows::evaluate(reads, findings);
        responsive
    }
}

/// Lets other tasks run at regular positions of a long loop.
async fn yield_periodically(position: usize) {
    if (position + 1).is_multiple_of(STEP_ITEMS) {
        tokio::task::yield_now().await;
    }
}

fn name_of(group: &FeatureGroup) -> FullName {
    FullName { project: group.project.clone(), name: group.name.clone(), version: group.version }
}

fn subject_of(group: &FeatureGroup) -> Subject {
    Subject::Group(name_of(group))
}

/// A duration, rounded down to a unit that leaves at least two digits or a whole number.
fn duration(us: i64) -> String {
    let seconds = us.max(0) / 1_000_000;
    let fits = |(_, unit): &(&str, i64)| seconds >= 10 * unit || (seconds > 0 && seconds % unit == 0);
    let (name, unit) = [("d", 86_400), ("h", 3_600), ("m", 60)].into_iter().find(fits).unwrap_or(("s", 1));
    format!("{}{name}", seconds / unit)
}

pub(crate) fn percent(share: f64) -> String {
    format!("{}%", (share * 1_000.0).round() / 10.0)
}
