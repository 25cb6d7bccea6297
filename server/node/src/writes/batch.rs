//! Writes a batch of rows. The leader validates it before proposing, because apply must not fail on user input.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_catalog::{Catalog, Principal};
use stoa_env::trace::{Span, SpanKind};
use stoa_env::{BootTime, PeerIdentity};
use stoa_protocol::checks::WriteMark;
use stoa_protocol::codec::Wire;
use stoa_protocol::frame::{FrameHeader, FramedBody};
use stoa_protocol::message::{SessionSequence, WriteAnswer, WriteRequest};
use stoa_protocol::repartition::Repartition;
use stoa_protocol::versions::{EXACT_VERSION, GENERATIONS_VERSION, RECOVERY_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, MapVersion, PartitionId, RowBatch, RowOp};
use stoa_raft::metadata::ClusterMetadata;
use stoa_store::Command;

use super::Writes;
use super::erasure_filter::{Divided, Filter};
use super::generations::{PendingWrite, check_fill};
use super::memory::Reservation;
use super::validation::Validation;
use crate::access::admission::Tenant;
use crate::access::{check_not_dropped, dropped, mirror_epoch};
use crate::context::CATALOG_WAIT_MAX;
use crate::replicas::time::stamps::Stamp;
use crate::replicas::{HostedReplica, logged_schema, propose_schema, schema_entry};
use crate::writes::flow_control::rates::Traffic;

/// How long a write waits for an election, which saves the client from polling. It is short because this node may be
/// the isolated one.
const ELECTION_WAIT_MAX: Duration = Duration::from_millis(200);
/// With many replicas, a write waits this many scan intervals instead, up to a lease. Hundreds of elections take
/// longer, and retries would slow them further.
const ELECTION_WAIT_SCANS: u32 = 3;

/// How long a write waits for a split or merge to finish. It is short because this node may be isolated.
const SEAL_WAIT_MAX: Duration = Duration::from_millis(200);

/// A larger batch reserves working memory for its copy in the log entry. The limit on requests covers smaller ones.
const UNRESERVED_BYTES_MAX: usize = 16 << 10;

impl Writes {
    pub(crate) async fn handle_write(
        &self,
        from: &PeerIdentity,
        header: &FrameHeader,
        body: &Bytes,
    ) -> Result<FramedBody, ErrorBody> {
        let (caller, request) = WriteRequest::of_body(body)?;
        let who = self.access.gate.who(from, &caller, &self.ctx.state().catalog)?;
        let timeout = Duration::from_micros(header.remaining_us);
        Ok(self.write(request, &who, &caller.project, header.map_version, timeout).await?.to_bytes()[..].into())
    }

