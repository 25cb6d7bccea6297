//! Makes every acknowledged write reach the [generation](stoa_protocol::generation) that is, or will be, current.
//!
//! - While a generation is staged, the log entry of each write also holds a copy for that generation (a dual write).
//! - A write that names the previous generation is converted for the current one.
//! - Staging and switching raise a schema version. A leader that finds a higher one in its log than in its catalog waits
//!   for the catalog, and then writes any copy that it has missed.

use std::collections::BTreeSet;

use stoa_catalog::Principal;
use stoa_env::{BootTime, planted};
use stoa_protocol::batch::Retarget;
use stoa_protocol::extension::options::StreamName;
use stoa_protocol::generation::{COPY_SCHEMA, Cause, FILL_SCHEMA};
use stoa_protocol::source_shape::Explode;
use stoa_protocol::source_status::SOURCE_PARTITIONS_MAX;
use stoa_protocol::streams::SourceStreams;
use stoa_protocol::versions::EXACT_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, MapVersion, RowBatch};
use stoa_raft::metadata::ClusterMetadata;
use stoa_store::Command;

use super::Writes;
use crate::access::{known_group, replaced};
use crate::replicas::HostedReplica;

/// The retry delay while a rebuild pauses writes. Its final catch-up round takes about a second.
const PAUSE_RETRY_MS: u32 = 100;

/// A write that has been proposed.
pub(crate) struct PendingWrite {
    /// The encoded batch in its log entry.
    pub rows: bytes::Bytes,
    /// The generation that the entry has a copy for.
    pub copied_to: Option<FeatureGroupId>,
}

impl Writes {
    /// The batch for the current generation, if `batch` names the previous one.
    pub(crate) async fn redirect(
        &self,
        batch: &RowBatch,
        who: &Principal,
        seen_version: MapVersion,
        deadline: BootTime,
    ) -> Result<Option<RowBatch>, ErrorBody> {
        // The writer may have a newer catalog, in which this generation has become current.
        self.ctx.wait_version(seen_version, deadline.since(self.ctx.now()) / 2).await?;
        let (state, id) = (self.ctx.state(), batch.group());
        let Some(current) = state.catalog.successor(id).filter(|_| state.catalog.is_retired(id)) else {
            return Ok(None);
        };
        let previous = known_group(&state, id)?;
        state.catalog.may_write(who, id)?;
        batch.check(previous, i64::MAX)?;
        let retarget = Retarget::new(batch, previous, current);
        // Earlier Python clients repeat a write when they find a new ID, which would count events twice.
        let can_redirect = retarget.is_complete() && !previous.has_aggregates();
        retarget.apply(batch).ok().filter(|_| can_redirect).map(Some).ok_or_else(|| replaced(previous))
    }

    /// The copy to log together with a batch, if a generation is staged.
    pub(crate) async fn prepare_copy(
        &self,
        hosted: &HostedReplica,
        batch: &RowBatch,
        deadline: BootTime,
    ) -> Result<Option<(Retarget, RowBatch)>, ErrorBody> {
        let state = self.table.catalog_for(hosted, batch.group(), deadline).await?;
        if state.catalog.is_retired(batch.group()) {
            let switched = ErrorBody::new(ErrorCode::NotReady, "the feature group has just switched generations");
            return Err(ErrorBody { leader: Some(self.ctx.info.id), ..switched });
        }
        self.copy_for_successor(hosted, &state, batch, deadline).await
    }

    /// Writes the copy that a write's log entry lacks, if any. Call it before acknowledging a write during which the
    /// partition's schema has changed.
    pub(crate) async fn complete_copy(
        &self,
        hosted: &HostedReplica,
        write: PendingWrite,
        deadline: BootTime,
    ) -> Result<(), ErrorBody> {
        let completed: Result<(), ErrorBody> = async {
            let batch = RowBatch::parse(write.rows)?;
            let state = self.table.catalog_for(hosted, batch.group(), deadline).await?;
            match self.copy_for_successor(hosted, &state, &batch, deadline).await? {
                Some((_, batch)) if Some(batch.group()) != write.copied_to => {
                    let command = Command::Write { stamp_us: self.clock.stamp(hosted).us, step: None, batch };
                    let command = if state.cluster_version >= EXACT_VERSION { command.exact() } else { command };
                    self.table.commit(hosted, command, deadline).await
                }
                _ => Ok(()),
            }
        }
        .await;
        completed.map_err(|error| ErrorBody::new(ErrorCode::OutcomeUnknown, error.message))
    }

