//! The staged and previous [generations](stoa_protocol::generation) of feature groups. They are *hidden*: they have
//! rows, but cannot be looked up by name. Dropped feature groups and views are kept like previous generations, but no
//! request can read or write them.

mod archiving;
mod kept_drops;
pub(crate) mod rebuild;
mod switch;
mod undo_drop;

use std::sync::Arc;

use stoa_protocol::about::FullName;
use stoa_protocol::codec::{DecodeError, Reader, get_list};
use stoa_protocol::generation::{Cause, Generations};
use stoa_protocol::{FeatureGroup, FeatureGroupId};

use crate::state::{Catalog, HiddenGeneration, KnownGenerations, KnownGroup, chunks};

impl Catalog {
    /// The generations of the feature groups that have had more than one.
    pub fn all_generations(&self) -> impl Iterator<Item = &Generations> {
        self.generations.values().map(|known| &known.summary)
    }

    /// The generations of one feature group, by the ID of any of them.
    pub fn generations(&self, id: FeatureGroupId) -> Option<&Generations> {
        self.generations.get(self.current_ids.get(&id).unwrap_or(&id)).map(|known| &known.summary)
    }

    /// Whether any feature group has a staged or previous generation.
    #[inline]
    pub fn has_hidden(&self) -> bool {
        !self.current_ids.is_empty()
    }

    /// A staged or previous generation.
    pub fn hidden(&self, id: FeatureGroupId) -> Option<&HiddenGeneration> {
        self.generations.get(self.current_ids.get(&id)?)?.hidden.iter().find(|hidden| hidden.known.group.id == id)
    }

    /// Whether this is a previous generation.
    pub fn is_retired(&self, id: FeatureGroupId) -> bool {
        self.generations(id).and_then(|of| of.previous.as_ref()).is_some_and(|previous| previous.id == id)
    }

    /// A current, staged or previous generation.
    pub fn stored_group(&self, id: FeatureGroupId) -> Option<&KnownGroup> {
        self.group(id).or_else(|| self.hidden(id).map(|hidden| &hidden.known))
    }

    /// The other generations of the same feature group.
    pub fn other_generations(&self, id: FeatureGroupId) -> impl Iterator<Item = &FeatureGroup> {
        let all =
            self.generations(id).into_iter().flat_map(|of| of.staged.iter().chain(&of.previous).chain([&of.current]));
        all.filter(move |other| other.id != id).filter_map(|other| Some(&self.stored_group(other.id)?.group))
    }

    /// The generation that must also receive the writes to `id`: the staged one if `id` is current, or the current one
    /// if `id` is previous.
    pub fn successor(&self, id: FeatureGroupId) -> Option<&FeatureGroup> {
        let Generations { current, staged, .. } = self.generations(id)?;
        let next = match current.id == id {
            true => staged.as_ref().filter(|staged| staged.fill.is_some_and(|fill| fill.cause != Cause::Mirror)),
            false => self.is_retired(id).then_some(current),
        };
        Some(&self.stored_group(next?.id)?.group)
    }

    /// The feature group with the schema version from before its latest fences, so that replicas that have not logged
    /// them yet can serve reads too.
    pub fn unfenced(&self, group: FeatureGroup) -> FeatureGroup {
        match self.generations.get(&group.id).and_then(|known| known.fences) {
            Some((first, last)) if last == group.schema_version => FeatureGroup { schema_version: first, ..group },
            _ => group,
        }
    }

    /// Removes the generations of dropped feature groups, and the hidden ones of projects that have moved since
    /// `before`.
    pub fn prune_generations(&mut self, before: &Self) {
        for (id, known) in self.generations.clone() {
            let project = &known.summary.name.project;
            if self.group(id).is_none() {
                self.remove_generations(id);
            } else if self.is_primary(project) != before.is_primary(project) {
                known.hidden.iter().for_each(|hidden| self.discard(hidden.known.group.id));
            }
        }
    }

    /// The encoding of the generations, which [`Self::chunks`] omits.
    pub fn generation_chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.generations.into_iter().map(|(_, known)| known))
    }

    /// Adds the contents of [`Self::generation_chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read_generations(&mut self, input: &mut Reader<'_>) -> Result<(), DecodeError> {
        get_list(input, "generations")?.into_iter().for_each(|known| self.put_generations(known));
        Ok(())
    }

    pub(crate) fn put_generations(&mut self, known: Arc<KnownGenerations>) {
        let current = known.summary.current.id;
        self.remove_generations(current);
        self.current_ids.extend(known.hidden.iter().map(|hidden| (hidden.known.group.id, current)));
        self.generations.insert(current, known);
    }

    pub(crate) fn remove_generations(&mut self, current: FeatureGroupId) -> Option<Arc<KnownGenerations>> {
        let known = self.generations.remove(&current)?;
        known.hidden.iter().for_each(|hidden| _ = self.current_ids.remove(&hidden.known.group.id));
        Some(known)
    }

    /// Changes the generations of a feature group. Hidden ones that the summary no longer lists are deleted.
    pub(crate) fn update_generations(&mut self, group: &FeatureGroup, update: impl FnOnce(&mut KnownGenerations)) {
        let current = *self.current_ids.get(&group.id).unwrap_or(&group.id);
        let mut known = self.remove_generations(current).map(Arc::unwrap_or_clone).unwrap_or_else(|| {
            let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
            KnownGenerations {
                summary: Generations::new(name, current),
                hidden: Vec::new(),
                fences: None,
                discarded: Vec::new(),
                replaced_at: None,
            }
        });
        update(&mut known);
        if self.history(known.summary.current.id).is_some() {
            known.remember_discarded();
        }
        let listed = known.summary.staged.iter().chain(&known.summary.previous);
        known.hidden.retain(|hidden| listed.clone().any(|generation| generation.id == hidden.known.group.id));
        self.put_generations(known.into());
    }
}
