//! Differences between two catalogs. A node that has an earlier version receives only the differences.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::ordset;
use stoa_protocol::about::{About, Subject};
use stoa_protocol::access::ApiKey;
use stoa_protocol::catalog::{Entity, GrantDefinition, ProjectDefinition};
use stoa_protocol::extension::Extensions;
use stoa_protocol::revocation::{Revocation, Rule};
use stoa_protocol::{FeatureGroupId, ViewId};

use crate::state::catalog::Catalog;
use crate::state::entries::{Federation, KnownGenerations, KnownGroup, KnownHistory, KnownSource, KnownView};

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
    20 => Generations(x),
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
    /// The location of a project.
    Location(String),
    /// The extensions of a definition.
    Extensions(Subject),
}
stoa_protocol::wire_enum!(ItemId {
    1 => Project(x), 2 => Entity(x), 3 => Group(x), 4 => View(x), 5 => Grant(x), 6 => About(x), 7 => Key(x),
    8 => Source(x), 9 => History(x), 10 => Location(x), 12 => Extensions(x),
    20 => Generations(x),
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
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = Change> + 'a {
        // Removals come first, because a new item may reuse the name of a removed one.
        let gone = gone(&before.groups, &self.groups, |id| ItemId::Group(*id))
            .chain(gone(&before.views, &self.views, |id| ItemId::View(*id)))
            .chain(gone(&before.sources, &self.sources, |name| ItemId::Source(name.clone())))
            .chain(gone(&before.generations, &self.generations, |id| ItemId::Generations(*id)))
            .chain(gone(&before.histories, &self.histories, |group| ItemId::History(*group)))
            .chain(gone(&before.locations, &self.locations, |project| ItemId::Location(project.clone())))
            .chain(gone(&before.abouts, &self.abouts, |subject| ItemId::About(subject.clone())))
            .chain(gone(&before.extensions, &self.extensions, |subject| ItemId::Extensions(subject.clone())))
            .chain(gone(&before.keys, &self.keys, |prefix| ItemId::Key(prefix.clone())))
            .chain(gone(&before.revocations, &self.revocations, |rule| ItemId::Revocation(rule.clone())))
            .chain(gone(&before.projects, &self.projects, |name| ItemId::Project(name.clone())))
            .chain(gone(&before.entities, &self.entities, |name| ItemId::Entity(name.clone())));
        let there = there(&before.projects, &self.projects, Item::Project)
            .chain(there(&before.entities, &self.entities, Item::Entity))
            .chain(there(&before.groups, &self.groups, Item::Group))
            .chain(there(&before.views, &self.views, Item::View))
            .chain(there(&before.sources, &self.sources, Item::Source))
            .chain(there(&before.generations, &self.generations, Item::Generations))
            .chain(there(&before.histories, &self.histories, Item::History))
            .chain(there(&before.locations, &self.locations, Item::Location))
            .chain(
                (before.federation != self.federation).then(|| Change::Put(Item::Federation(self.federation.clone()))),
            )
            .chain(there(&before.revocations, &self.revocations, Item::Revocation))
            .chain(there(&before.abouts, &self.abouts, Item::About))
            .chain(there(&before.extensions, &self.extensions, Item::Extensions))
            .chain(there(&before.keys, &self.keys, Item::Key));
        let grants = before.grants.diff(&self.grants).map(|difference| match difference {
            ordset::DiffItem::Add(grant) => Change::Put(Item::Grant(grant.clone())),
            ordset::DiffItem::Remove(grant) => Change::Remove(ItemId::Grant(grant.as_ref().clone())),
        });
        gone.chain(there).chain(grants)
    }

    /// Applies a difference without validation, because the catalog that it came from was already valid.
    pub fn take(&mut self, change: Change) {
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
            Change::Remove(ItemId::Source(name)) => self.forget_source(&name),
            Change::Put(Item::Generations(known)) => self.put_generations(known),
            Change::Remove(ItemId::Generations(id)) => _ = self.forget_generations(id),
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
            Change::Remove(ItemId::Group(id)) => _ = self.forget_group(id),
            Change::Remove(ItemId::View(id)) => _ = self.forget_view(id),
            Change::Remove(ItemId::Grant(grant)) => self.remove_grant(&grant),
        }
    }
}

fn gone<'a, K: Ord, V: PartialEq>(
    before: &'a imbl::OrdMap<K, Arc<V>>,
    after: &'a imbl::OrdMap<K, Arc<V>>,
    id: impl Fn(&K) -> ItemId + 'a,
) -> impl Iterator<Item = Change> + 'a {
    before.diff(after).filter_map(move |difference| match difference {
        DiffItem::Remove(key, _) => Some(Change::Remove(id(key))),
        DiffItem::Add(..) | DiffItem::Update { .. } => None,
    })
}

fn there<'a, K: Ord, V: PartialEq>(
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
    fn each_catalog_becomes_each_other_by_the_changes_between_them() {
        let mut state = state();
        let grant = GrantDefinition {
            project: "crm".into(),
            group: "profile".into(),
            version: 1,
            features: vec!["age".into()],
            to: "shop".into(),
        };
        let mut seen = vec![Catalog::default(), state.catalog.clone()];
        let mut both = group(&["age"]);
        let subject = Subject::Group(FullName { project: "crm".into(), name: "profile".into(), version: 1 });
        let personal = About { features: vec![AboutFeature::personal("age")], ..About::nothing(subject) };
        for definition in [
            Definition::Group(both.clone()),
            Definition::Grant(grant),
            Definition::View(view("age")),
            Definition::Project(ProjectDefinition { name: "shop".into(), description: "sells".into() }),
            Definition::Group(group(&["age", "income"])),
        ] {
            define(&mut state, &[definition]).unwrap();
            seen.push(state.catalog.clone());
        }
        let group = find_group(&state, "crm", "profile", 1).unwrap().id;
        let read = find_view(&state, "shop", "rank", 1).unwrap().view.id;
        let to = "shop".to_owned();
        for drop in [DropRequest::View(read), DropRequest::Grant(GrantDrop { group, to }), DropRequest::Group(group)] {
            assert_eq!(state.drop_one(&drop), Ok(1));
            seen.push(state.catalog.clone());
        }
        // Recreate the feature group with identical annotations, and then add a second version.
        define(&mut state, &[Definition::Group(both.clone()), Definition::About(personal.clone())]).unwrap();
        seen.push(state.catalog.clone());
        let group = find_group(&state, "crm", "profile", 1).unwrap().id;
        state.drop_one(&DropRequest::Group(group)).unwrap();
        define(&mut state, &[Definition::Group(both.clone()), Definition::About(personal)]).unwrap();
        seen.push(state.catalog.clone());
        both.version = 2;
        define(&mut state, &[Definition::Group(both)]).unwrap();
        seen.push(state.catalog.clone());
        for before in &seen {
            for after in &seen {
                let changes: Vec<Change> = after.changes_since(before).collect();
                assert_eq!(changes.is_empty(), before == after);
                let mut became = before.clone();
                for change in changes {
                    assert_eq!(Change::from_bytes(&change.to_bytes()).as_ref(), Ok(&change));
                    became.take(change);
                }
                assert_eq!(became, *after);
            }
        }
    }
}
