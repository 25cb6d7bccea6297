//! Applies [generation](stoa_protocol::generation) commands, and transfers consumers and checkpoints at a switch.

use stoa_catalog::KnownSource;
use stoa_protocol::backup::RestoreSource;
use stoa_protocol::generation::{Cause, GenerationCommand};
use stoa_protocol::source::StartPosition;
use stoa_protocol::versions::RECOVERY_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};

use crate::ClusterMetadata;
use crate::backups::BACKUPS;

const UNSAFE_CHECKPOINTS: &str = "a rollback returned to checkpoints from before a recovery, or at which the source \
    had stopped; rewind it to a time before that, or resume it to accept missing rows";

impl ClusterMetadata {
    pub(crate) fn change_generation(&mut self, command: &GenerationCommand, now_us: i64) -> Result<(), ErrorBody> {
        let before = self.clone();
        let sources = |group| before.catalog.sources_of(group).map(|of| before.saved_source(of, now_us)).collect();
        let (catalog, mut context) = self.catalog_and_context();
        match command {
            GenerationCommand::Stage((entry, fill)) => {
                let mut fill = *fill;
                fill.started_us = now_us;
                catalog.stage(entry, fill, &mut context)?;
            }
            GenerationCommand::StageLoad((id, fill)) => {
                before.check_not_restoring(*id)?;
                let mut fill = *fill;
                fill.started_us = now_us;
                if fill.cause == Cause::Replace {
                    fill.data_as_of_us = now_us;
                }
                catalog.stage_load(*id, fill, &mut context)?;
                if fill.cause == Cause::History && catalog.group(*id).is_some_and(|of| of.group.has_aggregates()) {
                    catalog.save_checkpoints(*id, sources(*id));
                }
            }
            GenerationCommand::Rebuild(step) => self.apply_rebuild(step, now_us)?,
            GenerationCommand::Restore(step) => self.apply_restore_step(step, now_us)?,
            GenerationCommand::Describe((id, fill)) => catalog.describe_fill(*id, *fill, now_us),
            GenerationCommand::Seal(id) => catalog.seal(*id)?,
            GenerationCommand::Discard(id) => catalog.discard(*id),
            GenerationCommand::Switch(activation) => {
                catalog.switch(activation, (now_us, &sources), &mut context)?;
                let mut backups = self.backups();
                for (id, start) in &activation.generations {
                    self.transfer_consumers(&before, *id);
                    let fill = self.catalog.generations(*id).and_then(|of| of.current.fill);
                    if fill.is_some_and(|fill| fill.cause.is_load()) {
                        self.continue_sources(&before, *id, now_us)?;
                    }
                    if fill.is_some_and(|fill| fill.cause == Cause::Mirror) {
                        self.inherit_grace(&before.catalog, *id);
                    }
                    // A mirror has its own record of what is readable.
                    let in_place = fill.filter(|fill| start.is_none() && fill.cause != Cause::Mirror);
                    backups.restoring.extend(in_place.map(|fill| (*id, fill.input)));
                }
                self.fields.set(BACKUPS, Some(&backups));
            }
            GenerationCommand::Rollback(id) => {
                if !self.catalog.rollback_keeps_definitions(self.cluster_version) {
                    self.exchange_sources(*id)?;
                }
                let (catalog, mut context) = self.catalog_and_context();
                catalog.roll_back(*id, (now_us, &sources), &mut context)?;
                self.transfer_consumers(&before, *id);
                let saved = before.catalog.hidden(*id).map_or(&[][..], |hidden| &hidden.sources);
                for source in self.catalog.clone().sources_of(*id) {
                    self.restore_source(&self.position_after_rollback(source, saved, now_us))?;
                }
                for source in self.catalog.clone().sources_of(*id) {
                    if saved.iter().any(|(_, saved)| saved.paused && saved.name == source.definition.full_name()) {
                        self.catalog.stop_source(source.epoch, UNSAFE_CHECKPOINTS);
                    }
                }
            }
            _ => unreachable!("the protocol crate is from the same release"),
        }
        Ok(())
    }

