//! Executes the splits and merges that the metadata lists (see `stoa_cluster::repartitions`). Each copies the rows of
//! its *source* partitions to new *target* partitions, which replace the sources at the *switch*. The leader of each
//! source drives its own part, and a new leader resumes from the logs and the metadata.
//!
//! - `copy.rs` sends the rows of a source to its targets.
//! - `intake.rs` receives them at the leader of a target.
//! - `fit.rs` decides which partitions to split or merge.
//!
//! `replicas/removed.rs` erases the partitions that have left the map.

mod copy;
pub(crate) mod fit;
mod intake;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use stoa_catalog::Principal;
use stoa_env::{BootTime, JoinSet};
use stoa_protocol::codec::Wire;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::{Caller, Kind, encode_request};
use stoa_protocol::repartition::{Repartition, RepartitionReport, RepartitionRequest, RepartitionsAnswer, Stage};
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex, PartitionId, PartitionSetId};
use stoa_raft::metadata::repartitions::Repartitioning;
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};
use stoa_store::{Command, RepartitionStep};

use super::Placement;
use crate::context::{LOOP_INTERVAL, PEER_TIMEOUT};
use crate::metadata::Attempt;
use crate::replicas::HostedReplica;

/// How long a source may reject writes before the operation is aborted. This covers two elections, and is less than the
/// default write deadline.
const SEALED_MAX: Duration = Duration::from_secs(4);

/// How long a source is kept for a registered consumer that has not read its whole log. It keeps all its rows in memory
/// meanwhile.
const CONSUMER_WAIT_MAX: Duration = Duration::from_secs(3_600);

/// How long a copy may keep failing before it is aborted. Its source removes no expired rows meanwhile.
const FAILING_MAX: Duration = Duration::from_secs(300);

/// The timeout of a ping that checks whether a node is running.
const PING_TIMEOUT: Duration = Duration::from_millis(200);

/// The interval of the loop while no split or merge is in progress.
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// A job for the leader of a source. One task at a time runs it, and it is restarted while `duties` still returns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    /// Copy the rows to the targets.
    Copy,
    /// Abort, because the source has been sealed against writes for too long.
    Abort,
    /// Resume normal operation after an abort.
    Resume,
    /// Report that the source is no longer needed after the switch.
    End,
}

/// The stage of each split or merge, and when this node first observed that stage.
type ObservedStages = BTreeMap<PartitionSetId, (Stage, BootTime)>;

/// Runs the duties of all sources that this node leads.
pub(crate) async fn drive(placement: Arc<Placement>) {
    let mut states = placement.ctx.state.subscribe();
    let (mut tasks, mut busy, mut seen) = (JoinSet::new(), BTreeSet::new(), ObservedStages::new());
    loop {
        while let Some(ended) = tasks.try_join_next() {
            busy.remove(
                &ended.unwrap_or_else(|error: tokio::task::JoinError| std::panic::resume_unwind(error.into_panic())),
            );
        }
        let (state, now) = (states.borrow_and_update().clone(), placement.ctx.now());
        let since = |of: &Repartition| seen.get(&of.id).copied().filter(|(stage, _)| *stage == of.stage());
        seen = state.unfinished_repartitions().map(|of| (of.id, since(of).unwrap_or((of.stage(), now)))).collect();
        for hosted in placement.table.all_leading() {
            for (id, duty) in placement.duties(&state, &seen, &hosted) {
                let key = (hosted.replica.partition(), id, duty);
                if busy.insert(key) {
                    let (placement, hosted) = (placement.clone(), hosted.clone());
                    tasks.spawn(async move {
                        placement.perform(&hosted, id, duty).await;
                        key
                    });
                }
            }
        }
        let (is_idle, idle_sleep) = (seen.is_empty() && tasks.is_empty(), placement.ctx.scan_sleep(IDLE_PAUSE));
        let pause = placement.table.scan_interval();
        drop(state);
        tokio::select! {
            biased;
            _ = states.changed() => {}
            () = idle_sleep, if is_idle => {}
            () = stoa_env::sleep(pause), if !is_idle => {}
        }
    }
}

impl Placement {
    /// Starts or aborts a split or merge on an operator's request.
    pub(crate) async fn repartition(
        &self,
        (who, request): (Principal, RepartitionRequest),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.access
            .audited(&who, "placement", serde_json::json!({"asked": format!("{request:?}")}), async {
                self.metadata.change_catalog(self.repartition_command(request).await, attempt).await
            })
            .await
    }

    /// The splits and merges that the metadata remembers.
    pub(crate) fn list_repartitions(&self) -> Vec<u8> {
        let state = self.ctx.state();
        RepartitionsAnswer { version: state.map.version, repartitions: state.repartitions.clone() }.to_bytes()
    }

    /// Commits the report of a stage. Fails unless this node leads the metadata group.
    pub(crate) async fn handle_repartition_report(&self, report: RepartitionReport) -> Result<Vec<u8>, ErrorBody> {
        self.metadata.propose(MetadataCommand::ReportRepartition(report), PEER_TIMEOUT).await.map(|_| Vec::new())
    }

