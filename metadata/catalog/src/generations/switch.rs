//! Stages, seals, activates and discards generations. After an error, the catalog must be discarded.

use stoa_protocol::backup::{CatalogEntry, RestoreSource};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::{ExtensionMap, Extensions};
use stoa_protocol::generation::{Activation, Cause, FILL_SCHEMA, FILLING_HORIZON_US, Fill, Generation};
use stoa_protocol::versions::MEMBER_ROLLBACK_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};

use crate::context::ApplyContext;
use crate::definitions::extensions::set_checks;
use crate::error::{bad_request, reject};
use crate::federation::can_become;
use crate::state::{Catalog, HiddenGeneration, KnownGroup, subject_of};

impl Catalog {
    /// Adds a staged generation, unless there is one for the same input and definition.
    ///
    /// # Errors
    /// If the feature group is missing, has another entity or accepts no writes here, or the definition is invalid.
    pub fn stage(&mut self, entry: &CatalogEntry, fill: Fill, context: &mut ApplyContext<'_>) -> Result<(), ErrorBody> {
        let Definition::Group(definition) = &entry.definition else {
            return bad_request("only feature groups can be staged");
        };
        let current = self.find_group(&definition.project, &definition.name, definition.version)?.clone();
        self.check_cause(&current, fill.cause)?;
        if definition.entity != current.entity.name {
            return reject(ErrorCode::Conflict, format!("{} has another entity", current.full_name()));
        }
        if let Some(staged) = self.generations(current.id).and_then(|of| of.staged.as_ref())
            && staged.fill.is_some_and(|known| (known.cause, known.input) == (fill.cause, fill.input))
            && self.stored_group(staged.id).is_some_and(|known| known.definition == *definition)
        {
            return Ok(());
        }
        let mut scratch = self.clone();
        scratch.detach_group(current.id);
        scratch.define_group(definition, None, context)?;
        let group = FeatureGroup {
            set: current.set,
            schema_version: FILL_SCHEMA,
            // A mirror must drop a tombstone when its source does.
            late_horizon_us: if fill.cause == Cause::Mirror { definition.late_horizon_us } else { FILLING_HORIZON_US },
            ..scratch.find_group(&definition.project, &definition.name, definition.version)?.clone()
        };
        self.fence_generation(current.id);
        self.update_generations(&current, |generations| {
            generations.summary.staged = Some(Generation::new(group.id, Some(fill)));
            let (known, about) = (KnownGroup { definition: definition.clone(), group }, entry.about.clone());
            generations.hidden.push(HiddenGeneration {
                known,
                about,
                extensions: Extensions::default(),
                sources: Vec::new(),
            });
        });
        Ok(())
    }

    /// Raises the schema version of a current generation, so that no leader writes to it with an older catalog.
    pub fn fence_generation(&mut self, id: FeatureGroupId) {
        let (first, known) = (self.unfenced(self.groups[&id].group.clone()).schema_version, self.fenced(id));
        let group = known.group.clone();
        self.put_group(known);
        self.update_generations(&group, |generations| generations.fences = Some((first, group.schema_version)));
    }

    /// Stages a generation with the definition of the current one, whose annotations and grants apply to it.
    ///
    /// # Errors
    /// If `id` is not a current generation, or its feature group accepts no writes here.
    pub fn stage_load(
        &mut self,
        id: FeatureGroupId,
        fill: Fill,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        if !fill.cause.is_load() {
            return bad_request(format!("a {} is not a load", fill.cause.name()));
        }
        let Some(current) = self.group(id) else { return no_longer(id, "current") };
        let definition = Definition::Group(current.definition.clone());
        let entry = CatalogEntry { definition, group: None, about: None, grants: Vec::new(), keys: Vec::new() };
        self.stage(&entry, fill, context)
    }

    /// Saves source checkpoints with the generation that is staged for `id`, unless it already has some.
    pub fn save_checkpoints(&mut self, id: FeatureGroupId, sources: Vec<(String, RestoreSource)>) {
        let Some(staged) = self.successor(id).cloned() else { return };
        self.update_generations(&staged, |generations| {
            let hidden = generations.hidden.iter_mut().find(|hidden| hidden.known.group.id == staged.id);
            if let Some(hidden) = hidden.filter(|hidden| hidden.sources.is_empty()) {
                hidden.sources = sources;
            }
        });
    }

    /// Gives a staged generation the schema that readers will use. A replica that has logged it has all the rows.
    ///
    /// # Errors
    /// If the generation was discarded.
    pub fn seal(&mut self, id: FeatureGroupId) -> Result<(), ErrorBody> {
        let KnownGroup { definition, group } = self.staged(id)?.1.known;
        self.update_generations(&group, |generations| {
            for group in generations.hidden.iter_mut().map(|of| &mut of.known.group).filter(|of| of.id == id) {
                (group.schema_version, group.late_horizon_us) = (FILL_SCHEMA + 1, definition.late_horizon_us);
            }
        });
        Ok(())
    }

