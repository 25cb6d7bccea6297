//! Authenticates and dispatches control requests: all client requests but reads, writes, scans and change streams.

use std::time::Duration;

use bytes::Bytes;
use stoa_catalog::{Principal, Visibility};
use stoa_env::PeerIdentity;
use stoa_protocol::codec::Wire;
use stoa_protocol::extension::Extended;
use stoa_protocol::external_record::{EXTERNAL_RECORD, WANTS_EXTERNAL_RECORD};
use stoa_protocol::frame::{FrameHeader, FramedBody};
use stoa_protocol::generation::RESTORE_COUNTS;
use stoa_protocol::hazard::Acceptance;
use stoa_protocol::machine::{MACHINE, WANTS_MACHINE};
use stoa_protocol::message::{Empty, Kind, NewestSessionRequest};
use stoa_protocol::operations::{CLIENT_VERSION, ControlKind, Operation, Permission, REQUEST_ID, of};
use stoa_protocol::repartition::NewestSessionsRequest;
use stoa_protocol::statistics::{OBSERVED_US, WANTS_OBSERVED};
use stoa_protocol::tagged::{Tagged, TaggedFields};
use stoa_protocol::timeline::{TIMELINES, WANTS_TIMELINES};
use stoa_protocol::zone::{WANTS_ZONE_ALIASES, ZONE_ALIASES, ZoneAliases};
use stoa_protocol::{ErrorBody, ErrorCode};
use stoa_raft::metadata::ClusterMetadata;

use super::{PostStartOptions, decode_control};
use crate::access::{check_not_dropped, mirrors, open_group};
use crate::context::CATALOG_WAIT_MAX;
use crate::maintenance::erasure::{lists, page, plan};

use crate::maintenance::{Maintenance, federation};
use crate::metadata::Attempt;
use crate::metadata::catalog::acceptance::read_acceptance;
use crate::metadata::catalog::listing::list;
use crate::metadata::catalog::older_clients::{
    ListsDefinitions, check_definitions, check_extensions, encode_group, encode_view,
};
use crate::services::Services;

