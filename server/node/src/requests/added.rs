//! Dispatches the [second table of operations](stoa_protocol::added_operations).

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::PeerIdentity;
use stoa_protocol::added_operations::{self, AddedKind, AddedOperation, AnyKind};
use stoa_protocol::checks::CHECKED_AGAINST;
use stoa_protocol::generation::GenerationCommand;
use stoa_protocol::message::decode_request;
use stoa_protocol::operations::{CLIENT_VERSION, Permission, REQUEST_ID};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorBody, ErrorCode, Wire};

use crate::metadata::Attempt;
use crate::services::Services;

impl Services {
    pub(crate) async fn handle_added(
        &self,
        from: &PeerIdentity,
        kind: AddedKind,
        body: &[u8],
        limit: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let (state, mut attempt) = (self.ctx.state(), Attempt { limit, id: None });
        macro_rules! request {
            ($kind:ident) => {{
                let (caller, request) =
                    decode_request::<Tagged<<added_operations::$kind as AddedOperation>::Request>>(body)?;
                attempt.id = request.fields.value(REQUEST_ID)?;
                // Answer a retry with the stored response before any check, because the first attempt may have removed
                // the caller's permission.
                if let Some(response) = attempt.id.and_then(|id| state.outcome(id)) {
                    return Ok(response);
                }
                let who = self.access.gate.who(from, &caller, &state.catalog)?;
                if matches!(who, Principal::Cluster(_))
                    && !matches!(kind, AddedKind::Failover | AddedKind::DescribeCopy | AddedKind::ListGenerations)
                    && !matches!(kind, AddedKind::UpdateErasures | AddedKind::ListErasures)
                {
                    return Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not send {kind:?} requests")));
                }
                if AnyKind::Added(kind).right() == Permission::Operate {
                    state.catalog.may_operate(&who)?;
                }
                (who, request.message)
            }};
        }
        macro_rules! client_version {
            ($kind:ident) => {{
                let (_, request) =
                    decode_request::<Tagged<<added_operations::$kind as AddedOperation>::Request>>(body)?;
                request.fields.value(CLIENT_VERSION)?
            }};
        }
        let response = match kind {
            AddedKind::ChangeExtended => self.catalog.change(request!(ChangeExtended), attempt).await,
            AddedKind::PlanExtended => self.catalog.plan(request!(PlanExtended), limit).await,
            AddedKind::BackupExtended => {
                self.maintenance
                    .backups
                    .backup_command(request!(BackupExtended), client_version!(BackupExtended), attempt)
                    .await
            }
            AddedKind::ListGenerations => {
                self.maintenance
                    .generations
                    .list_generations(request!(ListGenerations), client_version!(ListGenerations), limit)
                    .await
            }
            AddedKind::ListRecentWrites => self.writes.recent_writes(request!(ListRecentWrites), limit).await,
            AddedKind::ChangeGeneration => {
                let checked_against =
                    decode_request::<Tagged<GenerationCommand>>(body)?.1.fields.value(CHECKED_AGAINST)?;
                self.maintenance
                    .generations
                    .change_generation(request!(ChangeGeneration), checked_against, attempt)
                    .await
            }
            AddedKind::HoldGroups => {
                let request = request!(HoldGroups);
                self.maintenance.backups.record_older_lease(&request, client_version!(HoldGroups));
                self.metadata.hold_groups(request, limit).await
            }
            AddedKind::FenceGeneration => self.writes.fence_generation(request!(FenceGeneration), limit).await,
            AddedKind::FederateExtended => {
                self.maintenance.federation.federate(request!(FederateExtended), attempt).await
            }
            AddedKind::ListRevocations => {
                self.maintenance.backups.list_revocations(request!(ListRevocations), limit).await
            }
            AddedKind::MergeRevocations => {
                self.maintenance.backups.merge_revocations(request!(MergeRevocations), attempt).await
            }
            AddedKind::ListBackupDestinations => {
                self.maintenance.backups.backup_destinations(request!(ListBackupDestinations), limit).await
            }
            AddedKind::AddBackupDestination => {
                self.maintenance.backups.add_backup_destination(request!(AddBackupDestination), attempt).await
            }
            AddedKind::DescribePurges => {
                self.maintenance.erasure.describe_purges(&request!(DescribePurges).0, limit).await
            }
            AddedKind::StartPurge => self.maintenance.erasure.start_purge(request!(StartPurge), attempt).await,
            AddedKind::CheckPurge => self.maintenance.erasure.purge_progress(&request!(CheckPurge).0),
            AddedKind::RepeatPurge => self.maintenance.erasure.repeat_purge(request!(RepeatPurge), attempt).await,
            AddedKind::UpdateErasures => {
                Box::pin(self.maintenance.erasure.update_erasures(request!(UpdateErasures), attempt)).await
            }
            AddedKind::ListErasures => {
                Box::pin(self.maintenance.erasure.list_erasures(request!(ListErasures), limit)).await
            }
            AddedKind::ListHistoryWork => {
                self.maintenance.erasure.list_history_work(request!(ListHistoryWork).0, limit).await
            }
            AddedKind::ListHistoryDestinations => {
                self.maintenance.erasure.list_history_destinations(request!(ListHistoryDestinations), limit).await
            }
            AddedKind::Failover => self.maintenance.federation.failover(request!(Failover), attempt).await,
            AddedKind::DescribeCopy => self.maintenance.federation.describe_copy(request!(DescribeCopy), limit).await,
            AddedKind::MovedAfter => self.catalog.moved_after(request!(MovedAfter), limit).await,
            AddedKind::CountRows => Ok(self.reads.count_rows(request!(CountRows), limit).await?.to_bytes()),
            AddedKind::GetDataHealth => {
                Ok(Box::pin(self.maintenance.data_health.report_data_health(request!(GetDataHealth), limit))
                    .await?
                    .to_bytes())
            }
            AddedKind::ListFindings => {
                Ok(self.maintenance.data_health.local_findings(from_node(request!(ListFindings))?.as_ref()).to_bytes())
            }
            AddedKind::SampleTimes => {
                Ok(self.maintenance.data_health.sample_times(&from_node(request!(SampleTimes))?).await.to_bytes())
            }
            AddedKind::CheckEvents => Ok(self.writes.check_events(request!(CheckEvents), limit).await?.to_bytes()),
            AddedKind::ListStreamMarks => {
                Ok(self.reads.streams.stream_marks(request!(ListStreamMarks), limit).await?.to_bytes())
            }
            AddedKind::AcceptClocks => self.replicas.clock.accept_clocks(request!(AcceptClocks)).await,
            AddedKind::RecordLoad => {
                self.catalog.record_load(request!(RecordLoad), client_version!(RecordLoad), attempt).await
            }
            AddedKind::ReportChecks => self.writes.report_checks(request!(ReportChecks)),
            AddedKind::ListLoads => self.catalog.list_loads(request!(ListLoads), limit).await,
            AddedKind::SetTablePosition => self.catalog.set_table_position(request!(SetTablePosition), attempt).await,
            AddedKind::ListUnserved => self.catalog.list_unserved(request!(ListUnserved)).await,
            AddedKind::FinishRefill => self.catalog.finish_refill(request!(FinishRefill), attempt).await,
            _ => Err(ErrorBody::new(ErrorCode::BadRequest, format!("there is no handler for {kind:?} requests"))),
        };
        self.metadata.or_earlier_response(response, attempt).await
    }
}

fn from_node<R>((who, request): (Principal, R)) -> Result<R, ErrorBody> {
    match who {
        Principal::Node => Ok(request),
        _ => Err(ErrorBody::new(ErrorCode::Forbidden, "only nodes may send this request")),
    }
}
