//! The catalog's state, lookups and encoding.
//!
//! All state is in persistent maps with structural sharing. A clone takes constant time, and an update copies only the
//! path to the changed entry. A command can therefore work on a copy and discard it on failure, readers keep a
//! consistent snapshot, and two related catalogs can be compared in time proportional to their difference.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use stoa_protocol::about::{About, FullName, Subject};
use stoa_protocol::access::ApiKey;
use stoa_protocol::catalog::{Entity, FeatureGroup, FeatureView, GrantDefinition, ProjectDefinition};
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list};
use stoa_protocol::extension::Extensions;
use stoa_protocol::kept_drop::DropId;
use stoa_protocol::message::ViewAnswer;
use stoa_protocol::quota::Quota;
use stoa_protocol::revocation::{Revocation, Rule};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, ViewId};

use crate::error::name_list;
use crate::state::entries::{Dropped, Federation, KnownGenerations, KnownGroup, KnownHistory, KnownSource, KnownView};
use crate::state::names::{name_of, name_of_view, subject_of, subject_of_view};

/// All definitions of a cluster, with their indexes. Cloning takes constant time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Catalog {
    pub(crate) projects: OrdMap<String, Arc<ProjectDefinition>>,
    pub(crate) entities: OrdMap<String, Arc<Entity>>,
    pub(crate) groups: OrdMap<FeatureGroupId, Arc<KnownGroup>>,
    pub(crate) views: OrdMap<ViewId, Arc<KnownView>>,
    pub(crate) grants: OrdSet<Arc<GrantDefinition>>,
    /// The annotations of the subjects that have any.
    pub(crate) annotations: OrdMap<Subject, Arc<About>>,
    /// API keys by prefix.
    pub(crate) keys: OrdMap<String, Arc<ApiKey>>,
    /// The annotations of closed projects, which are those with access rules. An index into `annotations`.
    pub(crate) closed: OrdMap<String, Arc<About>>,
    /// The quotas of the projects that have one. An index into `annotations`.
    pub(crate) quotas: OrdMap<String, Quota>,
    /// Sources by `project/name`.
    pub(crate) sources: OrdMap<String, Arc<KnownSource>>,
    /// Source names by epoch.
    pub(crate) source_epochs: OrdMap<u64, String>,
    /// The feature groups that have history.
    pub(crate) histories: OrdMap<FeatureGroupId, Arc<KnownHistory>>,
    /// The generations of feature groups, by the ID of the current one.
    pub(crate) generations: OrdMap<FeatureGroupId, Arc<KnownGenerations>>,
    /// The ID of the current generation, for each staged or previous one.
    pub(crate) current_ids: OrdMap<FeatureGroupId, FeatureGroupId>,
    /// The drops that can be undone. No lookup of a definition sees them.
    pub(crate) drops: OrdMap<DropId, Arc<Dropped>>,
    /// Absent in a standalone cluster.
    pub(crate) federation: Option<Arc<Federation>>,
    /// The projects that were assigned to a cluster.
    pub(crate) locations: OrdMap<String, Arc<stoa_protocol::federation::Location>>,
    /// The extensions of the definitions that have any.
    pub(crate) extensions: OrdMap<Subject, Arc<(Subject, Extensions)>>,
    /// The revocation list.
    pub(crate) revocations: OrdMap<Rule, Arc<Revocation>>,
    /// Feature group and view IDs by name.
    pub(crate) group_ids: OrdMap<FullName, FeatureGroupId>,
    pub(crate) view_ids: OrdMap<FullName, ViewId>,
    /// The views that read each feature group.
    readers: OrdSet<(FeatureGroupId, ViewId)>,
}

impl Catalog {
    /// All projects, sorted by name.
    pub fn projects(&self) -> impl Iterator<Item = &ProjectDefinition> {
        self.projects.values().map(Arc::as_ref)
    }

    /// All entities, sorted by name.
    pub fn entities(&self) -> impl Iterator<Item = &Entity> {
        self.entities.values().map(Arc::as_ref)
    }

    /// All versions of all feature groups, in creation order.
    pub fn groups(&self) -> impl Iterator<Item = &KnownGroup> {
        self.groups.values().map(Arc::as_ref)
    }

    /// All versions of all views, in creation order.
    pub fn views(&self) -> impl Iterator<Item = &KnownView> {
        self.views.values().map(Arc::as_ref)
    }

    /// All grants.
    pub fn grants(&self) -> impl Iterator<Item = &GrantDefinition> {
        self.grants.iter().map(Arc::as_ref)
    }

