//! Differences between two catalogs. A node that has an earlier version receives only the differences.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::ordset;
use stoa_protocol::about::{About, Subject};
use stoa_protocol::access::ApiKey;
use stoa_protocol::catalog::{Entity, GrantDefinition, ProjectDefinition};
use stoa_protocol::extension::Extensions;
use stoa_protocol::kept_drop::DropId;
use stoa_protocol::revocation::{Revocation, Rule};
use stoa_protocol::{FeatureGroupId, ViewId};

use crate::state::catalog::Catalog;
use crate::state::entries::{Dropped, Federation, KnownGenerations, KnownGroup, KnownHistory, KnownSource, KnownView};

/// An entry of the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// A project.
    Project(Arc<ProjectDefinition>),
    /// An entity.
    Entity(Arc<Entity>),
    /// A version of a feature group.
    Group(Arc<KnownGroup>),
    /// A version of a view.
    View(Arc<KnownView>),
    /// A grant.
    Grant(Arc<GrantDefinition>),
    /// The annotations of a subject.
    About(Arc<About>),
    /// An API key.
    Key(Arc<ApiKey>),
    /// A record of the revocation list.
    Revocation(Arc<Revocation>),
    /// A source.
    Source(Arc<KnownSource>),
    /// The history setting of a feature group.
    History(Arc<KnownHistory>),
    /// The generations of a feature group.
    Generations(Arc<KnownGenerations>),
    /// A kept drop.
    Dropped(Arc<Dropped>),
    /// The location of a project.
    Location(Arc<stoa_protocol::federation::Location>),
    /// The state of the federation.
    Federation(Option<Arc<Federation>>),
    /// The extensions of a definition.
    Extensions(Arc<(Subject, Extensions)>),
}
stoa_protocol::wire_enum!(Item {
    1 => Project(x), 2 => Entity(x), 3 => Group(x), 4 => View(x), 5 => Grant(x), 6 => About(x), 7 => Key(x),
    8 => Source(x), 9 => History(x), 10 => Location(x), 11 => Federation(x), 12 => Extensions(x),
    20 => Generations(x), 21 => Dropped(x),
    28 => Revocation(x),
});

/// Identifies an [`Item`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ItemId {
    /// A project, by its name.
    Project(String),
    /// An entity, by its name.
    Entity(String),
    /// A version of a feature group.
    Group(FeatureGroupId),
    /// A version of a view.
    View(ViewId),
    /// A grant, which is identified by its whole content.
    Grant(GrantDefinition),
    /// The annotations of a subject.
    About(Subject),
    /// An API key, by its prefix.
    Key(String),
    /// A record of the revocation list. Records are removed only from a member's share.
    Revocation(Rule),
    /// A source, by `project/name`.
    Source(String),
    /// The history setting of a feature group.
    History(FeatureGroupId),
    /// The generations of a feature group, by the current one.
    Generations(FeatureGroupId),
    /// A kept drop.
    Dropped(DropId),
    /// The location of a project.
    Location(String),
    /// The extensions of a definition.
    Extensions(Subject),
}
stoa_protocol::wire_enum!(ItemId {
    1 => Project(x), 2 => Entity(x), 3 => Group(x), 4 => View(x), 5 => Grant(x), 6 => About(x), 7 => Key(x),
    8 => Source(x), 9 => History(x), 10 => Location(x), 12 => Extensions(x),
    20 => Generations(x), 21 => Dropped(x),
    28 => Revocation(x),
});

/// One difference between two catalogs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The item was added or replaced.
    Put(Item),
    /// The item was removed.
    Remove(ItemId),
}
stoa_protocol::wire_enum!(Change { 1 => Put(x), 2 => Remove(x) });