impl Services {
    pub(super) async fn handle_control(
        &self,
        options: PostStartOptions<'_>,
        from: &PeerIdentity,
        header: &FrameHeader,
        kind: ControlKind,
        body: Bytes,
    ) -> Result<FramedBody, ErrorBody> {
        let timeout = Duration::from_micros(header.remaining_us);
        let state = self.ctx.state();
        let catalog = &state.catalog;
        let mut attempt = Attempt { timeout, id: None };
        let mut acceptance = Acceptance::default();
        // Decodes, authenticates and authorizes the request, and evaluates to `(principal, request)`.
        macro_rules! request {
            ($kind:ident) => {{
                let (_, who, request) = request!($kind, for);
                (who, request)
            }};
            // With `for`, also returns the project on whose behalf the caller acts.
            ($kind:ident, for) => {{
                let (caller, Tagged { message: request, fields }) = decode_control::<of::$kind>(&body)?;
                attempt.id = fields.value(REQUEST_ID)?;
                read_acceptance(of::$kind::KIND.into(), &fields, &mut acceptance)?;
                // Answer a retry with the stored response before any check. The first attempt may have removed
                // something that the checks need, even the caller's API key.
                if let Some(response) = attempt.id.and_then(|id| state.outcome(id)) {
                    return Ok(response[..].into());
                }
                let who = self.access.gate.who(from, &caller, catalog)?;
                mirrors::check_kind(&who, kind)?;
                if of::$kind::KIND.right() == Permission::Operate {
                    catalog.may_operate(&who)?;
                }
                (caller.project, who, request)
            }};
        }
        macro_rules! client_version {
            ($kind:ident) => {
                decode_control::<of::$kind>(&body)?.1.fields.value(CLIENT_VERSION)?
            };
        }
        let Maintenance { backups, erasure, federation, health, recovery, .. } = &self.maintenance;
        let answer = match kind {
            ControlKind::Ping => Ok(Vec::new()),
            ControlKind::Map => {
                let (_, Empty) = request!(Map);
                self.handle_map(&state, options.zone_aliases, &decode_control::<of::Map>(&body)?.1.fields)
            }
            ControlKind::View => {
                let (who, request) = request!(View);
                encode_view(catalog.open_view(&who, &request)?, catalog, client_version!(View))
            }
            ControlKind::Group => {
                let (project, who, request) = request!(Group, for);
                let group = open_group(&state, (project, who.clone(), request))?;
                Ok(encode_group(group, catalog, &who, client_version!(Group)))
            }
            ControlKind::List => {
                let (who, request) = request!(List);
                Ok(list(&state, &request, &who).encode_for(catalog, client_version!(List)))
            }
            ControlKind::Definitions => {
                // The request can be large, so it is decoded only once.
                let (caller, Tagged { message: request, fields }) = decode_control::<of::Definitions>(&body)?;
                let (who, client_version) =
                    (self.access.gate.who(from, &caller, catalog)?, fields.value(CLIENT_VERSION)?);
                mirrors::check_kind(&who, kind)?;
                let page = self.catalog.definitions(&request, &who).await?;
                if request.only.is_empty() {
                    check_extensions(&page.extensions, client_version)?;
                } else {
                    check_definitions(&page.base.definitions, client_version)?;
                }
                Ok(page.encode_for(catalog, client_version))
            }
            ControlKind::Plan => self.catalog.plan(without_extensions(request!(Plan)), timeout).await,
            ControlKind::Search => {
                let (who, request) = request!(Search);
                Ok(self.catalog.search(request, who, timeout).await?.encode_for(catalog, client_version!(Search)))
            }
            ControlKind::Lineage => {
                let (who, request) = request!(Lineage);
                Ok(self.catalog.lineage(request, who, timeout).await?.to_bytes())
            }
            ControlKind::Facts => {
                let (who, request) = request!(Facts);
                let wants_observed = decode_control::<of::Facts>(&body)?.1.fields.value(WANTS_OBSERVED)?.is_some();
                let mut answer = Tagged::from(self.reads.statistics(&request, &who, &state).await?);
                answer
                    .fields
                    .set(OBSERVED_US, self.access.reader_file.observed_us().filter(|_| wants_observed).as_ref());
                Ok(answer.to_bytes())
            }
            ControlKind::Sample => {
                let (caller, request) = decode_control::<of::Sample>(&body)?;
                Box::pin(self.reads.sample((from, caller), &request, &state, timeout)).await
            }
            ControlKind::Examples => {
                let (who, request) = request!(Examples);
                self.reads.example_keys(request.group, &who, &state).map(|keys| keys.to_bytes())
            }
            ControlKind::Register => Box::pin(self.reads.streams.register(request!(Register), attempt)).await,
            ControlKind::Followers => self.reads.streams.list_consumers(request!(Followers)),
            ControlKind::HistoryStart => self.reads.streams.history_start(request!(HistoryStart)),
            ControlKind::HistoryBacklog => {
                let (_, Empty) = request!(HistoryBacklog);
                Ok(self.reads.streams.history_backlog().to_bytes())
            }
            ControlKind::Release => self.reads.streams.acknowledge(request!(Release)),
            ControlKind::Repartition => Box::pin(self.placement.repartition(request!(Repartition), attempt)).await,
            ControlKind::Repartitions => {
                let (_, Empty) = request!(Repartitions);
                Ok(self.placement.list_repartitions())
            }
            ControlKind::Traffic => {
                let (_, Empty) = request!(Traffic);
                Ok(self.ctx.metrics.traffic().to_bytes())
            }
            ControlKind::Keys => {
                let (who, request) = request!(Keys);
                self.catalog.keys(request, &who, attempt).await
            }
            ControlKind::Open => {
                let (who, Empty) = request!(Open);
                Ok(self.metadata.open_projects(&who, &state).to_bytes())
            }
            ControlKind::Change => self.catalog.change(without_extensions(request!(Change)), acceptance, attempt).await,
            ControlKind::Fates => {
                let (project, who, request) = request!(Fates, for);
                check_not_dropped(&state, request.group)?;
                catalog.may_read(&who, request.group, &[])?;
                catalog.check_readable(request.group, &[])?;
                let owner = catalog.stored_group(request.group).map_or("", |known| &known.group.project);
                let project = catalog.project_to_charge(&who, &project, owner);
                let _charged = self.access.gate.charge(catalog, &who, project, request.keys.len(), body.len())?;
                self.reads.key_status(&request, timeout).await.map(|answer| answer.to_bytes())
            }
            // These need no permission: they reveal only session IDs that writers chose, and their sequence numbers.
            ControlKind::Session => {
                let (_, request) = request!(Session);
                self.writes.session(request, timeout).await.map(|answer| answer.to_bytes())
            }
            ControlKind::NewestSession => {
                let (_, NewestSessionRequest { partition, upper_half }) = request!(NewestSession);
                let request = NewestSessionsRequest { partition, upper_halves: vec![upper_half] };
                self.writes.newest_session(request, timeout).await.map(|answer| answer.to_bytes())
            }
            ControlKind::NewestSessions => {
                let (_, request) = request!(NewestSessions);
                self.writes.newest_session(request, timeout).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Apply => self.catalog.define(request!(Apply), acceptance, attempt).await,
            ControlKind::Drop => self.catalog.drop_one(request!(Drop), acceptance, attempt).await,
            ControlKind::Status => {
                let (_, Empty) = request!(Status);
                Ok(health.status().to_bytes())
            }
            ControlKind::Health => {
                let (_, Empty) = request!(Health);
                Box::pin(health.cluster_health()).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Recover => recovery.recover(request!(Recover)).await.map(|plan| plan.to_bytes()),
            ControlKind::Lifecycle => Box::pin(self.placement.lifecycle(request!(Lifecycle), attempt)).await,
            ControlKind::CommitIndex => {
                self.replicas.table.commit_index(request!(CommitIndex).1, timeout).await.map(|index| index.to_bytes())
            }
            ControlKind::ExportCatalog => {
                let export = Box::pin(backups.export_catalog(request!(ExportCatalog))).await?;
                check_extensions(&export.extensions, client_version!(ExportCatalog))?;
                Ok(export.encode_for(catalog, client_version!(ExportCatalog)))
            }
            ControlKind::Sources => {
                let fields = decode_control::<of::Sources>(&body)?.1.fields;
                Box::pin(self.catalog.source_status(request!(Sources), &fields, timeout)).await
            }
            ControlKind::ReportSources => {
                let fields = decode_control::<of::ReportSources>(&body)?.1.fields;
                Box::pin(self.catalog.report_sources(request!(ReportSources), &fields, timeout)).await
            }
            ControlKind::ControlSource => Box::pin(self.catalog.control_source(request!(ControlSource), attempt)).await,
            ControlKind::Histories => {
                Box::pin(self.catalog.histories(&request!(Histories).0, client_version!(Histories), timeout)).await
            }
            ControlKind::ReportHistory => Box::pin(self.catalog.report_history(request!(ReportHistory), attempt)).await,
            ControlKind::FlushHistory => Box::pin(self.catalog.flush_history(request!(FlushHistory), attempt)).await,
            ControlKind::TrainingSets => Box::pin(self.catalog.training_sets(request!(TrainingSets), timeout)).await,
            ControlKind::TrainingExports => {
                Box::pin(self.catalog.training_exports(request!(TrainingExports), timeout)).await
            }
            ControlKind::ChangeTraining => {
                Box::pin(self.catalog.change_training(request!(ChangeTraining), attempt)).await
            }
            ControlKind::Backup => {
                Box::pin(backups.backup_command(without_extensions(request!(Backup)), client_version!(Backup), attempt))
                    .await
            }
            ControlKind::Locate => Ok(federation::locate(catalog, request!(Locate)).to_bytes()),
            ControlKind::Federation => Box::pin(federation.federation_status(&request!(Federation).0, timeout)).await,
            ControlKind::Federate => {
                Box::pin(federation.federate(without_extensions(request!(Federate)), attempt)).await
            }
            ControlKind::Sync => Box::pin(federation.sync(request!(Sync), client_version!(Sync), timeout)).await,
            ControlKind::Progress => Box::pin(federation.progress(request!(Progress), attempt)).await,
            ControlKind::Fence => {
                Box::pin(self.writes.fence_writes(request!(Fence), timeout)).await.map(|index| index.to_bytes())
            }
            ControlKind::Restore | ControlKind::Replace => {
                let requested = request!(Restore, for);
                // Mirror threads charge the background CPU budget without waiting for it, so they are throttled here.
                self.ctx.background().pay_cpu(Duration::ZERO).await;
                // The restore may just have added to the erasure lists.
                self.ctx.wait_version(header.map_version, (timeout / 2).min(CATALOG_WAIT_MAX)).await?;
                let counts = Box::pin(self.writes.restore_rows(requested, kind, timeout)).await?;
                let mut response = Tagged::from(Empty);
                response.fields.set(RESTORE_COUNTS, client_version!(Restore).map(|_| &counts));
                Ok(response.to_bytes())
            }
            ControlKind::Erase => Box::pin(erasure.erase(request!(Erase), attempt)).await,
            ControlKind::ErasureLists => Ok(lists(&state, &request!(ErasureLists).0).to_bytes()),
            ControlKind::ErasurePage => page(&state, request!(ErasurePage)).map(|page| page.to_bytes()),
            ControlKind::ErasurePlan => plan(&state, request!(ErasurePlan)).map(|plan| plan.to_bytes()),
            ControlKind::Purge | ControlKind::PurgeMirror => {
                let (requested, kind) = match kind {
                    ControlKind::Purge => (request!(Purge), Kind::Purge),
                    _ => (request!(PurgeMirror), Kind::PurgeMirror),
                };
                // The erasure list selects the rows to delete, so it must be at least as new as the caller's.
                self.ctx.wait_version(header.map_version, (timeout / 2).min(CATALOG_WAIT_MAX)).await?;
                Box::pin(erasure.purge(requested, kind, timeout)).await.map(|purged| purged.to_bytes())
            }
            ControlKind::Memory => {
                let (who, Empty) = request!(Memory);
                let mut memory = self.writes.memory.memory();
                for group in &mut memory.groups {
                    let kept = catalog.kept_group(group.group).map(|dropped| &dropped.known);
                    let known = catalog.stored_group(group.group).or(kept).map(|known| &known.group);
                    if known.is_some_and(|known| catalog.visibility(&who, known) == Visibility::Nothing) {
                        group.name = format!("group {}", group.group);
                    } else if kept.is_some() {
                        group.name += " (dropped)";
                    } else if catalog.hidden(group.group).is_some() {
                        group.name += if catalog.is_retired(group.group) { " (previous)" } else { " (staged)" };
                    }
                }
                Ok(memory.to_bytes())
            }
            ControlKind::Room => {
                let ((who, Empty), fields) = (request!(Room), decode_control::<of::Room>(&body)?.1.fields);
                let mut response = health.with_hydration(self.writes.memory.memory_usage(), &fields)?;
                health.add_settings(&fields, &mut response.fields)?;
                self.writes.memory.extend_report(&who, &fields, &mut response)?;
                let record =
                    fields.value(WANTS_EXTERNAL_RECORD)?.and_then(|Empty| self.metadata.record_status_for(&who));
                response.fields.set(EXTERNAL_RECORD, record.as_ref());
                response.fields.set(MACHINE, fields.value(WANTS_MACHINE)?.and(self.ctx.machine.get()));
                Ok(response.to_bytes())
            }
            ControlKind::Version => {
                let (_, Empty) = request!(Version);
                self.metadata.newest_version(timeout).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Placement => {
                let (who, request) = request!(Placement);
                let requested = serde_json::json!({"asked": format!("{request:?}")});
                self.access.audited(&who, "placement", requested, self.placement.place(request, attempt)).await
            }
            ControlKind::Audit => {
                let (_, request) = request!(Audit);
                self.access.read_audit(&request).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Digest => {
                let (_, request) = request!(Digest);
                let hosted = self.replicas.table.hosted(request.partition).ok_or_else(|| {
                    let message =
                        format!("node {} has no replica of partition {}", self.ctx.info.id, request.partition);
                    ErrorBody::new(ErrorCode::NotHere, message)
                });
                hosted.map(|hosted| hosted.view.digest().to_bytes())
            }
        };
        self.metadata.or_earlier_response(answer, attempt).await.map(|body| body[..].into())
    }

    fn handle_map(
        &self,
        state: &ClusterMetadata,
        aliases: Option<&ZoneAliases>,
        requested: &TaggedFields,
    ) -> Result<Vec<u8>, ErrorBody> {
        let (mut response, mut fields) =
            (self.maintenance.health.formed_map(state)?.to_bytes(), TaggedFields::default());
        fields.set(TIMELINES, requested.value(WANTS_TIMELINES)?.map(|Empty| state.timelines()).as_ref());
        fields.set(ZONE_ALIASES, requested.value(WANTS_ZONE_ALIASES)?.and(aliases));
        fields.put(&mut response);
        Ok(response)
    }
}

/// Wraps a request as an [`Extended`] one that has no extensions.
fn without_extensions<R>((who, request): (Principal, R)) -> (Principal, Extended<R>) {
    (who, request.into())
}
