//! Applies the steps of [rebuilds](stoa_protocol::rebuild).

use stoa_protocol::backup::RestoreSource;
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::generation::{Activation, Cause, Fill};
use stoa_protocol::offline::{EMPTY_INPUT, Unserved};
use stoa_protocol::rebuild::{Handover, PAUSE_MARGIN_US, PAUSE_US_MAX, RebuildCommand, RebuildStep, Redefinition};
use stoa_protocol::tagged::Tag;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};

use crate::{ClusterMetadata, reject};

pub(crate) const REBUILDS: Tag<Rebuilds> = Tag::new(80);

#[derive(Default)]
pub(crate) struct Rebuilds {
    all: Vec<Rebuild>,
}
stoa_protocol::wire_struct!(Rebuilds { all: list });

/// A hidden generation that a rebuild has staged or retired.
struct Rebuild {
    id: FeatureGroupId,
    /// The sources as they will be when it becomes current.
    sources: Redefinition,
    /// While it is staged: see `Catalog::rebuild_basis`.
    basis: u64,
    paused_until_us: i64,
}
stoa_protocol::wire_struct!(Rebuild { id, sources, basis, paused_until_us });

impl ClusterMetadata {
    /// Whether events with origins have to wait for the switch to this staged generation.
    pub fn is_paused_for(&self, staged: FeatureGroupId, now_us: i64) -> bool {
        self.rebuild(staged).is_some_and(|rebuild| now_us < rebuild.paused_until_us)
    }