    /// Validates a batch, proposes it, and waits until it is durable on a quorum and applied here. `seen_version` is
    /// the newest catalog version that the caller has seen, and `project` is the project that the caller names, which
    /// may carry a `WriteMark` or a mirror epoch.
    pub(crate) async fn write(
        &self,
        request: WriteRequest<impl Into<Bytes>>,
        who: &Principal,
        project: &str,
        seen_version: MapVersion,
        timeout: Duration,
    ) -> Result<WriteAnswer, ErrorBody> {
        let received = self.ctx.now();
        let deadline = received.plus(timeout);

        // 1. Authorize and charge the batch by its header, on the leader.
        let (bytes, (project, mark)): (Bytes, _) = (request.batch.into(), WriteMark::split(project));
        let (id, rows) = RowBatch::peek(&bytes)?;
        let tenant = {
            let catalog = &self.ctx.state().catalog;
            let tenant = self.access.gate.tenant(catalog, who, project_to_charge(catalog, who, project, id));
            if is_log(catalog, id) { tenant.of_logs() } else { tenant }
        };
        let _in_progress = tenant.enter(bytes.len())?;
        self.await_election(request.partition, timeout).await;
        let hosted = self.table.hosted_leader(request.partition)?;
        let epoch = mirror_epoch(who, project);
        if epoch.is_some() {
            Box::pin(self.ctx.wait_version(seen_version, timeout / 2)).await?;
        }
        if let Err(denied) = self.ctx.state().catalog.may_send_rows(who, id) {
            Box::pin(self.authorize_unknown(denied, (who, &tenant), id, seen_version, timeout)).await?;
        }
        let _charged = {
            let catalog = &self.ctx.state().catalog;
            let (gate, project) = (&self.access.gate, project_to_charge(catalog, who, project, id));
            match is_log(catalog, id) {
                true => gate.charge_logged(catalog, who, project, rows, bytes.len())?,
                false => gate.charge(catalog, who, project, rows, bytes.len())?,
            }
        };

        // 2. Find the generation, and wait for flow control and for any split or merge.
        let mut batch = RowBatch::parse(bytes)?;
        check_fill(&self.ctx.state(), &batch)?;
        let mut sent = None;
        if self.ctx.state().catalog.hidden(batch.group()).is_some() {
            let redirected = Box::pin(self.redirect(&batch, who, seen_version, deadline)).await?;
            sent = redirected.map(|redirected| Box::new(std::mem::replace(&mut batch, redirected)));
        }
        check_not_dropped(&self.ctx.state(), batch.group())?;
        let (traffic, size) = (if mark.is_some() { Traffic::Bulk } else { Traffic::Streaming }, batch.bytes().len());
        self.throttle(&hosted, (&tenant, traffic), size, deadline.since(self.ctx.now())).await;
        let _working_memory = match size > UNRESERVED_BYTES_MAX {
            true => Some(Box::pin(tenant.reserve_within(size as u64, deadline.since(self.ctx.now()) / 2)).await?),
            false => None,
        };
        let is_retired = self.check_seal(&hosted, request.step, deadline.since(self.ctx.now())).await?;
        if request.step.is_some() && !is_retired && self.must_separate_sessions(&hosted) {
            Box::pin(self.separate_sessions(&hosted, deadline)).await?;
        }

        // 3. Find the schema, and validate the batch against it.
        let definitions = hosted.view.definitions();
        let (first, entry) = self.first_schema_entry(&hosted, &definitions, &batch, who).unzip();
        let group = match matching_schema(&definitions, &batch).or(first.as_ref()) {
            Some(group) => group,
            None => &Box::pin(self.ensure_schema(&hosted, &batch, who, seen_version, deadline)).await?,
        };
        self.check_group(group, request.step, who, seen_version)?;
        let is_unstored = epoch.is_none() && self.is_for_history_only(group, mark, seen_version, timeout).await?;
        // The leader's timestamp decides everything that depends on time, once for all replicas.
        let stamp = self.clock.first_stamp(&hosted, deadline.since(self.ctx.now())).await;
        let owner = (!is_retired).then(|| (request.partition, self.ctx.state()));
        let validation = Validation { event_time_max: stamp.events_until_us, owner };
        let validated = validation.run(&batch, group, &tenant, deadline.since(self.ctx.now())).await;
        validated.map_err(|error| self.with_time_hint(error))?;
        self.check_timing(&hosted, &batch, group, stamp, epoch)?;

        // 4. Admit the rows. A partition that was split or merged applies none, so it needs no admission.
        let mut reserved = None;
        if !is_retired
            && epoch.is_none()
            && let Some(checker) = self.pending_checks(group.id, mark)
        {
            let origin = (request.partition, request.step);
            Box::pin(self.enforce_checks((&checker, &batch), &tenant, origin, seen_version, deadline)).await?;
        }
        if !is_retired && is_unstored {
            self.admit_unarchived(group, &batch)?;
        } else if !is_retired {
            if request.step.is_none()
                && group.has_event_id()
                && !batch.has_origins(group)
                && !self.ctx.state().catalog.may_see_duplicates(who, group)
            {
                Box::pin(self.reject_old_events(&hosted, &batch, &tenant, deadline.since(self.ctx.now()))).await?;
            }
            if first.is_none() {
                hosted.view.reader().admits(&batch)?;
            }
            reserved = Some(self.admit_batch(&hosted, (group, &batch), &tenant, deadline).await?);
        }

        // 5. Build the command. `_filtered` makes an erasure wait until this write is done.
        let mut span = Span::begin(SpanKind::Internal, || "replicate and apply".into());
        span.iter_mut().for_each(|span| span.attributes.push(("stoa.partition", request.partition.to_string())));
        let _filtered = hosted.filtered_writes.read().await;
        let checked = match self.ctx.state().catalog.federation() {
            Some(_) => Some((group.id, Box::pin(self.check_writable(&hosted, group.id, epoch, deadline)).await?)),
            None => None,
        };
        let state = self.ctx.state();
        if is_unstored {
            // If its aggregates have just been redefined, the archiver may already have left this generation.
            check_not_dropped(&state, group.id)?;
            if !state.catalog.is_offline(group) {
                // Its refill may already have read the history.
                return Err(ErrorBody::new(ErrorCode::NotReady, "the feature group has just gone online"));
            }
        }
        let divided = Filter::of(&state.erasures, group).and_then(|filter| filter.divide(&batch));
        let partial = if epoch.is_none() && !is_unstored { self.partial_write(&batch) } else { None };
        let mut command = write_command(stamp.us, request.step, batch, divided.as_ref(), &mut sent);
        if state.cluster_version >= RECOVERY_VERSION {
            command = command.with_group(group.id);
        }
        let schema_version = state.catalog.stored_group(group.id).map_or(u32::MAX, |of| of.group.schema_version);
        let mut pending = None;
        if is_unstored {
            command = command.unstored();
        } else if let Some(kept) = command.batch().filter(|_| state.cluster_version >= GENERATIONS_VERSION) {
            let pending = pending.insert(PendingWrite { rows: kept.bytes().clone(), copied_to: None });
            if (schema_version < group.schema_version || state.catalog.other_generations(group.id).next().is_some())
                && let Some(copy) = Box::pin(self.prepare_copy(&hosted, kept, deadline)).await?
            {
                pending.copied_to = Some(copy.0.group);
                let sent = sent.as_deref().unwrap_or(kept);
                command = Command::rewritten(stamp.us, request.step, sent, Some(kept.clone()), Some(copy));
            }
        }
        if group.has_aggregates() && state.cluster_version >= EXACT_VERSION {
            command = command.exact();
        }

        // 6. Propose the command. Before acknowledging, handle any fence or change of generations logged meanwhile.
        let share = self.proposal_shares.acquire(&group.project, request.partition, size)?;
        reserved.iter_mut().for_each(Reservation::begin_proposal);
        let proposed = hosted.replica.propose_write(entry, command, &state, deadline.since(self.ctx.now())).await;
        let applied = proposed.as_ref().map(|proposed| proposed.reply.index);
        reserved.into_iter().for_each(|reserved| reserved.end_proposal(&hosted, applied));
        drop(share);
        let proposed = proposed?;
        self.ctx.metrics.batches_proposed.inc();
        self.ctx.metrics.entries_proposed.inc_by(u64::from(proposed.position == 0));
        match proposed.reply.outcome {
            Some(Ok(bytes)) => {
                if let Some(checked) = checked {
                    Box::pin(self.confirm_write(&hosted, checked, epoch, deadline)).await?;
                }
                let mut response = WriteAnswer::from_bytes(&bytes)?;
                if let Some(write) =
                    pending.filter(|_| !response.repeated && logged_schema(&hosted, group.id) > schema_version)
                {
                    Box::pin(self.complete_copy(&hosted, write, deadline)).await?;
                }
                if let Some(write) = partial {
                    Box::pin(self.note_incomplete_rows(&hosted, &write)).await;
                }
                self.ctx.metrics.written(rows, self.ctx.now().since(received));
                let logged = divided.as_ref().map_or(rows, |divided| divided.kept.len());
                self.count_duplicates(&state, group, &response, logged);
                super::event_ids::hide_duplicates(&mut response, logged, &state.catalog, who, group);
                Ok(match divided {
                    None => response,
                    Some(divided) => divided.complete(response),
                })
            }
            // The schema entry was not logged.
            Some(Err(error)) if first.is_some() && error.code == ErrorCode::SchemaMismatch => {
                Err(schema_not_ready(error.message))
            }
            Some(Err(error)) => Err(error),
            None => Err(ErrorBody::new(ErrorCode::OutcomeUnknown, "the entry carried no command")),
        }
    }

