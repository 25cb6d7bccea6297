//! Dispatches the [second table of operations](stoa_protocol::added_operations).

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::PeerIdentity;
use stoa_protocol::added_operations::{self, AddedKind, AddedOperation, AnyKind};
use stoa_protocol::checks::CHECKED_AGAINST;
use stoa_protocol::generation::GenerationCommand;
use stoa_protocol::hazard::Acceptance;
use stoa_protocol::message::decode_request;
use stoa_protocol::operations::{CLIENT_VERSION, Permission, REQUEST_ID};
use stoa_protocol::recent_writes::RecentWritesRequest;
use stoa_protocol::review::ReviewRequest;
use stoa_protocol::row_count::{CountRequest, WITH_VALUES};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorBody, ErrorCode, Wire};

use crate::maintenance::Maintenance;
use crate::maintenance::erasure::key_features;
use crate::metadata::Attempt;
use crate::metadata::catalog::acceptance::read_acceptance;
use crate::services::Services;

impl Services {
    pub(crate) async fn handle_added(
        &self,
        from: &PeerIdentity,
        kind: AddedKind,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let (state, mut attempt) = (self.ctx.state(), Attempt { timeout, id: None });
        let mut acceptance = Acceptance::default();
        // Decodes the request, identifies the caller, and yields `(principal, message)`. It also sets `attempt.id`, and
        // returns from this function if a check fails or the request has already been applied.
        macro_rules! request {
            ($kind:ident) => {{
                let (caller, request) =
                    decode_request::<Tagged<<added_operations::$kind as AddedOperation>::Request>>(body)?;
                attempt.id = request.fields.value(REQUEST_ID)?;
                read_acceptance(AnyKind::Added(kind), &request.fields, &mut acceptance)?;
                // Answer a retry with the stored response before any check, because the first attempt may have removed
                // the caller's permission.
                if let Some(response) = attempt.id.and_then(|id| state.outcome(id)) {
                    return Ok(response);
                }
                let who = self.access.gate.who(from, &caller, &state.catalog)?;
                if matches!(who, Principal::Cluster(_))
                    && !matches!(kind, AddedKind::Failover | AddedKind::DescribeCopy | AddedKind::ListGenerations)
                    && !matches!(
                        kind,
                        AddedKind::UpdateErasures | AddedKind::ListErasures | AddedKind::MergeRevokedCertificates
                    )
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
        let Maintenance { backups, data_health, erasure, federation, generations, .. } = &self.maintenance;
        let response = match kind {
            AddedKind::ChangeExtended => self.catalog.change(request!(ChangeExtended), acceptance, attempt).await,
            AddedKind::PlanExtended => self.catalog.plan(request!(PlanExtended), timeout).await,
            AddedKind::ReviewChange => Ok(match request!(ReviewChange) {
                (who, ReviewRequest::Generation(command)) => {
                    Box::pin(generations.review(who, command, timeout)).await?
                }
                request => self.catalog.review(request, client_version!(ReviewChange), timeout).await?,
            }
            .to_bytes()),
            AddedKind::BackupExtended => {
                backups.backup_command(request!(BackupExtended), client_version!(BackupExtended), attempt).await
            }
            AddedKind::ListGenerations => {
                generations.list_generations(request!(ListGenerations), client_version!(ListGenerations), timeout).await
            }
            AddedKind::ListRecentWrites => {
                let fields = decode_request::<Tagged<RecentWritesRequest>>(body)?.1.fields;
                self.writes.recent_writes(request!(ListRecentWrites), &fields, timeout).await
            }
            AddedKind::ChangeGeneration => {
                let checked_against =
                    decode_request::<Tagged<GenerationCommand>>(body)?.1.fields.value(CHECKED_AGAINST)?;
                generations.change_generation(request!(ChangeGeneration), checked_against, acceptance, attempt).await
            }
            AddedKind::ListKeptDrops => Box::pin(generations.list_kept_drops(request!(ListKeptDrops), timeout)).await,
            AddedKind::ChangeKeptDrop => {
                Box::pin(generations.change_kept_drop(request!(ChangeKeptDrop), attempt)).await
            }
            AddedKind::HoldGroups => {
                let request = request!(HoldGroups);
                backups.record_older_lease(&request, client_version!(HoldGroups));
                self.metadata.hold_groups(request, timeout).await
            }
            AddedKind::FenceGeneration => self.writes.fence_generation(request!(FenceGeneration), timeout).await,
            AddedKind::FederateExtended => federation.federate(request!(FederateExtended), attempt).await,
            AddedKind::ListRevocations => backups.list_revocations(request!(ListRevocations), timeout).await,
            AddedKind::MergeRevocations => backups.merge_revocations(request!(MergeRevocations), attempt).await,
            AddedKind::RevokeCertificates => {
                Box::pin(self.metadata.revoke_certificates(request!(RevokeCertificates), attempt)).await
            }
            AddedKind::GetCertificate => {
                request!(GetCertificate);
                Ok(self.metadata.certificates.own().to_bytes())
            }
            AddedKind::MergeRevokedCertificates => {
                Box::pin(self.metadata.merge_revoked_certificates(request!(MergeRevokedCertificates), attempt)).await
            }
            AddedKind::ListRevokedCertificates => {
                self.metadata.list_revoked_certificates(request!(ListRevokedCertificates).1, timeout).await
            }
            AddedKind::ListBackupDestinations => {
                backups.backup_destinations(request!(ListBackupDestinations), timeout).await
            }
            AddedKind::GetDirectoryChanges => {
                request!(GetDirectoryChanges);
                Ok(self
                    .metadata
                    .read_metadata(timeout, |machine| machine.state().directory_changes())
                    .await?
                    .to_bytes())
            }
            AddedKind::AddBackupDestination => {
                backups.add_backup_destination(request!(AddBackupDestination), attempt).await
            }
            AddedKind::GetDefaultQuota => self.catalog.default_quota(&request!(GetDefaultQuota).0, timeout).await,
            AddedKind::SetDefaultQuota => self.catalog.set_default_quota(request!(SetDefaultQuota), attempt).await,
            AddedKind::DescribePurges => erasure.describe_purges(&request!(DescribePurges).0, timeout).await,
            AddedKind::StartPurge => erasure.start_purge(request!(StartPurge), attempt).await,
            AddedKind::CheckPurge => erasure.purge_progress(&request!(CheckPurge).0),
            AddedKind::RepeatPurge => erasure.repeat_purge(request!(RepeatPurge), attempt).await,
            AddedKind::UpdateErasures => Box::pin(erasure.update_erasures(request!(UpdateErasures), attempt)).await,
            AddedKind::ListErasures => Box::pin(erasure.list_erasures(request!(ListErasures), timeout)).await,
            AddedKind::ListHistoryWork => erasure.list_history_work(request!(ListHistoryWork).0, timeout).await,
            AddedKind::ListHistoryDestinations => {
                erasure.list_history_destinations(request!(ListHistoryDestinations), timeout).await
            }
            AddedKind::ScanErasedRows => {
                Ok(Box::pin(erasure.scan_erased_rows(request!(ScanErasedRows), timeout)).await?.to_bytes())
            }
            AddedKind::DescribeTableErasures => {
                Box::pin(erasure.describe_table_erasures(request!(DescribeTableErasures), timeout)).await
            }
            AddedKind::ListKeyFeatures => Ok(key_features(&state, request!(ListKeyFeatures))?.to_bytes()),
            AddedKind::Failover => federation.failover(request!(Failover), attempt).await,
            AddedKind::DescribeCopy => {
                let fields = decode_request::<Tagged<String>>(body)?.1.fields;
                federation.describe_copy(request!(DescribeCopy), &fields, timeout).await
            }
            AddedKind::MovedAfter => self.catalog.moved_after(request!(MovedAfter), timeout).await,
            AddedKind::CountRows => {
                let features = decode_request::<Tagged<CountRequest>>(body)?.1.fields.value(WITH_VALUES)?;
                Ok(self.reads.count_rows(request!(CountRows), features.unwrap_or_default(), timeout).await?.to_bytes())
            }
            AddedKind::GetDataHealth => {
                let (request, version) = (request!(GetDataHealth), client_version!(GetDataHealth));
                Ok(Box::pin(data_health.report_data_health(request, version, timeout)).await?.to_bytes())
            }
            AddedKind::ListFindings => {
                Ok(Box::pin(data_health.local_findings(from_node(request!(ListFindings))?.as_ref())).await.to_bytes())
            }
            AddedKind::SampleTimes => Ok(data_health.sample_times(&from_node(request!(SampleTimes))?).await.to_bytes()),
            AddedKind::GetTrends => {
                Ok(Box::pin(data_health.report_trends(request!(GetTrends), timeout)).await?.to_bytes())
            }
            AddedKind::MergeTrends => {
                Ok(Box::pin(data_health.merge_trends(from_node(request!(MergeTrends))?)).await?.to_bytes())
            }
            AddedKind::CheckEvents => Ok(self.writes.check_events(request!(CheckEvents), timeout).await?.to_bytes()),
            AddedKind::ListStreamMarks => {
                Ok(self.reads.streams.stream_marks(request!(ListStreamMarks), timeout).await?.to_bytes())
            }
            AddedKind::Initialize => Box::pin(self.metadata.initialize(from, request!(Initialize), timeout)).await,
            AddedKind::AcceptClocks => self.replicas.clock.accept_clocks(request!(AcceptClocks)).await,
            AddedKind::RecordLoad => {
                self.catalog.record_load(request!(RecordLoad), client_version!(RecordLoad), attempt).await
            }
            AddedKind::ReportChecks => self.writes.report_checks(request!(ReportChecks)),
            AddedKind::ListLoads => {
                self.catalog.list_loads(request!(ListLoads), client_version!(ListLoads), timeout).await
            }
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