    /// Makes sealed generations current. `sources` gives the checkpoints to keep with a retired generation.
    ///
    /// # Errors
    /// If one was discarded or is not sealed, or a view or source does not fit its schema.
    pub fn switch(
        &mut self,
        activation: &Activation,
        (now_us, sources): (i64, &SourcesOf<'_>),
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        for (id, start) in &activation.generations {
            if start.is_none() {
                self.seal(*id)?;
            }
            let (mut next, hidden) = self.staged(*id)?;
            if hidden.known.group.is_filling() {
                return bad_request(format!("generation {id} has not been sealed"));
            }
            next.start.clone_from(start);
            let (fill, mut entry) = (next.fill.unwrap_or_default(), entry_of(&hidden));
            if let Some(given) = activation.entries.iter().find(|given| given.definition == entry.definition) {
                (entry.about, entry.grants) = (given.about.clone(), given.grants.clone());
            }
            let retired = self.activate(next, fill, &entry, (now_us, sources), context)?;
            match fill.cause {
                Cause::Rebuild => self.set_extensions(&entry.definition, &activation.extensions)?,
                _ => self.set_restored_extensions(&entry.definition, &activation.extensions)?,
            };
            if start.is_none() || fill.cause == Cause::Mirror {
                self.discard(retired);
            }
        }
        Ok(())
    }

    /// Swaps the previous generation with the current one. Access rules, grants, checks and `personal` marks do not
    /// change. In a federation member, neither does the definition.
    ///
    /// # Errors
    /// If `id` is not a previous generation, one is staged, or a view or source does not fit its schema.
    pub fn roll_back(
        &mut self,
        id: FeatureGroupId,
        (now_us, sources): (i64, &SourcesOf<'_>),
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        if self.rollback_keeps_definitions(context.cluster_version) {
            self.redefine_previous(id, context)?;
        }
        let found = self.generations(id).zip(self.hidden(id)).filter(|_| self.is_retired(id));
        let Some((generations, hidden)) = found else { return no_longer(id, "previous") };
        if let Some(staged) = &generations.staged {
            let (name, what) = (&generations.name, if staged.is_load() { "replacement" } else { "restore" });
            let what = if staged.is_rebuild() { "rebuild" } else { what };
            let message = format!(
                "a {what} of {name} has not finished; run it again, or cancel it with `stoa rollback {name} --discard staged`"
            );
            return reject(ErrorCode::Conflict, message);
        }
        let mut fill = Fill::new(Cause::Rollback, 0, generations.retired_us().unwrap_or(now_us));
        fill.started_us = now_us;
        let mut options = hidden.extensions.clone();
        set_checks(&mut options, &self.checks(&hidden.known.group));
        let extensions = ExtensionMap::from([(subject_of(&hidden.known.group), options)]);
        let (next, entry) = (generations.previous.clone().expect("it is retired"), entry_of(hidden));
        self.activate(next, fill, &entry, (now_us, sources), context)?;
        self.set_restored_extensions(&entry.definition, &extensions).map(drop)
    }

    /// Deletes a staged or previous generation, if there is one with this ID.
    pub fn discard(&mut self, id: FeatureGroupId) {
        if let Some(group) = self.hidden(id).map(|hidden| hidden.known.group.clone()) {
            self.update_generations(&group, |generations| {
                generations.summary.staged.take_if(|staged| staged.id == id);
                generations.summary.previous.take_if(|previous| previous.id == id);
            });
        }
    }

    /// Call after a recovery, when hidden generations may lack rows. Deletes the staged ones, and marks saved
    /// checkpoints as unsafe.
    pub fn invalidate_hidden(&mut self) {
        for id in Vec::from_iter(self.current_ids.keys().copied()) {
            let group = self.stored_group(id).expect("it is hidden").group.clone();
            self.update_generations(&group, |generations| {
                generations.summary.staged.take_if(|staged| staged.id == id);
                generations.hidden.iter_mut().flat_map(|of| &mut of.sources).for_each(|(_, saved)| saved.paused = true);
            });
        }
    }

    /// Records that the restore which switched to this generation has finished.
    pub fn finish_generation(&mut self, id: FeatureGroupId) {
        if let Some(known) = self.group(id).filter(|_| self.generations(id).is_some()).cloned() {
            self.update_generations(&known.group, |generations| generations.summary.is_unfinished = false);
        }
    }

    /// Whether a rollback leaves the definitions of a feature group and its sources as the home cluster has set them.
    pub fn rollback_keeps_definitions(&self, cluster_version: u32) -> bool {
        cluster_version >= MEMBER_ROLLBACK_VERSION && self.federation().is_some_and(|of| !of.is_home())
    }

    /// Gives a previous generation the current definition.
    fn redefine_previous(&mut self, id: FeatureGroupId, context: &mut ApplyContext<'_>) -> Result<(), ErrorBody> {
        let Some(mut hidden) = self.hidden(id).filter(|_| self.is_retired(id)).cloned() else { return Ok(()) };
        let KnownGroup { definition, group } = KnownGroup::clone(&self.groups[&self.current_ids[&id]]);
        if !can_become(&hidden.known.definition, &definition) {
            let message = format!(
                "the previous generation of {} does not fit the current schema, which only the home cluster can change",
                group.full_name()
            );
            return reject(ErrorCode::Conflict, message);
        }
        // Without annotations of its own, it takes over the current ones.
        hidden.about = None;
        hidden.extensions = self.extensions(&subject_of(&group)).cloned().unwrap_or_default();
        let mut scratch = self.clone();
        scratch.detach_group(group.id);
        scratch.put_group(hidden.known);
        scratch.put_copied_group(&definition, context)?;
        hidden.known = KnownGroup::clone(&scratch.groups[&id]);
        self.update_generations(&group, |generations| {
            generations.hidden.retain(|of| of.known.group.id != id);
            generations.hidden.push(hidden);
        });
        Ok(())
    }

    /// Returns the ID of the retired generation.
    fn activate(
        &mut self,
        next: Generation,
        fill: Fill,
        entry: &CatalogEntry,
        (now_us, sources): (i64, &SourcesOf<'_>),
        context: &mut ApplyContext<'_>,
    ) -> Result<FeatureGroupId, ErrorBody> {
        let known = self.fenced(self.current_ids[&next.id]);
        let (old, subject) = (known.group.clone(), subject_of(&known.group));
        self.check_cause(&old, fill.cause)?;
        if fill.cause == Cause::Mirror
            && self.federation().is_some_and(|federation| federation.is_home())
            && self.stored_group(next.id).is_none_or(|staged| staged.definition != known.definition)
        {
            return reject(ErrorCode::Conflict, format!("{} was changed while its mirror was filled", old.full_name()));
        }
        if fill.cause.is_load()
            && fill.cause != Cause::Rebuild
            && self.stored_group(next.id).is_none_or(|staged| staged.definition != known.definition)
        {
            let message = format!("the definition of {} changed during the replacement; run it again", old.full_name());
            return reject(ErrorCode::Conflict, message);
        }
        let (about, extensions) = (self.about(&subject).cloned(), self.extensions(&subject).cloned());
        let retired =
            HiddenGeneration { known, about, extensions: extensions.unwrap_or_default(), sources: sources(old.id) };
        let history = self.history(old.id).cloned();
        self.restore_as(entry, self.stored_group(next.id).cloned(), context)?;
        // The rows of a load are in the change stream, so an archiver that starts later has missed nothing.
        let was_loaded = next.is_load() || self.generations(old.id).is_some_and(|of| of.current.is_load());
        if let Some(mut history) =
            history.filter(|_| was_loaded && (fill.cause.is_load() || fill.cause == Cause::Rollback))
        {
            history.group = next.id;
            self.put_history(history);
        }
        self.update_generations(&old, |generations| {
            (generations.summary.staged, generations.fences) = (None, None);
            generations.summary.switch(next, fill, now_us);
            generations.hidden.push(retired);
        });
        Ok(old.id)
    }

    /// A current generation with its next schema version. That goes through every partition's log, where it stops a
    /// leader whose catalog is behind.
    fn fenced(&self, id: FeatureGroupId) -> KnownGroup {
        let mut known = KnownGroup::clone(&self.groups[&id]);
        known.group.schema_version += 1;
        known
    }

    fn staged(&self, id: FeatureGroupId) -> Result<(Generation, HiddenGeneration), ErrorBody> {
        let staged = self.generations(id).and_then(|of| of.staged.clone()).filter(|staged| staged.id == id);
        staged.zip(self.hidden(id).cloned()).map_or_else(|| no_longer(id, "staged"), Ok)
    }

    fn check_cause(&self, group: &FeatureGroup, cause: Cause) -> Result<(), ErrorBody> {
        match cause {
            Cause::Mirror if self.is_primary(&group.project) => {
                bad_request(format!("{} is not a mirror", group.full_name()))
            }
            Cause::Mirror => self.check_unfenced(group),
            _ => self.check_writable(group, None),
        }
    }
}

type SourcesOf<'a> = dyn Fn(FeatureGroupId) -> Vec<(String, RestoreSource)> + 'a;

fn entry_of(hidden: &HiddenGeneration) -> CatalogEntry {
    let definition = Definition::Group(hidden.known.definition.clone());
    CatalogEntry { definition, group: None, about: hidden.about.clone(), grants: Vec::new(), keys: Vec::new() }
}

fn no_longer<T>(id: FeatureGroupId, role: &str) -> Result<T, ErrorBody> {
    reject(ErrorCode::NotFound, format!("generation {id} is no longer the {role} one; it may have been discarded"))
}