    /// Waits briefly for a leader if the local replica is not one.
    async fn await_election(&self, partition: PartitionId, timeout: Duration) {
        if let Some(hosted) = self.table.hosted(partition).filter(|hosted| !hosted.replica.is_leader()) {
            let for_many_replicas =
                (self.table.scan_interval() * ELECTION_WAIT_SCANS).min(self.ctx.options.timing.lease());
            hosted.replica.wait_for_leader(ELECTION_WAIT_MAX.max(for_many_replicas).min(timeout / 2)).await;
        }
    }

    /// Returns `denied`, unless the cause is that this node's catalog lacks the feature group. It then authorizes the
    /// caller with the catalog that the caller has seen.
    async fn authorize_unknown(
        &self,
        denied: ErrorBody,
        (who, tenant): (&Principal, &Tenant),
        id: FeatureGroupId,
        seen_version: MapVersion,
        timeout: Duration,
    ) -> Result<(), ErrorBody> {
        if denied.code != ErrorCode::SchemaNotReady {
            return Err(denied);
        }
        let _permits = (tenant.enter_catalog_wait()?, self.ctx.requests.reserve_catalog_wait()?);
        self.ctx.wait_version(seen_version, (timeout / 2).min(CATALOG_WAIT_MAX)).await?;
        check_not_dropped(&self.ctx.state(), id)?;
        self.ctx.state().catalog.may_send_rows(who, id)
    }

