//! Keeps [dropped](stoa_protocol::kept_drop) feature groups and views beside the definitions.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use stoa_protocol::about::Subject;
use stoa_protocol::codec::{DecodeError, Reader, get_list};
use stoa_protocol::erasure::Salt;
use stoa_protocol::extension::options::OfflineOnly;
use stoa_protocol::kept_drop::DropId;
use stoa_protocol::logging::log_name;
use stoa_protocol::{FeatureGroup, FeatureGroupId, MapVersion};

use crate::state::{
    Catalog, Dropped, DroppedGroup, DroppedObject, DroppedView, KnownGroup, KnownView, chunks, name_of_view,
    subject_of, subject_of_view,
};

impl Catalog {
    /// The drops that can be undone.
    pub fn kept_drops(&self) -> impl Iterator<Item = &Dropped> {
        self.drops.values().map(Arc::as_ref)
    }

    /// A drop that can be undone.
    pub fn kept_drop(&self, id: DropId) -> Option<&Dropped> {
        self.drops.get(&id).map(Arc::as_ref)
    }

    /// A dropped feature group whose rows this cluster keeps. Of a member's project, a home keeps only the definition.
    pub fn kept_group(&self, id: FeatureGroupId) -> Option<&DroppedGroup> {
        self.kept_drop(id.into())?.group().filter(|dropped| self.is_primary(&dropped.known.group.project))
    }

    /// All dropped feature groups whose rows this cluster keeps.
    pub fn kept_groups(&self) -> impl Iterator<Item = &DroppedGroup> {
        self.kept_drops().filter_map(Dropped::group).filter(|dropped| self.is_primary(&dropped.known.group.project))
    }

    /// Keeps what a user's change has removed from `before`, the catalog at `version`, and returns it. `erasures`
    /// gives the revisions of the lists that cover a feature group, and `unapplied_us` is as in [`DroppedGroup`].
    pub fn keep_drops(
        &mut self,
        (before, version): (&Self, MapVersion),
        erasures: impl Fn(&FeatureGroup) -> Vec<(Salt, u64)>,
        unapplied_us: &[i64],
    ) -> Vec<Arc<Dropped>> {
        let groups = before.groups.diff(&self.groups).filter_map(|difference| {
            let DiffItem::Remove(id, known) = difference else { return None };
            let object = DroppedObject::Group(before.dropped_group(known, erasures(&known.group), unapplied_us).into());
            Some((id.0, subject_of(&known.group), object))
        });
        let views = before.views.diff(&self.views).filter_map(|difference| {
            let DiffItem::Remove(id, known) = difference else { return None };
            // A view gets a new ID when one of its feature groups does.
            let is_dropped =
                self.view_of(&name_of_view(&known.view)).is_none_or(|new| new.definition != known.definition);
            is_dropped
                .then(|| (id.0, subject_of_view(&known.view), DroppedObject::View(before.dropped_view(known).into())))
        });
        let is_home = before.federation().is_some_and(|federation| federation.is_home());
        let mut kept = Vec::new();
        for (number, subject, object) in groups.chain(views) {
            let (about, extensions) = (before.about(&subject).cloned(), before.extensions(&subject).cloned());
            let extensions = extensions.unwrap_or_default();
            let dropped = Dropped { id: DropId { number }, subject, version, about, extensions, object };
            kept.extend((is_home || before.is_primary(dropped.project())).then(|| Arc::new(dropped)));
        }
        self.drops.extend(kept.iter().map(|dropped| (dropped.id, dropped.clone())));
        kept
    }

    /// Deletes a kept drop for good.
    pub fn discard_drop(&mut self, id: DropId) {
        self.drops.remove(&id);
    }

    /// Discards the drops of projects that have moved since `before`, and those whose project or entity is gone.
    /// Whoever defines such a name again must not inherit the rows.
    pub fn prune_drops(&mut self, before: &Self) {
        for (id, dropped) in self.drops.clone() {
            let (project, entity) = (dropped.project(), dropped.group().map(|dropped| &dropped.known.group.entity));
            if self.project(project).is_none()
                || self.primary_has_changed(project, before)
                || entity.is_some_and(|old| self.entity(&old.name).is_none_or(|new| new.keys != old.keys))
            {
                self.discard_drop(id);
            }
        }
    }

    /// The encoding of the kept drops, which [`Self::chunks`] omits.
    pub fn drop_chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.drops.into_iter().map(|(_, dropped)| dropped))
    }

    /// Adds the contents of [`Self::drop_chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read_drops(&mut self, input: &mut Reader<'_>) -> Result<(), DecodeError> {
        let all = get_list::<Arc<Dropped>>(input, "kept drops")?;
        self.drops.extend(all.into_iter().map(|dropped| (dropped.id, dropped)));
        Ok(())
    }

    fn primary_has_changed(&self, project: &str, before: &Self) -> bool {
        self.is_primary(project) != before.is_primary(project)
            || (!self.is_primary(project) && self.primary(project) != before.primary(project))
    }

    fn dropped_group(&self, known: &KnownGroup, erasures: Vec<(Salt, u64)>, unapplied_us: &[i64]) -> DroppedGroup {
        let (group, mut scratch) = (&known.group, self.clone());
        self.other_generations(group.id).for_each(|hidden| scratch.discard(hidden.id));
        DroppedGroup {
            known: known.clone(),
            erasures,
            unapplied_us: unapplied_us.to_vec(),
            history: self.history(group.id).cloned(),
            generations: scratch.remove_generations(group.id).map(Arc::unwrap_or_clone),
            grants: self.grants_of(group).cloned().collect(),
            logged_view: group.logged_view().and_then(|view| self.view_of(&view)).cloned(),
        }
    }

    fn dropped_view(&self, known: &KnownView) -> DroppedView {
        let log = self.log_named(&log_name(&name_of_view(&known.view))).map(|log| log.id);
        DroppedView { known: known.clone(), personal: Vec::from_iter(self.personal_in_view(&known.view).names), log }
    }
}

impl DroppedGroup {
    /// The current generation, after the earlier ones whose changes an archiver may still need.
    pub fn logged_generations(&self) -> impl Iterator<Item = &FeatureGroup> {
        self.generations.iter().flat_map(|known| &known.discarded).chain([&self.known.group])
    }
}

impl Dropped {
    /// Whether it is an offline-only feature group.
    pub fn is_offline(&self) -> bool {
        self.extensions.has::<OfflineOnly>()
    }

    /// Its project.
    pub fn project(&self) -> &str {
        self.subject.project().unwrap_or_default()
    }

    /// `None` for a view.
    pub fn group(&self) -> Option<&DroppedGroup> {
        if let DroppedObject::Group(group) = &self.object { Some(group) } else { None }
    }

    /// The definition of a view.
    pub fn view(&self) -> Option<&KnownView> {
        if let DroppedObject::View(view) = &self.object { Some(&view.known) } else { None }
    }

    /// Orders drops from the oldest. Within one change, views come first, as they must be dropped.
    pub fn order(&self) -> impl Ord + use<> {
        (self.version, matches!(self.subject, Subject::Group(_)), self.id)
    }
}
