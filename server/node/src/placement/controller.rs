//! Runs the placement planner and the capacity advisor while this node leads the metadata group.

use std::sync::Arc;
use std::time::Duration;

use stoa_cluster::capacity::{Advisor, CapacityPolicy};
use stoa_cluster::health::Survey;
use stoa_cluster::lifecycle::{Action, Actions};
use stoa_cluster::planner::{History, Plan, Policy, plan};
use stoa_env::BootTime;
use stoa_protocol::ErrorBody;
use stoa_protocol::health::ClusterSummary;
use stoa_protocol::versions::PLACEMENT_VERSION;
use stoa_raft::metadata::MetadataCommand;

use super::repartition::fit;
use super::{Placement, empty_disk};
use crate::context::{Fit, PEER_TIMEOUT};

const RUN_EVERY: Duration = Duration::from_secs(1);
/// The shorter interval while replicas move, so that the next move starts soon after one has finished.
const BUSY_RUN_EVERY: Duration = Duration::from_millis(400);
/// The most time that one run adds to the planner's timers. After a longer gap, nothing is known about the time in
/// between.
const STEP_MAX: Duration = Duration::from_secs(10);

/// The settings of automatic placement. Those of the current metadata leader apply to the whole cluster, except for
/// the transfer rate and the split size.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlacementOptions {
    /// Repair, drain and balancing.
    pub planner: Policy,
    /// Capacity recommendations.
    pub capacity: CapacityPolicy,
    /// The size at which the partitions of a new cluster split, unless [`crate::RepartitionOptions::fit`] is set.
    pub default_split_bytes: Option<u64>,
    /// Whether this node asks to be rebuilt when it starts with an empty data directory.
    pub rebuild_empty_disk: bool,
}

impl Placement {
    /// Starts automatic placement. Call it once on every node.
    pub(crate) fn start_placement(self: &Arc<Self>, options: PlacementOptions) {
        self.ctx.env.limit_transfers(options.planner.transfer_bytes_per_s);
        if let Some(bytes_max) = options.default_split_bytes.filter(|_| self.ctx.options.repartition.fit.is_none()) {
            let fit = Fit { bytes_max, partitions_min: usize::MAX };
            let (placement, mut states) = (self.clone(), self.ctx.subscribe());
            self.ctx.spawn_critical("split by default", async move {
                if states.wait_for(|state| state.placement().splits_by_default).await.is_ok() {
                    fit::fit(placement, fit).await;
                }
            });
        }
        if options.rebuild_empty_disk {
            self.ctx.spawn_critical("rebuild an empty disk", empty_disk::request_rebuild(self.clone()));
        }
        self.ctx.spawn_critical("plan placement", run(self.clone(), options));
    }
}

#[derive(Default)]
struct Controller {
    history: History,
    advisor: Advisor,
    last_run: Option<BootTime>,
}

async fn run(placement: Arc<Placement>, options: PlacementOptions) {
    let mut controller = Controller::default();
    loop {
        if !placement.table.leads_metadata() {
            controller = Controller::default();
        } else if let Err(error) = Box::pin(controller.step(&placement, &options)).await {
            tracing::debug!(%error, "the placement planner could not run");
        }
        placement.ctx.scan_sleep(if placement.ctx.state().moves.is_empty() { RUN_EVERY } else { BUSY_RUN_EVERY }).await;
    }
}

impl Controller {
    async fn step(&mut self, placement: &Placement, options: &PlacementOptions) -> Result<(), ErrorBody> {
        let (state, reports) = placement.health.survey(placement.health.summary()).await?;
        let now = placement.ctx.now();
        let elapsed = self.last_run.replace(now).map_or(Duration::ZERO, |last| now.since(last).min(STEP_MAX));
        let mut survey = Survey::new(&state, &reports);
        self.history.observe(&mut survey, elapsed);
        let Plan { mut actions, mut status } = plan(&survey, &self.history, &options.planner);
        if state.cluster_version < PLACEMENT_VERSION {
            actions.clear();
            status.waiting = vec![format!("automatic placement needs cluster version {PLACEMENT_VERSION}")];
        }
        self.advisor.keys_per_core_per_s = placement.scaling().keys_per_core_per_s;
        status.capacity = self.advisor.advise(&survey, &options.capacity, elapsed, placement.clock.cluster_time_us());
        placement.health.set_summary(ClusterSummary { healthy: survey.assess().is_healthy(), planner: status });
        if !actions.is_empty() {
            placement
                .metadata
                .propose(MetadataCommand::Plan(Actions { actions: actions.clone() }), PEER_TIMEOUT)
                .await?;
            actions.iter().for_each(log);
            // Update the local copy of the metadata, so that the next run sees these moves.
            placement.metadata.catch_up_as_leader().await?;
        }
        Ok(())
    }
}

fn log(action: &Action) {
    match action {
        Action::Move((request, reason)) => {
            tracing::info!(
                partition = request.partition.0,
                to = request.to.0,
                reason = reason.name(),
                "moving a replica"
            );
        }
        Action::Abort(request) => {
            tracing::warn!(partition = request.partition.0, "aborting a move: its target is unhealthy or draining");
        }
        Action::Lost(node) => tracing::warn!(lost = node.0, "a node is lost; its replicas will be rebuilt in its zone"),
        Action::Returned(node) => tracing::info!(returned = node.0, "a lost node is back in service"),
    }
}