    async fn copy_for_successor(
        &self,
        hosted: &HostedReplica,
        state: &ClusterMetadata,
        batch: &RowBatch,
        deadline: BootTime,
    ) -> Result<Option<(Retarget, RowBatch)>, ErrorBody> {
        let (catalog, id) = (&state.catalog, batch.group());
        // Log the schemas of all other generations, including the previous one. Its retirement must precede this write
        // in the log, so that linearizable reads see it.
        for other in Vec::from_iter(catalog.other_generations(id)) {
            self.table.log_schema(hosted, other, deadline).await?;
        }
        let Some(to) = catalog.successor(id).filter(|_| !planted!(SkipStagedCopy)) else { return Ok(None) };
        let from = known_group(state, id)?;
        let cannot_copy = |why: String| {
            let message = format!(
                "{} is being restored or rebuilt, and this write cannot be carried over: {why}",
                to.full_name()
            );
            ErrorBody::new(ErrorCode::Conflict, message)
        };
        let staged = catalog.generations(id).and_then(|of| of.staged.as_ref());
        if staged.is_some_and(|staged| staged.id == to.id && staged.is_rebuild()) && batch.has_origins(from) {
            // The rebuild reads these events from Kafka or history, in order, so they are not copied. They are rejected
            // with a retryable error during its final catch-up round.
            if !state.is_paused_for(to.id, self.clock.cluster_time_us()) {
                return Ok(None);
            }
            let paused = ErrorBody::new(ErrorCode::NotReady, format!("a rebuild of {} is finishing", to.full_name()));
            return Err(ErrorBody { leader: Some(self.ctx.info.id), retry_after_ms: PAUSE_RETRY_MS, ..paused });
        }
        let has_checkpoints = catalog.hidden(to.id).is_some_and(|hidden| !hidden.sources.is_empty());
        let sources_continue = staged.is_some_and(|staged| staged.id == to.id && staged.is_load()) && !has_checkpoints;
        if batch.has_origins(from) && !sources_continue {
            // Sources replay these events after the switch. A copy would raise its key's offset, and the key would then
            // skip the replayed events.
            let sources = catalog.sources_of(id).chain(catalog.sources_of(to.id));
            let streams = Vec::from_iter(sources.map(|source| {
                let options = catalog.source_options(&source.definition).cloned().unwrap_or_default();
                SourceStreams::new(&source.definition.topic, Some(&StreamName::of(&options)), options.has::<Explode>())
            }));
            return if is_from_sources(batch, &streams) {
                Ok(None)
            } else {
                Err(cannot_copy("its events have offsets".into()))
            };
        }
        let mut retarget = Retarget::new(batch, from, to);
        if !catalog.is_retired(id) {
            retarget.schema_version = COPY_SCHEMA;
        }
        let copy = retarget.apply(batch).map_err(|error| cannot_copy(error.to_string()))?;
        copy.check(to, i64::MAX).map_err(|error| cannot_copy(error.message))?;
        // A restored row is merged with the events that its key has received meanwhile, so none of those may also be in
        // the backup.
        let restore = staged.and_then(|staged| staged.fill).filter(|fill| fill.cause == Cause::Restore);
        if let Some(fill) = restore.filter(|_| to.is_filling() && to.has_event_id()) {
            let saved_us = fill.origin.map_or(fill.data_as_of_us, |origin| origin.finished_us);
            let (batch, copy) = (batch.clone(), copy.clone());
            if (0..batch.rows()).any(|row| batch.event_time(row) <= saved_us)
                || hosted.with_loaded_rows(move |rows| rows.repeats_uncopied(&batch, &copy)).await?
            {
                return Err(cannot_copy("the backup may have its events; send them again after the restore".into()));
            }
        }
        Ok(Some((retarget, copy)))
    }
}

/// Whether all events of a batch come from these sources. Its last column holds their origins (stream and offset).
fn is_from_sources(batch: &RowBatch, sources: &[SourceStreams]) -> bool {
    let origins = batch.column(batch.columns().len() - 1);
    let streams = (0..batch.rows()).filter_map(|row| origins.value(row)?.first_chunk().copied());
    let mut unknown = BTreeSet::from_iter(streams.map(u64::from_be_bytes));
    (0..SOURCE_PARTITIONS_MAX as i32).any(|partition| {
        sources.iter().for_each(|source| _ = unknown.remove(&source.record(partition, 0, 0).stream));
        unknown.is_empty()
    })
}

/// Rejects rows for the fill (initial load) of a generation that has been sealed, such as those of a task that outlived
/// its job.
pub(crate) fn check_fill(state: &ClusterMetadata, batch: &RowBatch) -> Result<(), ErrorBody> {
    let id = batch.group();
    if batch.schema_version() == FILL_SCHEMA
        && let Some(of) = state.catalog.generations(id)
        && of.staged.iter().chain(&of.previous).chain([&of.current]).any(|one| one.id == id && one.is_load())
        && !known_group(state, id)?.is_filling()
    {
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("this replacement of {} has finished", of.name)));
    }
    Ok(())
}