    /// Checks that the feature group accepts writes, and that the caller may write it.
    fn check_group(
        &self,
        group: &FeatureGroup,
        step: Option<SessionSequence>,
        who: &Principal,
        seen_version: MapVersion,
    ) -> Result<(), ErrorBody> {
        // The partition's log can show that the feature group was dropped before this node's catalog does.
        if group.has_ended() {
            return Err(dropped(group.id));
        }
        // After a volume rollback, a later event of a stream would make aggregates skip the replay of the lost events.
        // The writer must therefore know the current timeline.
        if step.is_none() && group.has_aggregates() {
            self.metadata.check_same_timeline(seen_version)?;
        }
        // The permission may have been withdrawn while the write waited.
        self.ctx.state().catalog.may_send_rows(who, group.id)
    }

    /// Checks that the clocks and any restore allow the rows to be written now.
    fn check_timing(
        &self,
        hosted: &HostedReplica,
        batch: &RowBatch,
        group: &FeatureGroup,
        stamp: Stamp,
        epoch: Option<u64>,
    ) -> Result<(), ErrorBody> {
        if group.event_time.is_none() || (0..batch.rows()).any(|row| batch.op(row) == RowOp::Delete) {
            self.clock.check_time(hosted)?;
            if epoch.is_none() {
                self.clock.check_jump(group, batch, stamp.us)?;
            }
        }
        // A restored row cannot be merged with one that has counted other events.
        if group.has_aggregates() && self.ctx.state().is_restoring(group.id) {
            let message = format!("{} accepts no events until its restore has finished", group.full_name());
            return Err(ErrorBody::new(ErrorCode::NotReady, message));
        }
        Ok(())
    }

    /// Counts the events among the `logged` rows that were ignored as duplicates, or could not be checked.
    fn count_duplicates(&self, state: &ClusterMetadata, group: &FeatureGroup, response: &WriteAnswer, logged: usize) {
        // A rebuild has removed all duplicates before it fills its generation.
        let staged = || state.catalog.generations(group.id)?.staged.as_ref().filter(|of| of.id == group.id);
        if (response.applied as usize) < logged && group.has_event_id() && !staged().is_some_and(|of| of.is_rebuild()) {
            self.ctx.metrics.count_event_ids(&group.full_name(), response.older.len(), response.unchecked(logged));
        }
    }

    /// Delays a write while its partition is sealed and may still reopen. Returns whether a split or merge has retired
    /// the partition. A batch of a session is then still proposed, because the log knows whether it was applied before
    /// the seal.
    async fn check_seal(
        &self,
        hosted: &HostedReplica,
        step: Option<SessionSequence>,
        timeout: Duration,
    ) -> Result<bool, ErrorBody> {
        if hosted.view.reader().sealed().is_none() {
            return Ok(false);
        }
        let (partition, mut states) = (hosted.replica.partition(), self.ctx.state.subscribe());
        let is_retired =
            |state: &Arc<ClusterMetadata>| state.repartition_from(partition).is_some_and(Repartition::has_switched);
        if stoa_env::timeout(SEAL_WAIT_MAX.min(timeout / 2), states.wait_for(is_retired)).await.is_err() {
            let paused = ErrorBody::new(ErrorCode::NotReady, format!("partition {partition} is being split or merged"));
            return Err(ErrorBody { leader: Some(self.ctx.info.id), ..paused });
        }
        step.map_or_else(|| hosted.check_not_retired(), |_| Ok(())).map(|()| true)
    }

    /// Returns the schema of a batch and its log entry if they can be proposed together with the batch: the partition
    /// lacks the feature group, and has space for all rows. [`Self::ensure_schema`] handles all other cases.
    fn first_schema_entry(
        &self,
        hosted: &HostedReplica,
        known: &[FeatureGroup],
        batch: &RowBatch,
        who: &Principal,
    ) -> Option<(FeatureGroup, Bytes)> {
        if known.iter().any(|group| group.id == batch.group()) {
            return None;
        }
        let (state, reader) = (self.ctx.state(), hosted.view.reader());
        let group = &state.catalog.stored_group(batch.group())?.group;
        let is_plain = group.schema_version >= batch.schema_version()
            && reader.sealed().is_none()
            && reader.has_room_for_new(group, batch)
            && self.check_may_define_schema(who, group, hosted.replica.partition()).is_ok();
        is_plain.then(|| Some((group.clone(), schema_entry(group, state.cluster_version)?)))?
    }