impl Catalog {
    /// The differences that turn `before` into this catalog, in a deterministic order. Shared structure is skipped.
    pub fn diff_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = Change> + 'a {
        // Removals come first, because a new item may reuse the name of a removed one.
        let removals = removed(&before.groups, &self.groups, |id| ItemId::Group(*id))
            .chain(removed(&before.views, &self.views, |id| ItemId::View(*id)))
            .chain(removed(&before.sources, &self.sources, |name| ItemId::Source(name.clone())))
            .chain(removed(&before.generations, &self.generations, |id| ItemId::Generations(*id)))
            .chain(removed(&before.drops, &self.drops, |id| ItemId::Dropped(*id)))
            .chain(removed(&before.histories, &self.histories, |group| ItemId::History(*group)))
            .chain(removed(&before.locations, &self.locations, |project| ItemId::Location(project.clone())))
            .chain(removed(&before.annotations, &self.annotations, |subject| ItemId::About(subject.clone())))
            .chain(removed(&before.extensions, &self.extensions, |subject| ItemId::Extensions(subject.clone())))
            .chain(removed(&before.keys, &self.keys, |prefix| ItemId::Key(prefix.clone())))
            .chain(removed(&before.revocations, &self.revocations, |rule| ItemId::Revocation(rule.clone())))
            .chain(removed(&before.projects, &self.projects, |name| ItemId::Project(name.clone())))
            .chain(removed(&before.entities, &self.entities, |name| ItemId::Entity(name.clone())));
        let puts = added_or_updated(&before.projects, &self.projects, Item::Project)
            .chain(added_or_updated(&before.entities, &self.entities, Item::Entity))
            .chain(added_or_updated(&before.groups, &self.groups, Item::Group))
            .chain(added_or_updated(&before.views, &self.views, Item::View))
            .chain(added_or_updated(&before.sources, &self.sources, Item::Source))
            .chain(added_or_updated(&before.generations, &self.generations, Item::Generations))
            .chain(added_or_updated(&before.drops, &self.drops, Item::Dropped))
            .chain(added_or_updated(&before.histories, &self.histories, Item::History))
            .chain(added_or_updated(&before.locations, &self.locations, Item::Location))
            .chain(
                (before.federation != self.federation).then(|| Change::Put(Item::Federation(self.federation.clone()))),
            )
            .chain(added_or_updated(&before.revocations, &self.revocations, Item::Revocation))
            .chain(added_or_updated(&before.annotations, &self.annotations, Item::About))
            .chain(added_or_updated(&before.extensions, &self.extensions, Item::Extensions))
            .chain(added_or_updated(&before.keys, &self.keys, Item::Key));
        let grants = before.grants.diff(&self.grants).map(|difference| match difference {
            ordset::DiffItem::Add(grant) => Change::Put(Item::Grant(grant.clone())),
            ordset::DiffItem::Remove(grant) => Change::Remove(ItemId::Grant(grant.as_ref().clone())),
        });
        removals.chain(puts).chain(grants)
    }

    /// Applies a difference without validation, because the catalog that it came from was already valid.
    pub fn apply_difference(&mut self, change: Change) {
        match change {
            Change::Put(Item::Project(project)) => self.put_project(project),
            Change::Put(Item::Entity(entity)) => self.put_entity(entity),
            Change::Put(Item::Group(group)) => self.put_group(group),
            Change::Put(Item::View(view)) => self.put_view(view),
            Change::Put(Item::Grant(grant)) => self.put_grant(grant),
            Change::Put(Item::About(about)) => self.put_about(about),
            Change::Put(Item::Revocation(record)) => self.put_revocation(record),
            Change::Remove(ItemId::Revocation(rule)) => _ = self.revocations.remove(&rule),
            Change::Put(Item::Source(source)) => self.put_source(source),
            Change::Remove(ItemId::Source(name)) => self.detach_source(&name),
            Change::Put(Item::Generations(known)) => self.put_generations(known),
            Change::Remove(ItemId::Generations(id)) => _ = self.remove_generations(id),
            Change::Put(Item::Dropped(dropped)) => _ = self.drops.insert(dropped.id, dropped),
            Change::Remove(ItemId::Dropped(id)) => _ = self.drops.remove(&id),
            Change::Put(Item::History(history)) => self.put_history(history),
            Change::Remove(ItemId::History(group)) => _ = self.histories.remove(&group),
            Change::Put(Item::Location(location)) => self.put_location(location),
            Change::Remove(ItemId::Location(project)) => _ = self.locations.remove(&project),
            Change::Put(Item::Federation(federation)) => self.federation = federation,
            Change::Put(Item::Extensions(entry)) => self.put_extensions(entry),
            Change::Remove(ItemId::Extensions(subject)) => _ = self.extensions.remove(&subject),
            Change::Put(Item::Key(key)) => _ = self.keys.insert(key.prefix.clone(), key),
            Change::Remove(ItemId::About(subject)) => self.put_about(About::nothing(subject)),
            Change::Remove(ItemId::Key(prefix)) => _ = self.keys.remove(&prefix),
            // Keep the annotations. They have their own differences, and a new item of the same name may have identical
            // ones.
            Change::Remove(ItemId::Project(name)) => _ = self.projects.remove(&name),
            Change::Remove(ItemId::Entity(name)) => _ = self.entities.remove(&name),
            Change::Remove(ItemId::Group(id)) => _ = self.detach_group(id),
            Change::Remove(ItemId::View(id)) => _ = self.detach_view(id),
            Change::Remove(ItemId::Grant(grant)) => self.remove_grant(&grant),
        }
    }
}