    /// Checks the size that the project's definitions would have after a rebuild. Any other error is left to the
    /// command that stages it.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`].
    pub fn check_rebuild_size(&self, id: FeatureGroupId, change: &Redefinition, now_us: i64) -> Result<(), ErrorBody> {
        let mut next = self.clone();
        let staged = next.stage_rebuild(id, Fill::new(Cause::Rebuild, 0, now_us), change).ok();
        match staged.and_then(|()| Some(next.catalog.successor(id)?.id)) {
            Some(staged) if next.switch_to_rebuilt(staged, None, now_us).is_ok() => {
                next.catalog.check_definition_sizes(&Vec::from_iter(&change.definitions), &self.catalog)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn apply_rebuild(&mut self, (id, command): &RebuildStep, now_us: i64) -> Result<(), ErrorBody> {
        match command {
            RebuildCommand::Stage((input, change)) => {
                self.check_served(*id)?;
                return self.stage_rebuild(*id, Fill::new(Cause::Rebuild, *input, now_us), change);
            }
            RebuildCommand::Redefine(change) => return self.redefine_offline(*id, change, now_us),
            _ => {}
        }
        let found = self.rebuild(*id).zip(self.catalog.generations(*id)).filter(|_| !self.catalog.is_retired(*id));
        let Some((rebuild, generations)) = found else {
            return reject(ErrorCode::NotFound, "the generation of this rebuild was discarded; run it again");
        };
        let (name, current) = (generations.name.clone(), generations.current.id);
        self.check_served(current)?;
        let changed = || {
            reject(
                ErrorCode::Conflict,
                format!("{name} or one of its sources changed during the rebuild; run it again"),
            )
        };
        if rebuild.basis != self.catalog.rebuild_basis(current) {
            return changed();
        }
        match command {
            RebuildCommand::Pause(us) => {
                self.catalog.fence_generation(current);
                self.put_rebuild(Rebuild { paused_until_us: now_us + (*us).clamp(0, PAUSE_US_MAX), ..rebuild });
            }
            RebuildCommand::KeepArchived(newest_us) => {
                self.keep_correction((current, *id), &rebuild.sources, *newest_us)
            }
            RebuildCommand::Switch(Handover { start, sources, .. }) => {
                if now_us + PAUSE_MARGIN_US > rebuild.paused_until_us {
                    return reject(
                        ErrorCode::Conflict,
                        format!("the rebuild of {name} switched too late; run it again"),
                    );
                }
                self.switch_to_rebuilt(*id, Some(start.clone()), now_us)?;
                for source in self.catalog.clone().sources_of(*id) {
                    let read = sources.iter().find(|read| read.name == source.definition.full_name());
                    let Some(read) = read else { return changed() };
                    self.restore_source(&RestoreSource { paused: source.paused, taken_us: now_us, ..read.clone() })?;
                }
            }
            _ => unreachable!("the protocol crate is from the same release"),
        }
        Ok(())
    }

    /// Call it before a hidden generation becomes current. Keeps the replaced definitions for a rollback.
    pub(crate) fn exchange_sources(&mut self, id: FeatureGroupId) -> Result<(), ErrorBody> {
        if let Some(rebuild) = self.rebuild(id) {
            let sources = self.catalog.exchange_sources(&rebuild.sources)?;
            self.put_rebuild(Rebuild {
                id: self.catalog.current_generation(id),
                sources,
                basis: 0,
                paused_until_us: 0,
            });
        }
        Ok(())
    }

    /// Forgets the generations that are no longer hidden.
    pub(crate) fn prune_rebuilds(&mut self) {
        let mut all = self.rebuilds();
        all.retain(|rebuild| self.catalog.hidden(rebuild.id).is_some());
        self.fields.set(REBUILDS, (!all.is_empty()).then_some(&Rebuilds { all }));
    }

    /// To an archiver, this looks like the switch that emptied the feature group, so its history keeps every row.
    fn redefine_offline(&mut self, id: FeatureGroupId, change: &Redefinition, now_us: i64) -> Result<(), ErrorBody> {
        let current = self.catalog.group(id).map(|known| known.group.clone());
        let Some(current) = current.filter(|group| self.unserved(group) == Some(Unserved::Offline)) else {
            return reject(ErrorCode::Conflict, "the feature group has changed or gone online; run the rebuild again");
        };
        self.stage_rebuild(id, Fill::new(Cause::Rebuild, EMPTY_INPUT, now_us), change)?;
        let (before, empty) = (self.clone(), self.catalog.successor(id).expect("it was staged").id);
        self.switch_to_rebuilt(empty, None, now_us)?;
        self.loads.move_tables(&current, empty);
        self.continue_sources(&before, empty, now_us)
    }

    fn stage_rebuild(&mut self, id: FeatureGroupId, mut fill: Fill, change: &Redefinition) -> Result<(), ErrorBody> {
        let Some(current) = self.catalog.group(id) else {
            return reject(ErrorCode::NotFound, "the feature group was replaced or dropped; run the rebuild again");
        };
        self.check_not_restoring(id)?;
        let (entry, mut sources) = (self.catalog.rebuild_entry(current, change)?, change.clone());
        sources.definitions.retain(|one| matches!(one, stoa_protocol::catalog::Definition::Source(_)));
        fill.started_us = fill.data_as_of_us;
        let (catalog, mut context) = self.catalog_and_context();
        catalog.stage(&entry, fill, &mut context)?;
        let (staged, basis) = (catalog.successor(id).expect("it was staged").id, catalog.rebuild_basis(id));
        self.put_rebuild(Rebuild { id: staged, sources, basis, paused_until_us: 0 });
        // A view or source that does not fit is reported before the fill.
        self.clone().switch_to_rebuilt(staged, None, fill.started_us)
    }

    fn switch_to_rebuilt(
        &mut self,
        id: FeatureGroupId,
        start: Option<ChangePosition>,
        now_us: i64,
    ) -> Result<(), ErrorBody> {
        let (before, mut activation) = (self.clone(), Activation::default());
        let sources = |group| before.catalog.sources_of(group).map(|of| before.saved_source(of, now_us)).collect();
        activation.generations.push((id, start));
        self.exchange_sources(id)?;
        let (catalog, mut context) = self.catalog_and_context();
        let reworded =
            |error: ErrorBody| reject(error.code, error.message.replace("restored schema", "new definition"));
        catalog.switch(&activation, (now_us, &sources), &mut context).or_else(reworded)?;
        self.transfer_consumers(&before, id);
        Ok(())
    }

    fn rebuilds(&self) -> Vec<Rebuild> {
        self.fields.value(REBUILDS).ok().flatten().unwrap_or_default().all
    }

    fn rebuild(&self, id: FeatureGroupId) -> Option<Rebuild> {
        self.rebuilds().into_iter().find(|rebuild| rebuild.id == id)
    }

    fn put_rebuild(&mut self, rebuild: Rebuild) {
        let mut all = self.rebuilds();
        all.retain(|other| other.id != rebuild.id);
        all.push(rebuild);
        self.fields.set(REBUILDS, Some(&Rebuilds { all }));
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::catalog::{Definition, GroupDefinition};
    use stoa_protocol::federation::{ClusterInfo, Contact, FederationCommand, LocationDefinition, Membership};
    use stoa_protocol::generation::GenerationCommand;
    use stoa_protocol::source::{SourceDefinition, StartPosition};
    use stoa_protocol::versions::MEMBER_ROLLBACK_VERSION;
    use stoa_protocol::{ClusterId, MapVersion, OnExpired, Ttl};

    use super::*;
    use crate::MetadataCommand;
    use crate::command::Definitions;
    use crate::sources::tests::{status, with_source};

    const TTL: Ttl = Ttl { after_us: 1_000_000, on_expired: OnExpired::Expire };

    /// Changes the source's event time in a rebuild, and then adds a TTL. Returns the previous generation.
    fn rebuild(state: &mut ClusterMetadata) -> FeatureGroupId {
        let known = state.catalog.groups().next().unwrap().clone();
        let (old, mut change) = (known.group.id, Redefinition::default());
        let source = SourceDefinition { event_time: Some("sold_at".into()), ..status(state).definition };
        change.definitions.push(Definition::Source(source));
        // Staged directly, because the command accepts only feature groups with aggregates.
        let entry = state.catalog.export(Definition::Group(known.definition.clone())).unwrap();
        let (catalog, mut context) = state.catalog_and_context();
        catalog.stage(&entry, Fill::new(Cause::Rebuild, 1, 0), &mut context).unwrap();
        let id = catalog.successor(old).unwrap().id;
        catalog.seal(id).unwrap();
        state.put_rebuild(Rebuild { id, sources: change, basis: 0, paused_until_us: 0 });
        let start = ChangePosition::start(state.map.cluster, id, &state.map.sets[0]);
        state.switch_to_rebuilt(id, Some(start), 0).unwrap();
        let definitions = vec![Definition::Group(GroupDefinition { ttl: Some(TTL), ..known.definition })];
        state.apply(&MetadataCommand::Define(Definitions { definitions })).unwrap();
        old
    }

    fn join(state: &mut ClusterMetadata) {
        let info = |name: &str, id| ClusterInfo { name: name.into(), id, seeds: vec![], contact: Contact::default() };
        let (home, member) = (info("home", ClusterId(77)), info("ranking", state.map.cluster));
        let locations = vec![LocationDefinition { project: "shop".into(), cluster: "ranking".into(), mirrors: vec![] }];
        let membership = Membership { federation: 9, home, member, revision: MapVersion(0), locations };
        state.apply(&MetadataCommand::Federate(FederationCommand::Join(membership).into())).unwrap();
    }

    #[test]
    fn a_rollback_keeps_the_definitions_only_in_an_upgraded_member() {
        let version = MEMBER_ROLLBACK_VERSION;
        for (cluster_version, is_member, keeps) in
            [(version, true, true), (version - 1, true, false), (version, false, false)]
        {
            let mut state = ClusterMetadata { cluster_version, ..with_source(StartPosition::Latest) };
            let old = rebuild(&mut state);
            if is_member {
                join(&mut state);
            }
            state.apply(&MetadataCommand::Generation((GenerationCommand::Rollback(old), 100))).unwrap();

            let group = &state.catalog.group(old).unwrap().group;
            assert_eq!(group.ttl, keeps.then_some(TTL));
            assert_eq!(state.ttl_graces().extension_us(group) > 0, keeps);
            assert_eq!(status(&state).definition.event_time.as_deref(), keeps.then_some("sold_at"));
        }
    }
}