    /// Logs the schema of a batch, because rows can arrive before the background loop has propagated it.
    async fn ensure_schema(
        &self,
        hosted: &HostedReplica,
        batch: &RowBatch,
        who: &Principal,
        seen_version: MapVersion,
        deadline: BootTime,
    ) -> Result<FeatureGroup, ErrorBody> {
        let in_catalog = || {
            let state = self.ctx.state();
            let group = state.catalog.stored_group(batch.group()).map(|known| &known.group);
            group.filter(|group| group.schema_version >= batch.schema_version()).cloned()
        };
        if in_catalog().is_none() {
            // The writer has seen a catalog with this schema, and this node may be behind.
            let _permit = self.ctx.requests.reserve_catalog_wait()?;
            self.ctx.wait_version(seen_version, deadline.since(self.ctx.now()).min(CATALOG_WAIT_MAX)).await?;
        }
        let why = match in_catalog() {
            // The batch has not been proposed yet, so a failure here has a known outcome.
            Some(group) => {
                self.check_may_define_schema(who, &group, hosted.replica.partition())?;
                let proposed =
                    propose_schema(hosted, &group, self.ctx.state().cluster_version, deadline.since(self.ctx.now()))
                        .await;
                proposed.err().map(|error| error.message)
            }
            None => Some("it is also missing from this node's copy of the catalog".to_owned()),
        };
        matching_schema(&hosted.view.definitions(), batch).cloned().ok_or_else(|| {
            let (partition, group, version) = (hosted.replica.partition(), batch.group(), batch.schema_version());
            let why = why.unwrap_or_else(|| "the partition rejected it".to_owned());
            let message =
                format!("partition {partition} does not have schema {version} of feature group {group} yet: {why}");
            schema_not_ready(message)
        })
    }

    /// A partition keeps its schemas forever, so only writers may add one, and only for a feature group of its own set.
    pub(crate) fn check_may_define_schema(
        &self,
        who: &Principal,
        group: &FeatureGroup,
        partition: PartitionId,
    ) -> Result<(), ErrorBody> {
        let state = self.ctx.state();
        state.catalog.may_send_rows(who, group.id)?;
        let is_in_set = state.map.set(group.set).is_some_and(|set| set.partitions.iter().any(|of| of.id == partition));
        match is_in_set || state.repartition_from(partition).is_some_and(|of| of.set == group.set) {
            true => Ok(()),
            false => Err(ErrorBody::new(
                ErrorCode::NotHere,
                format!("partition {partition} has no rows of {}", group.full_name()),
            )),
        }
    }

    /// Adds advice to an `EventInFuture` error. Its usual cause is a local time east of Greenwich that was taken for
    /// UTC.
    fn with_time_hint(&self, mut error: ErrorBody) -> ErrorBody {
        if error.code == ErrorCode::EventInFuture {
            error.message.push_str(". Check the time zone: times without an offset are read as UTC");
            error.message.extend(self.clock.clock_fault().map(|fault| format!(". Node {}: {fault}", self.ctx.info.id)));
        }
        error
    }
}

/// The command for a batch, without its erased rows. If the remaining rows differ from what the client sent, `sent`
/// holds the original batch afterwards.
fn write_command(
    stamp_us: i64,
    step: Option<SessionSequence>,
    batch: RowBatch,
    divided: Option<&Divided>,
    sent: &mut Option<Box<RowBatch>>,
) -> Command {
    match divided.map(|divided| batch.select(&divided.kept)) {
        None if sent.is_none() => Command::Write { stamp_us, step, batch },
        kept => {
            let kept = kept.unwrap_or_else(|| Some(batch.clone()));
            let sent = sent.get_or_insert_with(|| batch.into());
            Command::rewritten(stamp_us, step, sent, kept, None)
        }
    }
}

/// The project to charge for a write to a feature group, if the caller names the project `named`.
fn project_to_charge<'a>(catalog: &'a Catalog, who: &Principal, named: &'a str, id: FeatureGroupId) -> &'a str {
    catalog.stored_group(id).map_or(named, |known| catalog.project_to_charge(who, named, &known.group.project))
}

/// Logs have a share and a quota of their own, so that they take nothing from their project's reads.
fn is_log(catalog: &Catalog, id: FeatureGroupId) -> bool {
    catalog.stored_group(id).is_some_and(|known| known.group.is_log())
}

fn schema_not_ready(message: String) -> ErrorBody {
    ErrorBody { retry_after_ms: 20, ..ErrorBody::new(ErrorCode::SchemaNotReady, message) }
}

/// The partition's schema of a batch's feature group, if it is new enough for the batch.
fn matching_schema<'a>(known: &'a [FeatureGroup], batch: &RowBatch) -> Option<&'a FeatureGroup> {
    known.iter().find(|group| group.id == batch.group() && group.schema_version >= batch.schema_version())
}