fn removed<'a, K: Ord, V: PartialEq>(
    before: &'a imbl::OrdMap<K, Arc<V>>,
    after: &'a imbl::OrdMap<K, Arc<V>>,
    id: impl Fn(&K) -> ItemId + 'a,
) -> impl Iterator<Item = Change> + 'a {
    before.diff(after).filter_map(move |difference| match difference {
        DiffItem::Remove(key, _) => Some(Change::Remove(id(key))),
        DiffItem::Add(..) | DiffItem::Update { .. } => None,
    })
}

fn added_or_updated<'a, K: Ord, V: PartialEq>(
    before: &'a imbl::OrdMap<K, Arc<V>>,
    after: &'a imbl::OrdMap<K, Arc<V>>,
    item: impl Fn(Arc<V>) -> Item + 'a,
) -> impl Iterator<Item = Change> + 'a {
    before.diff(after).filter_map(move |difference| match difference {
        DiffItem::Add(_, value) | DiffItem::Update { new: (_, value), .. } => Some(Change::Put(item(value.clone()))),
        DiffItem::Remove(..) => None,
    })
}

#[cfg(test)]
mod tests {
    use stoa_protocol::Wire;
    use stoa_protocol::about::{AboutFeature, FullName};
    use stoa_protocol::catalog::Definition;
    use stoa_protocol::drops::{DropRequest, GrantDrop};

    use super::*;
    use crate::test_support::{define, find_group, find_view, group, state, view};

    #[test]
    fn applying_a_diff_turns_any_catalog_into_any_other() {
        let mut state = state();
        let grant = GrantDefinition {
            project: "crm".into(),
            group: "profile".into(),
            version: 1,
            features: vec!["age".into()],
            to: "shop".into(),
        };
        let mut versions = vec![Catalog::default(), state.catalog.clone()];
        let mut profile = group(&["age"]);
        let subject = Subject::Group(FullName { project: "crm".into(), name: "profile".into(), version: 1 });
        let personal = About { features: vec![AboutFeature::personal("age")], ..About::nothing(subject) };
        for definition in [
            Definition::Group(profile.clone()),
            Definition::Grant(grant),
            Definition::View(view("age")),
            Definition::Project(ProjectDefinition { name: "shop".into(), description: "sells".into() }),
            Definition::Group(group(&["age", "income"])),
        ] {
            define(&mut state, &[definition]).unwrap();
            versions.push(state.catalog.clone());
        }
        let group = find_group(&state, "crm", "profile", 1).unwrap().id;
        let read = find_view(&state, "shop", "rank", 1).unwrap().view.id;
        let to = "shop".to_owned();
        for drop in [DropRequest::View(read), DropRequest::Grant(GrantDrop { group, to }), DropRequest::Group(group)] {
            assert_eq!(state.drop_one(&drop), Ok(1));
            versions.push(state.catalog.clone());
        }
        // Recreate the feature group with identical annotations, and then add a second version.
        define(&mut state, &[Definition::Group(profile.clone()), Definition::About(personal.clone())]).unwrap();
        versions.push(state.catalog.clone());
        let group = find_group(&state, "crm", "profile", 1).unwrap().id;
        state.drop_one(&DropRequest::Group(group)).unwrap();
        define(&mut state, &[Definition::Group(profile.clone()), Definition::About(personal)]).unwrap();
        versions.push(state.catalog.clone());
        profile.version = 2;
        define(&mut state, &[Definition::Group(profile)]).unwrap();
        versions.push(state.catalog.clone());
        for before in &versions {
            for after in &versions {
                let changes: Vec<Change> = after.diff_since(before).collect();
                assert_eq!(changes.is_empty(), before == after);
                let mut patched = before.clone();
                for change in changes {
                    assert_eq!(Change::from_bytes(&change.to_bytes()).as_ref(), Ok(&change));
                    patched.apply_difference(change);
                }
                assert_eq!(patched, *after);
            }
        }
    }
}
