//! Plans a join: what the new member imports into the federation, and which conflicts prevent it.

use std::collections::BTreeSet;

use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::federation::{Definitions, LocationDefinition, Step};

use super::Federation;
use crate::access::permissions::project_of;
use crate::state::{Catalog, name_of};

/// One of the two clusters of a join.
#[derive(Debug, Clone, Copy)]
pub struct JoinSide<'a> {
    /// Its name in the federation.
    pub name: &'a str,
    /// Its catalog.
    pub catalog: &'a Catalog,
    /// Among the projects that both catalogs have, those for which this cluster is the primary and has rows.
    pub with_rows: &'a BTreeSet<String>,
}

/// The effects of a join.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct JoinPlan {
    /// The steps that import the member's definitions into the home cluster.
    pub imports: Vec<Step>,
    /// The steps that the member applies afterwards.
    pub changes: Vec<Step>,
    /// The location of each of the member's projects.
    pub locations: Vec<LocationDefinition>,
    /// The join is refused unless this is empty.
    pub conflicts: Vec<String>,
}

impl JoinPlan {
    /// Compares the catalogs. A home that already lists the member is authoritative, and imports nothing into the
    /// projects that it has: that could bring back revoked keys and grants.
    pub fn new(home: JoinSide<'_>, member: JoinSide<'_>) -> Self {
        let is_listed = home.catalog.federation().is_some_and(|federation| federation.cluster(member.name).is_some());
        let was_member = member.catalog.federation().is_some_and(|federation| !federation.is_home());
        let (mut plan, mut imported) = (Self::default(), BTreeSet::new());
        for project in member.catalog.projects.keys() {
            let locate = |side: JoinSide<'_>| side.catalog.locations.get(project).map(|of| of.definition.clone());
            let claimed = locate(member).filter(|_| was_member);
            let claimed = claimed.unwrap_or_else(|| LocationDefinition::new(project, member.name));
            let at_home = locate(home).unwrap_or_else(|| LocationDefinition::new(project, home.name));
            // A home that an older release restored has the definitions of its members' projects, but no locations.
            let is_restored = was_member && !is_listed && locate(home).is_none() && !home.with_rows.contains(project);
            let is_new = home.catalog.project(project).is_none();
            let location = if is_new || is_restored { &claimed } else { &at_home };
            if is_new || (location.cluster == member.name && !is_listed) {
                imported.insert(project);
            }
            // A member that was restored from a backup has the definitions of its mirrors, but not their rows.
            let is_only_a_copy = location.cluster != member.name
                && match member.catalog.is_primary(project) {
                    true => is_listed && !was_member && !member.with_rows.contains(project),
                    false => is_listed || !was_member,
                };
            if claimed.cluster != location.cluster && !is_only_a_copy {
                let (one, other) = (&location.cluster, &claimed.cluster);
                plan.conflicts.push(format!("project {project} exists in both cluster {one} and cluster {other}"));
            }
            if is_restored && !is_new && *location != at_home {
                plan.imports.push(Step::Put(Definitions { all: vec![Definition::Location(location.clone())] }));
            }
            plan.locations.push(location.clone());
        }
        plan.import(home.catalog, member.catalog, &imported);
        plan.find_changes(home, member, &imported);
        plan
    }

    fn import(&mut self, home: &Catalog, member: &Catalog, projects: &BTreeSet<&String>) {
        for definition in member.portable_definitions() {
            let (id, document) = (definition.id(), definition.id().document());
            if project_of(&id).is_some_and(|project| !projects.contains(&project)) {
                continue;
            }
            match home.portable(&id) {
                Some(known) if known == definition && home.has_same_extensions(member, &id) => {}
                Some(_) if matches!(id, DefinitionId::About(Subject::Entity(_))) => {}
                Some(_) => self.conflicts.push(format!("{id} has different definitions in the two clusters")),
                None if id != document && home.definition(&document).is_none() => {}
                None => {
                    let mut definitions = member.document(definition);
                    if let DefinitionId::Of(Subject::Project(name)) = &id
                        && !home.locations.contains_key(name)
                    {
                        let location = self.locations.iter().find(|location| location.project == *name);
                        definitions.all.extend(location.cloned().map(Definition::Location));
                    }
                    self.imports.push(Step::Put(definitions));
                }
            }
        }
        for key in member.keys.values().filter(|key| projects.contains(&key.project)) {
            match home.key(&key.prefix) {
                Some(known) if *known == **key => {}
                Some(_) => self.conflicts.push(format!("both clusters have an API key with the prefix {}", key.prefix)),
                None => self.imports.push(Step::PutKey(key.as_ref().clone())),
            }
        }
    }

    /// Computes the member's first synchronization, omitting removals of anything that will have been imported by then.
    fn find_changes(&mut self, home: JoinSide<'_>, member: JoinSide<'_>, imported: &BTreeSet<&String>) {
        let federated = |side: JoinSide<'_>| {
            let federation = Federation { name: side.name.into(), home: home.name.into(), ..Federation::default() };
            let mut catalog = side.catalog.clone();
            catalog.federation = Some(federation.into());
            self.locations
                .iter()
                .for_each(|of| catalog.put_location(stoa_protocol::federation::Location::from(of.clone())));
            catalog
        };
        let is_imported = |id: &DefinitionId| project_of(id).is_none_or(|project| imported.contains(&project));
        let mut changes = federated(member).steps_to(&federated(home).share(member.name));
        changes.retain(|step| match step {
            Step::Advance => false,
            Step::Remove(DefinitionId::Of(Subject::Group(name)))
                if member.catalog.fenced_groups().any(|group| name_of(group) == *name) =>
            {
                false
            }
            Step::Remove(id) => !is_imported(id),
            Step::RemoveKey(prefix) => member.catalog.key(prefix).is_none_or(|key| !imported.contains(&key.project)),
            Step::Put(Definitions { all }) => {
                !is_imported(&all[0].id()) || home.catalog.portable(&all[0].id()).is_some()
            }
            _ => true,
        });
        self.changes = changes;
    }
}