    fn duties(
        &self,
        state: &ClusterMetadata,
        seen: &ObservedStages,
        hosted: &HostedReplica,
    ) -> Vec<(PartitionSetId, Duty)> {
        let partition = hosted.replica.partition();
        let Some(repartition) = state.repartition_from(partition) else {
            let aborted = hosted.view.reader().repartition_id().map(PartitionSetId).filter(|id| state.was_aborted(*id));
            return aborted.into_iter().map(|id| (id, Duty::Resume)).collect();
        };
        let (source, source_stage) = repartition.source(partition).expect("it was found by this source");
        let waited = self.ctx.now().since(seen[&repartition.id].1);
        let duties = match repartition.stage() {
            Stage::Copying => vec![Duty::Copy],
            Stage::Sealing => {
                let is_late = waited > SEALED_MAX && hosted.view.reader().sealed().is_some();
                (*source_stage == Stage::Sealing)
                    .then_some(Duty::Copy)
                    .into_iter()
                    .chain(is_late.then_some(Duty::Abort))
                    .collect()
            }
            _ if *source_stage == Stage::Ended || waited < self.ctx.options.repartition.keep => Vec::new(),
            // Rows of offline-only feature groups exist nowhere else, so no limit applies to them.
            _ if self.streams.has_unarchived_rows(state, partition) => Vec::new(),
            // Keep the source for lagging consumers. An urgent purge of erased rows shortens this wait.
            _ if (!self.erasure.is_purge_urgent(state) || waited < self.erasure.purging.period() / 8)
                && waited < CONSUMER_WAIT_MAX
                && self.streams.is_needed_by_consumer(state, hosted, source.index) =>
            {
                Vec::new()
            }
            _ => vec![Duty::End],
        };
        duties.into_iter().map(|duty| (repartition.id, duty)).collect()
    }

    async fn perform(&self, hosted: &HostedReplica, id: PartitionSetId, duty: Duty) {
        let partition = hosted.replica.partition();
        let done = match duty {
            Duty::Copy => self.copy_or_abort(hosted, id).await,
            Duty::Abort => self.abort(id, "the source partition has rejected writes for too long").await,
            Duty::Resume => self.propose_transfer(hosted, RepartitionStep::Abort(id.0)).await.map(drop),
            Duty::End => self.report_stage(id, partition, Stage::Ended, Vec::new()).await,
        };
        if let Err(error) = done {
            tracing::debug!(partition = partition.0, ?duty, %error, "a split or merge step failed");
        }
    }

    /// Retries the copy while this node leads the source. Aborts after a permanent error, or after [`FAILING_MAX`].
    async fn copy_or_abort(&self, hosted: &HostedReplica, id: PartitionSetId) -> Result<(), ErrorBody> {
        let mut first_failure = None;
        loop {
            let Err(error) = self.copy(hosted, id).await else { return Ok(()) };
            if !hosted.replica.is_leader() || self.ctx.state().repartition(id).is_none_or(Repartition::has_switched) {
                return Err(error);
            }
            let is_permanent = matches!(error.code, ErrorCode::MemoryFull | ErrorCode::TooLarge);
            if is_permanent || self.ctx.now().since(*first_failure.get_or_insert(self.ctx.now())) > FAILING_MAX {
                return self.abort(id, &error.message).await;
            }
            tracing::debug!(partition = hosted.replica.partition().0, %error, "cannot copy rows");
            stoa_env::sleep(LOOP_INTERVAL).await;
        }
    }

    async fn abort(&self, id: PartitionSetId, why: &str) -> Result<(), ErrorBody> {
        let request = self.request_repartition(RepartitionRequest::Abort(id)).await;
        match &request {
            Ok(()) => tracing::warn!(number = id.0, why, "aborted a split or merge"),
            Err(error) => {
                tracing::warn!(number = id.0, why, %error, "cannot abort a split or merge");
                stoa_env::sleep(SEALED_MAX).await;
            }
        }
        request
    }

    async fn request_repartition(&self, request: RepartitionRequest) -> Result<(), ErrorBody> {
        let command = self.repartition_command(request).await;
        self.metadata.submit(Kind::Repartition, &encode_request(&Caller::default(), &request), &command).await
    }

    /// A split places replicas only on nodes that respond now. A node that was shut down for good stays in the map, and
    /// would be chosen for having the fewest replicas.
    async fn repartition_command(&self, request: RepartitionRequest) -> MetadataCommand {
        let state = self.ctx.state();
        let has_placement_choice =
            matches!(request, RepartitionRequest::Split(_)) && state.map.nodes.len() > state.zones().len();
        let ping = |node: &NodeInfo| {
            let (id, addr) = (node.id, node.addr);
            async move {
                (id == self.ctx.info.id || self.ctx.env.peers.is_at(Some(id), addr, PING_TIMEOUT).await).then_some(id)
            }
            .boxed()
        };
        let pings: Vec<_> = state.map.nodes.iter().filter(|_| has_placement_choice).map(ping).collect();
        MetadataCommand::Repartition(Repartitioning {
            asked: request,
            answering: join_all(pings).await.into_iter().flatten().collect(),
        })
    }

    async fn report_stage(
        &self,
        id: PartitionSetId,
        source: PartitionId,
        stage: Stage,
        indices: Vec<LogIndex>,
    ) -> Result<(), ErrorBody> {
        let report = RepartitionReport { id, source, stage, indices };
        let body = encode_request(&Caller::default(), &report);
        self.metadata.submit(Kind::ReportRepartition, &body, &MetadataCommand::ReportRepartition(report)).await
    }

    /// Proposes a step to the log of a source that this node leads.
    async fn propose_transfer(&self, hosted: &HostedReplica, transfer: RepartitionStep) -> Result<LogIndex, ErrorBody> {
        let command = Command::Repartition { stamp_us: self.clock.stamp(hosted).us, transfer };
        intake::propose(hosted, command.encode(), PEER_TIMEOUT).await
    }
}