    /// The numbers of projects, entities, feature groups, grants and views, in that order.
    pub fn sizes(&self) -> [usize; 5] {
        [self.projects.len(), self.entities.len(), self.groups.len(), self.grants.len(), self.views.len()]
    }

    /// A project by its name.
    pub fn project(&self, name: &str) -> Option<&ProjectDefinition> {
        self.projects.get(name).map(Arc::as_ref)
    }

    /// An entity by its name.
    pub fn entity(&self, name: &str) -> Option<&Entity> {
        self.entities.get(name).map(Arc::as_ref)
    }

    /// A feature group by its ID. Staged and previous generations need [`Self::stored_group`].
    pub fn group(&self, id: FeatureGroupId) -> Option<&KnownGroup> {
        self.groups.get(&id).map(Arc::as_ref)
    }

    /// A view by its ID.
    pub fn view(&self, id: ViewId) -> Option<&KnownView> {
        self.views.get(&id).map(Arc::as_ref)
    }

    /// A feature group by its full name.
    pub fn group_named(&self, project: &str, name: &str, version: u32) -> Option<&KnownGroup> {
        self.group(*self.group_ids.get(&FullName { project: project.to_owned(), name: name.to_owned(), version })?)
    }

    /// The feature groups of a project.
    pub fn groups_of_project<'a>(&'a self, project: &str) -> impl Iterator<Item = &'a FeatureGroup> + use<'a> {
        let first = |project: String| FullName { project, name: String::new(), version: 0 };
        let ids = self.group_ids.range(first(project.to_owned())..first(format!("{project}\0")));
        ids.filter_map(|(_, id)| self.group(*id)).map(|known| &known.group)
    }

    /// A view by its full name.
    pub fn view_named(&self, project: &str, name: &str, version: u32) -> Option<&KnownView> {
        self.view(*self.view_ids.get(&FullName { project: project.to_owned(), name: name.to_owned(), version })?)
    }

    /// The views that read a feature group.
    pub fn readers(&self, group: FeatureGroupId) -> impl Iterator<Item = &KnownView> {
        let of_group = self.readers.range((group, ViewId(0))..=(group, ViewId(u64::MAX)));
        of_group.filter_map(|(_, view)| self.view(*view))
    }

    /// The grants on a feature group.
    pub fn grants_of<'a>(&'a self, group: &'a FeatureGroup) -> impl Iterator<Item = &'a GrantDefinition> {
        // Grants are sorted by feature group, so this is the lower bound of a contiguous range.
        let first = GrantDefinition {
            project: group.project.clone(),
            group: group.name.clone(),
            version: group.version,
            features: Vec::new(),
            to: String::new(),
        };
        let is_of = |grant: &&GrantDefinition| {
            (&grant.project, &grant.group, grant.version) == (&group.project, &group.name, group.version)
        };
        self.grants.range(first..).map(Arc::as_ref).take_while(is_of)
    }

    /// A feature group by its full name, without checking permissions.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], with a list of similar names.
    pub fn find_group(&self, project: &str, name: &str, version: u32) -> Result<&FeatureGroup, ErrorBody> {
        self.group_named(project, name, version).map(|known| &known.group).ok_or_else(|| {
            let request = FullName { project: project.to_owned(), name: name.to_owned(), version };
            not_found("feature group", &request, &self.group_ids, &|_| true)
        })
    }

    /// A view by its full name, with the feature groups that it reads, without checking permissions.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], with a list of similar names.
    pub fn find_view(&self, project: &str, name: &str, version: u32) -> Result<ViewAnswer, ErrorBody> {
        let Some(known) = self.view_named(project, name, version) else {
            let request = FullName { project: project.to_owned(), name: name.to_owned(), version };
            return Err(not_found("feature view", &request, &self.view_ids, &|_| true));
        };
        Ok(ViewAnswer { view: known.view.clone(), groups: self.groups_of(&known.view).cloned().collect() })
    }

    /// The distinct feature groups that a view reads.
    pub fn groups_of(&self, view: &FeatureView) -> impl Iterator<Item = &FeatureGroup> {
        let read: std::collections::BTreeSet<_> = view.features.iter().map(|feature| feature.group).collect();
        read.into_iter().filter_map(|id| self.group(id)).map(|known| &known.group)
    }

    pub(crate) fn put_project(&mut self, project: impl Into<Arc<ProjectDefinition>>) {
        let project: Arc<ProjectDefinition> = project.into();
        self.projects.insert(project.name.clone(), project);
    }

    pub(crate) fn put_entity(&mut self, entity: impl Into<Arc<Entity>>) {
        let entity: Arc<Entity> = entity.into();
        self.entities.insert(entity.name.clone(), entity);
    }

    pub(crate) fn put_group(&mut self, known: impl Into<Arc<KnownGroup>>) {
        let known: Arc<KnownGroup> = known.into();
        let group = &known.group;
        self.group_ids.insert(name_of(group), group.id);
        self.groups.insert(group.id, known.clone());
    }

    pub(crate) fn put_view(&mut self, known: impl Into<Arc<KnownView>>) {
        let known: Arc<KnownView> = known.into();
        let view = &known.view;
        // If this replaces a view, remove the old one's index entries first.
        self.detach_view(view.id);
        self.view_ids.insert(name_of_view(view), view.id);
        view.features.iter().for_each(|feature| _ = self.readers.insert((feature.group, view.id)));
        self.views.insert(view.id, known.clone());
    }

    pub(crate) fn put_grant(&mut self, grant: impl Into<Arc<GrantDefinition>>) {
        let grant: Arc<GrantDefinition> = grant.into();
        self.grants.insert(grant);
    }

    /// The API keys of a project.
    pub fn keys_of<'a>(&'a self, project: &'a str) -> impl Iterator<Item = &'a ApiKey> {
        self.keys.values().map(Arc::as_ref).filter(move |key| key.project == project)
    }

    /// An API key by its prefix.
    pub fn key(&self, prefix: &str) -> Option<&ApiKey> {
        self.keys.get(prefix).map(Arc::as_ref)
    }

    /// Stores a subject's annotations and updates the indexes. Empty annotations remove the entry.
    pub(crate) fn put_about(&mut self, about: impl Into<Arc<About>>) {
        let about: Arc<About> = about.into();
        if let Subject::Project(project) = &about.subject {
            match about.access {
                Some(_) => _ = self.closed.insert(project.clone(), about.clone()),
                None => _ = self.closed.remove(project),
            }
            match about.quota {
                Some(quota) => _ = self.quotas.insert(project.clone(), quota),
                None => _ = self.quotas.remove(project),
            }
        }
        match about.is_empty() {
            true => _ = self.annotations.remove(&about.subject),
            false => _ = self.annotations.insert(about.subject.clone(), about),
        }
    }

    /// Whether exactly this grant exists.
    pub fn has_grant(&self, grant: &GrantDefinition) -> bool {
        self.grants.contains(grant)
    }

    pub(crate) fn remove_project(&mut self, name: &str) {
        self.projects.remove(name);
        self.locations.remove(name);
        self.extensions.remove(&Subject::Project(name.to_owned()));
        self.put_about(About::nothing(Subject::Project(name.to_owned())));
        let keys: Vec<String> = self.keys_of(name).map(|key| key.prefix.clone()).collect();
        keys.iter().for_each(|prefix| _ = self.keys.remove(prefix));
    }

    pub(crate) fn remove_entity(&mut self, name: &str) {
        self.entities.remove(name);
        self.annotations.remove(&Subject::Entity(name.to_owned()));
    }

    /// Removes a feature group with its annotations, extensions and history setting. Returns whether it existed.
    pub(crate) fn remove_group(&mut self, id: FeatureGroupId) -> bool {
        let Some(known) = self.detach_group(id) else { return false };
        self.annotations.remove(&subject_of(&known.group));
        self.extensions.remove(&subject_of(&known.group));
        self.histories.remove(&id);
        true
    }

    /// Removes a feature group, but keeps its annotations, extensions and history setting.
    pub(crate) fn detach_group(&mut self, id: FeatureGroupId) -> Option<Arc<KnownGroup>> {
        let known = self.groups.remove(&id)?;
        let KnownGroup { group, .. } = known.as_ref();
        self.group_ids.remove(&name_of(group));
        Some(known)
    }

    /// Removes a view with its annotations and extensions. Returns whether it existed.
    pub(crate) fn remove_view(&mut self, id: ViewId) -> bool {
        let Some(known) = self.detach_view(id) else { return false };
        self.annotations.remove(&subject_of_view(&known.view));
        self.extensions.remove(&subject_of_view(&known.view));
        true
    }

    /// Removes a view, but keeps its annotations and extensions.
    pub(crate) fn detach_view(&mut self, id: ViewId) -> Option<Arc<KnownView>> {
        let known = self.views.remove(&id)?;
        let KnownView { view, .. } = known.as_ref();
        self.view_ids.remove(&name_of_view(view));
        view.features.iter().for_each(|feature| _ = self.readers.remove(&(feature.group, id)));
        Some(known)
    }

    pub(crate) fn remove_grant(&mut self, grant: &GrantDefinition) {
        self.grants.remove(grant);
    }
}

