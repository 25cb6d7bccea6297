//! Which definitions a [rebuild](stoa_protocol::rebuild) may change.

use std::sync::Arc;

use stoa_protocol::about::Subject;
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::evolution::evolve;
use stoa_protocol::key::partition_hash;
use stoa_protocol::rebuild::Redefinition;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, Wire};

use crate::definitions::define::rebuild_obstacle;
use crate::error::{bad_request, reject};
use crate::state::{Catalog, KnownGroup, KnownSource, subject_of};

/// Whether only a rebuild can change a feature group in this way.
pub fn needs_rebuild(old: &GroupDefinition, new: &GroupDefinition) -> bool {
    let changes_type = || old.features.iter().zip(&new.features).any(|(old, new)| old.ty != new.ty);
    rebuild_obstacle(old, new).is_none() && (evolve(&old.features, &new.features, 0).is_err() || changes_type())
}

impl Catalog {
    /// Advice for an error message on how to change a feature group's aggregates. Its rows and its definition must
    /// switch in the same cluster.
    pub(crate) fn rebuild_remedy(&self, group: &FeatureGroup) -> String {
        let (project, name) = (&group.project, group.full_name());
        let rebuild = format!("`stoa rebuild {name} -f FILE` with these definitions");
        match self.federation().map(|federation| &federation.home).filter(|home| *home != self.primary(project)) {
            Some(home) => format!(
                "Define a new version, or add {home} to the project's `mirrors`, run `stoa federation promote {project} \
                 --to-cluster {home}` and {rebuild}, and move the project back"
            ),
            None => format!("Run {rebuild} and then apply them, or define a new version"),
        }
    }

    /// The catalog entry to stage for a rebuild of a current generation.
    ///
    /// # Errors
    /// If a rebuild cannot make this change.
    pub fn rebuild_entry(&self, current: &KnownGroup, change: &Redefinition) -> Result<CatalogEntry, ErrorBody> {
        let (subject, name, mut about) = (subject_of(&current.group), current.group.full_name(), None);
        let conflict = |why: String| reject(ErrorCode::Conflict, format!("cannot rebuild {name}: {why}"));
        if !change.definitions.is_empty() && self.federation().is_some_and(|federation| !federation.is_home()) {
            let remedy = match change.group().filter(|new| new.features != current.definition.features) {
                Some(_) => self.rebuild_remedy(&current.group),
                None => "Apply them there, and rebuild without -f".to_owned(),
            };
            return conflict(format!("only the home cluster can change definitions. {remedy}"));
        }
        for definition in &change.definitions {
            match definition {
                Definition::Group(_) if definition.subject().as_ref() == Some(&subject) => {}
                Definition::About(annotation) if annotation.subject == subject => about = Some(annotation.clone()),
                Definition::Source(new) => {
                    let old = self.source(&new.full_name()).filter(|old| old.group == current.group.id);
                    if old.is_none_or(|old| (&old.definition.topic, &old.definition.group) != (&new.topic, &new.group))
                    {
                        return conflict(format!("source {} must keep its topic and feature group", new.full_name()));
                    }
                }
                other => return bad_request(format!("a rebuild of {name} cannot change {}", other.id())),
            }
        }
        let group = change.group().unwrap_or(&current.definition).clone();
        if let Some(why) = rebuild_obstacle(&current.definition, &group) {
            return conflict(format!("{why}; define a new version"));
        }
        Ok(CatalogEntry { definition: Definition::Group(group), group: None, about, grants: vec![], keys: vec![] })
    }

    /// A hash of the definitions that a rebuild of a current generation depends on.
    pub fn rebuild_basis(&self, id: FeatureGroupId) -> u64 {
        let mut bytes = self.history(id).is_some().to_bytes();
        if let Some(known) = self.group(id) {
            known.definition.put(&mut bytes);
            self.about(&subject_of(&known.group)).cloned().put(&mut bytes);
        }
        for KnownSource { definition, .. } in self.sources_of(id) {
            definition.put(&mut bytes);
            self.extensions(&Subject::Source(definition.full_name())).cloned().put(&mut bytes);
        }
        partition_hash(&bytes)
    }

    /// Replaces the definitions of sources just before a switch, which checks them. Returns the reverse change.
    ///
    /// # Errors
    /// If an extension does not fit its source.
    pub fn exchange_sources(&mut self, change: &Redefinition) -> Result<Redefinition, ErrorBody> {
        let mut reverse = Redefinition::default();
        for new in change.sources() {
            let is_same =
                |old: &KnownSource| (&old.definition.topic, &old.definition.group) == (&new.topic, &new.group);
            let Some(old) = self.source(&new.full_name()).cloned().filter(is_same) else { continue };
            let subject = Subject::Source(new.full_name());
            let had = self.extensions(&subject).cloned().unwrap_or_default();
            let wanted = change.extensions.get(&subject).unwrap_or(&had).clone();
            wanted
                .check(&Definition::Source(new.clone()))
                .or_else(|error| bad_request(format!("{subject}: {error}")))?;
            reverse.definitions.push(Definition::Source(old.definition.clone()));
            reverse.extensions.insert(subject.clone(), had);
            self.put_extensions(Arc::new((subject, wanted)));
            self.put_source(KnownSource { definition: new.clone(), ..old });
        }
        Ok(reverse)
    }
}