    pub(crate) fn check_not_restoring(&self, id: FeatureGroupId) -> Result<(), ErrorBody> {
        let is_restoring = self.is_restoring(id) || self.catalog.generations(id).is_some_and(|of| of.is_restoring());
        let Some(known) = self.catalog.group(id).filter(|_| is_restoring) else { return Ok(()) };
        let message = format!("a restore of {} has not finished; see `stoa status`", known.group.full_name());
        Err(ErrorBody::new(ErrorCode::Conflict, message))
    }

    /// A load's generation has copies of all that the sources wrote meanwhile, so they keep their checkpoints.
    /// Aggregates that are filled from history get no such copies, and their sources return to the start of the fill.
    pub(crate) fn continue_sources(&mut self, before: &Self, to: FeatureGroupId, now_us: i64) -> Result<(), ErrorBody> {
        for source in before.catalog.sources_of(before.catalog.generations(to).expect("it was hidden").current.id) {
            let saved = match before.catalog.hidden(to).filter(|hidden| !hidden.sources.is_empty()) {
                Some(hidden) => self.position_after_rollback(source, &hidden.sources, now_us),
                None => RestoreSource { paused: source.paused, ..before.saved_source(source, now_us).1 },
            };
            self.restore_source(&saved)?;
            if let Some((reason, new)) = source.stopped.as_ref().zip(self.catalog.source(&saved.name)) {
                self.catalog.stop_source(new.epoch, reason);
            }
        }
        Ok(())
    }

    /// Moves consumers and history to the generation `to`. Generations share their logs, so consumers keep their
    /// positions.
    pub(crate) fn transfer_consumers(&mut self, before: &Self, to: FeatureGroupId) {
        let from = before.catalog.generations(to).expect("it was hidden").current.id;
        self.followers.iter_mut().filter(|consumer| consumer.group == from).for_each(|consumer| consumer.group = to);
        self.records.move_history(from, to);
        // A rollback must not serve half of a restore as if it were complete.
        if before.is_restoring(from) {
            self.catalog.discard(from);
        }
    }

    pub(crate) fn saved_source(&self, source: &KnownSource, now_us: i64) -> (String, RestoreSource) {
        let status = self.progress.status(source, now_us);
        let taken_us = now_us.saturating_sub(if self.keeps_source_delays() { status.delay_us(now_us) } else { 0 });
        let checkpoints = status.partitions.iter().map(|partition| partition.progress.checkpoint).collect();
        let name = source.definition.full_name();
        (
            status.definition.topic,
            RestoreSource { name, start: source.start, paused: source.stopped.is_some(), taken_us, checkpoints },
        )
    }

    fn position_after_rollback(
        &self,
        source: &KnownSource,
        saved: &[(String, RestoreSource)],
        now_us: i64,
    ) -> RestoreSource {
        let name = source.definition.full_name();
        let saved = saved.iter().find(|(topic, saved)| *topic == source.definition.topic && saved.name == name);
        let (start, checkpoints) =
            saved.map_or((source.start, Vec::new()), |(_, of)| (of.start, of.checkpoints.clone()));
        // `Latest` would skip the records since the switch.
        let start =
            if start == StartPosition::Latest && checkpoints.is_empty() { StartPosition::Earliest } else { start };
        let taken_us = saved.filter(|_| self.keeps_source_delays()).map_or(now_us, |(_, of)| of.taken_us);
        RestoreSource { name, start, paused: source.paused, taken_us, checkpoints }
    }

    /// Workers need the age of a checkpoint to tell whether a compacted topic still has all deletes after it.
    fn keeps_source_delays(&self) -> bool {
        self.cluster_version >= RECOVERY_VERSION
    }
}

#[cfg(test)]
mod tests;