/// A `NotFound` error that suggests names which the caller may see: other versions of the name, or else the project's
/// names, or else all names.
pub(crate) fn not_found<V>(
    what: &str,
    request: &FullName,
    known: &OrdMap<FullName, V>,
    is_visible: &dyn Fn(&FullName) -> bool,
) -> ErrorBody {
    let FullName { project, name, version } = request;
    let is_similar: [&dyn Fn(&FullName) -> bool; 3] =
        [&|known| known.project == *project && known.name == *name, &|known| known.project == *project, &|_| true];
    let similar = |is_similar: &&dyn Fn(&FullName) -> bool| {
        known.keys().filter(|known| is_similar(known) && is_visible(known)).map(ToString::to_string).collect()
    };
    let similar = is_similar.iter().map(similar);
    let similar = similar.into_iter().find(|similar: &Vec<String>| !similar.is_empty()).unwrap_or_default();
    let similar = if similar.is_empty() { "none".to_owned() } else { name_list(similar.iter().map(String::as_str)) };
    let message = format!("there is no {what} {project}/{name}@{version}; the catalog has: {similar}");
    ErrorBody::new(ErrorCode::NotFound, message)
}

/// The encoding: one list per kind of definition, in the layout that every release uses in the cluster metadata.
impl Catalog {
    /// Encodes the catalog lazily, in chunks, because encoding a large one at once would block for too long.
    /// Annotations and API keys are omitted unless `with_annotations` is set, for formats that predate them.
    pub fn chunks(self, with_annotations: bool) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.projects.into_iter().map(|(_, item)| item))
            .chain(chunks(self.entities.into_iter().map(|(_, item)| item)))
            .chain(chunks(self.groups.into_iter().map(|(_, item)| item)))
            .chain(chunks(self.grants.into_iter()))
            .chain(chunks(self.views.into_iter().map(|(_, item)| item)))
            .chain(
                with_annotations
                    .then(|| chunks(self.annotations.into_iter().map(|(_, item)| item)))
                    .into_iter()
                    .flatten(),
            )
            .chain(with_annotations.then(|| chunks(self.keys.into_iter().map(|(_, item)| item))).into_iter().flatten())
    }

    /// Decodes [`Self::chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read(input: &mut Reader<'_>, with_annotations: bool) -> Result<Self, DecodeError> {
        let mut catalog = Self::default();
        get_list(input, "projects")?.into_iter().for_each(|item: ProjectDefinition| catalog.put_project(item));
        get_list(input, "entities")?.into_iter().for_each(|item: Entity| catalog.put_entity(item));
        get_list(input, "groups")?.into_iter().for_each(|item: KnownGroup| catalog.put_group(item));
        get_list(input, "grants")?.into_iter().for_each(|item: GrantDefinition| catalog.put_grant(item));
        get_list(input, "views")?.into_iter().for_each(|item: KnownView| catalog.put_view(item));
        if with_annotations {
            get_list(input, "annotations")?.into_iter().for_each(|item: About| catalog.put_about(item));
            let keys = get_list(input, "keys")?.into_iter().map(|key: ApiKey| (key.prefix.clone(), Arc::new(key)));
            catalog.keys = keys.collect();
        }
        Ok(catalog)
    }

    /// The encoding of the sources, which [`Self::chunks`] omits.
    pub fn source_chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.sources.into_iter().map(|(_, item)| item))
    }

    /// Adds the sources of [`Self::source_chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read_sources(&mut self, input: &mut Reader<'_>) -> Result<(), DecodeError> {
        get_list(input, "sources")?.into_iter().for_each(|item: KnownSource| self.put_source(item));
        Ok(())
    }

    /// The encoding of the history settings, which [`Self::chunks`] omits.
    pub fn history_chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.histories.into_iter().map(|(_, item)| item))
    }

    /// Adds the settings of [`Self::history_chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read_histories(&mut self, input: &mut Reader<'_>) -> Result<(), DecodeError> {
        get_list(input, "histories")?.into_iter().for_each(|item: KnownHistory| self.put_history(item));
        Ok(())
    }
}

pub(crate) fn chunks<T: Wire>(items: impl ExactSizeIterator<Item = Arc<T>>) -> impl Iterator<Item = Vec<u8>> {
    let count = u32::try_from(items.len()).expect("limits are far below").to_bytes();
    std::iter::once(count).chain(items.map(|item| item.to_bytes()))
}
