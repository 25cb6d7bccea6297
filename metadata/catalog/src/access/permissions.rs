//! Authorization rules.
//!
//! A project without access rules is *open*: anyone with a certificate or token acts as its owner. A project with
//! access rules is *closed* to everyone whom they do not list.
//!
//! | Role | See definitions | Read rows | Write rows | Change definitions, grants, keys and access |
//! |---|---|---|---|---|
//! | None | Features granted to a project in which the caller has a role | The same features | No | No |
//! | Reader | All | All but personal features | No | No |
//! | Writer | All | All but personal features | Yes | No |
//! | Owner | All | All | Yes | Yes |
//!
//! Only owners and the principals in a project's `personal` list may read its personal features, even if those are
//! granted. The administrator may see and change all definitions, so that a project can never be locked permanently,
//! but has no access to rows beyond what projects give it.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use stoa_protocol::about::{About, DefinitionId, FullName, Subject};
use stoa_protocol::access::{Access, EVERYBODY, Role};
use stoa_protocol::catalog::{Definition, FeatureGroup, FeatureView, GrantDefinition, ViewDefinition};
use stoa_protocol::drops::DropRequest;
use stoa_protocol::map::SHARED_POOL;
use stoa_protocol::message::{GroupRequest, ViewAnswer, ViewRequest};
use stoa_protocol::quota::Quota;
use stoa_protocol::read::Projection;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};

use crate::error::{name_list, reject};
use crate::state::{Catalog, not_found, subject_of, subject_of_view};

/// The name of the principal that may see and change all definitions.
pub const ADMINISTRATOR: &str = "admin";

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// A node of this cluster, acting on its own behalf. It may do everything.
    Node,
    /// The holder of a client certificate, with the name in it.
    Certificate(String),
    /// The holder of a token, with all names that access rules can match: `user:NAME` first, then `group:NAME` for each
    /// group.
    Token(Vec<String>),
    /// The holder of an API key, which is valid for one project.
    Key {
        /// The key's name.
        name: String,
        /// The project.
        project: String,
        /// The key's role in that project.
        role: Role,
    },
    /// A node of the named cluster of the federation. It has no role, even in open projects.
    Cluster(String),
}

impl std::fmt::Display for Principal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node => f.write_str("a node"),
            Self::Cluster(name) => write!(f, "cluster {name}"),
            Self::Certificate(name) => f.write_str(name),
            Self::Token(names) => f.write_str(names.first().map_or("a token", String::as_str)),
            Self::Key { name, project, .. } => write!(f, "API key {name} of project {project}"),
        }
    }
}

impl Principal {
    /// The names that access rules are matched against.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let names = match self {
            Self::Certificate(name) => std::slice::from_ref(name),
            Self::Token(names) => names,
            Self::Node | Self::Key { .. } | Self::Cluster(_) => &[],
        };
        // A certificate must not impersonate a token's user or group. Such a name is replaced by "", which matches only
        // `*`.
        let is_impersonating = move |name: &str| {
            matches!((self, name.split_once(':')), (Self::Certificate(_), Some(("user" | "group", _))))
        };
        names.iter().map(move |name| if is_impersonating(name) { "" } else { name })
    }

    /// Whether a project's `personal` list includes this caller. `key:NAME` matches only that project's API keys, and
    /// `*` matches no API key.
    fn reads_personal(&self, project: &str, access: &Access) -> bool {
        const KEY: &str = "key:";
        match self {
            Self::Key { name, project: own, .. } => {
                own == project && access.personal.iter().any(|entry| entry.strip_prefix(KEY) == Some(name))
            }
            _ => self.names().any(|name| access.reads_personal(if name.starts_with(KEY) { "" } else { name })),
        }
    }

    /// Whether this is the administrator or a node.
    pub fn is_administrator(&self) -> bool {
        matches!(self, Self::Node) || matches!(self, Self::Certificate(name) if name == ADMINISTRATOR)
    }
}

/// How much of a feature group's definition a caller may see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Visibility {
    /// The whole definition.
    All,
    /// The features at these positions.
    Some(BTreeSet<u16>),
    /// Nothing, not even that it exists.
    Nothing,
}

impl Catalog {
    /// A project's access rules, or `None` if it is open or does not exist.
    pub fn access(&self, project: &str) -> Option<&Access> {
        self.closed.get(project).and_then(|about| about.access.as_ref())
    }

    /// Whether all projects are open.
    pub fn is_open(&self) -> bool {
        self.closed.is_empty()
    }

    /// The caller's role in a project.
    pub fn role(&self, principal: &Principal, project: &str) -> Option<Role> {
        match principal {
            Principal::Node => Some(Role::Owner),
            Principal::Cluster(_) => None,
            Principal::Key { project: of, role, .. } => (of == project).then_some(*role),
            Principal::Certificate(_) | Principal::Token(_) => self
                .access(project)
                .map_or(Some(Role::Owner), |access| principal.names().filter_map(|name| access.role(name)).max()),
        }
    }

    /// How much of a feature group's definition the caller may see.
    pub fn visibility(&self, principal: &Principal, group: &FeatureGroup) -> Visibility {
        if principal.is_administrator()
            || self.role(principal, &group.project).is_some()
            || self.may_mirror(principal, group)
        {
            return Visibility::All;
        }
        let granted = self.granted(principal, group);
        if granted.is_empty() { Visibility::Nothing } else { Visibility::Some(granted) }
    }

    /// Whether the caller may see that a subject exists.
    pub fn may_see(&self, principal: &Principal, subject: &Subject) -> bool {
        match subject {
            Subject::Entity(_) => true,
            Subject::Project(project) => principal.is_administrator() || self.role(principal, project).is_some(),
            Subject::View(name) => principal.is_administrator() || self.role(principal, &name.project).is_some(),
            Subject::Source(_) => {
                principal.is_administrator() || subject.project().is_some_and(|of| self.role(principal, of).is_some())
            }
            Subject::Group(name) => {
                let group = self.group_named(&name.project, &name.name, name.version);
                group.is_none_or(|known| self.visibility(principal, &known.group) != Visibility::Nothing)
            }
        }
    }

    /// Whether the caller may see a complete definition, as it was submitted.
    pub fn may_see_definition(&self, principal: &Principal, definition: &Definition) -> bool {
        match definition.id() {
            DefinitionId::Grant(grant) => {
                principal.is_administrator()
                    || [&grant.project, &grant.to].iter().any(|of| self.role(principal, of).is_some())
            }
            // These reveal all features of the feature group, so a grant is not enough.
            DefinitionId::Of(Subject::Group(name))
            | DefinitionId::About(Subject::Group(name))
            | DefinitionId::History(name) => {
                principal.is_administrator() || self.role(principal, &name.project).is_some()
            }
            DefinitionId::Location(project) => self.may_see(principal, &Subject::Project(project)),
            DefinitionId::Of(subject) | DefinitionId::About(subject) => self.may_see(principal, &subject),
        }
    }

    /// Whether the caller is a cluster that may copy some features of a feature group.
    pub fn may_mirror(&self, principal: &Principal, group: &FeatureGroup) -> bool {
        matches!(principal, Principal::Cluster(name) if !self.features_at(name, group).is_empty())
    }

    /// The positions of the features that are granted to projects in which the caller has a role.
    fn granted(&self, principal: &Principal, group: &FeatureGroup) -> BTreeSet<u16> {
        let grants = self.grants_of(group).filter(|grant| self.role(principal, &grant.to).is_some());
        let places = LazyCell::new(|| group.places());
        grants.flat_map(|grant| &grant.features).filter_map(|name| places.get(name.as_str()).copied()).collect()
    }

    /// The quotas, by project.
    pub fn quotas(&self) -> impl Iterator<Item = (&str, &Quota)> {
        self.quotas.iter().map(|(project, quota)| (project.as_str(), quota))
    }

    /// The quota that the caller's requests count against, and its project.
    ///
    /// An API key uses its own project. For other callers, the `requested` project applies if its access rules list
    /// them by name, or if it has a quota and they have a role in it. Otherwise, the first project with a quota that
    /// lists them by name applies.
    pub fn quota_of(&self, principal: &Principal, requested: &str) -> Option<(&str, &Quota)> {
        match principal {
            Principal::Node | Principal::Cluster(_) => None,
            Principal::Key { project, .. } => self.quotas.get_key_value(project),
            Principal::Certificate(_) | Principal::Token(_) => {
                let lists_caller = |project: &str| {
                    self.access(project).is_some_and(|access| principal.names().any(|name| access.names(name)))
                };
                if lists_caller(requested)
                    || (self.quotas.contains_key(requested) && self.role(principal, requested).is_some())
                {
                    self.quotas.get_key_value(requested)
                } else {
                    self.quotas.iter().find(|(project, _)| lists_caller(project))
                }
            }
        }
        .map(|(project, quota)| (project.as_str(), quota))
    }

    /// As [`Self::quota_of`], for a read through a view. If the view's project has a quota, it replaces the `requested`
    /// one.
    pub fn quota_by_view(&self, principal: &Principal, requested: &str, view: &FeatureView) -> Option<(&str, &Quota)> {
        let is_of_view = requested.is_empty() || self.quotas.contains_key(&view.project);
        self.quota_of(principal, if is_of_view { &view.project } else { requested })
    }

    /// Checks that the caller may read through a view, and requests only features of that view. Each feature group must
    /// also be checked with [`Self::may_read`].
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], which names the owners to ask.
    pub fn may_read_by(
        &self,
        principal: &Principal,
        view: &FeatureView,
        projections: &[Projection],
    ) -> Result<(), ErrorBody> {
        if self.role(principal, &view.project).is_none() {
            return self.forbid(principal, &format!("read view {}", view.id), &view.project);
        }
        self.check_granted(view)?;
        let in_view: BTreeSet<_> = view.features.iter().map(|feature| (feature.group, feature.feature)).collect();
        match projections.iter().all(|read| read.features.iter().all(|at| in_view.contains(&(read.group, *at)))) {
            true => Ok(()),
            false => reject(
                ErrorCode::Forbidden,
                format!("{principal} requested features that are not in view {}", view.full_name()),
            ),
        }
    }

    /// Checks the permission to read every feature of a view.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], which names the owners to ask.
    pub fn may_read_view(&self, principal: &Principal, view: &FeatureView) -> Result<(), ErrorBody> {
        if self.role(principal, &view.project).is_none() {
            return self.forbid(principal, &format!("read view {}", view.full_name()), &view.project);
        }
        self.check_granted(view)?;
        self.groups_of(view).try_for_each(|group| {
            let read = view.features.iter().filter(|feature| feature.group == group.id);
            self.may_read(principal, group.id, &read.map(|feature| feature.feature).collect::<Vec<_>>())
        })
    }

    /// Checks the permission to read the features at these positions of a feature group.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], which names the owners to ask.
    pub fn may_read(&self, principal: &Principal, id: FeatureGroupId, features: &[u16]) -> Result<(), ErrorBody> {
        let Some(group) = self.stored_group(id).map(|known| &known.group) else {
            return self.check_unknown_group(principal, id);
        };
        self.may_read_granted(principal, group, features)?;
        let denied_personal = self.denied_personal(principal, group);
        match features.iter().find(|at| denied_personal.contains(at)) {
            None => Ok(()),
            Some(at) => {
                let (name, full_name) = (&group.features[usize::from(*at)].name, group.full_name());
                let Some(owner) = self.denying_owner(principal, group) else {
                    let what = format!("read personal feature {name} of feature group {full_name}");
                    return self.forbid(principal, &what, &group.project);
                };
                let what = format!(
                    "read {full_name}: its view was dropped, so any column can have values of the personal features \
                     of project {owner}"
                );
                self.forbid(principal, &what, owner)
            }
        }
    }

    /// Checks the permission to consume a feature group's change stream. The stream reveals all features and which keys
    /// exist, so a grant is not enough.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], which names the owners to ask.
    pub fn may_consume(&self, principal: &Principal, group: &FeatureGroup) -> Result<(), ErrorBody> {
        if self.role(principal, &group.project).is_none() {
            return self.forbid(
                principal,
                &format!("read all rows or consume the change stream of feature group {}", group.full_name()),
                &group.project,
            );
        }
        // The archiver of a log must be able to finish its work after the view is dropped.
        if group.is_log()
            && self.may_write(principal, group.id).is_ok()
            && self.denied_marked(principal, group).is_empty()
        {
            return Ok(());
        }
        self.may_read(principal, group.id, &group.live_features().map(|(at, _)| at).collect::<Vec<_>>())
    }

    /// The positions of all features of a feature group that the caller may read.
    pub fn readable(&self, principal: &Principal, id: FeatureGroupId) -> BTreeSet<u16> {
        let Some(group) = self.group(id).map(|known| &known.group) else { return BTreeSet::new() };
        let given = match self.role(principal, &group.project) {
            Some(_) => (0..group.features.len() as u16).collect(),
            None => self.granted(principal, group),
        };
        &given - &self.denied_personal(principal, group)
    }

    /// The positions of the personal features that the caller may not read.
    pub(crate) fn denied_personal(&self, principal: &Principal, group: &FeatureGroup) -> BTreeSet<u16> {
        match self.denying_owner(principal, group) {
            Some(_) => (0..group.features.len() as u16).collect(),
            None => self.denied_marked(principal, group),
        }
    }

    /// Like [`Self::denied_personal`], but only the features that are marked as personal.
    fn denied_marked(&self, principal: &Principal, group: &FeatureGroup) -> BTreeSet<u16> {
        let is_permitted = |project: &str| self.may_read_personal(principal, project);
        if group.is_log() {
            // The projects that own the features decide, as they do for the view. The log can outlast them.
            let is_denied =
                |owner: &str| !is_permitted(if self.project(owner).is_some() { owner } else { &group.project });
            return self.logged_personal(group).filter(|(_, owner)| is_denied(owner)).map(|(at, _)| at).collect();
        }
        if is_permitted(&group.project) { BTreeSet::new() } else { self.personal_features(group) }
    }

    fn may_read_personal(&self, principal: &Principal, project: &str) -> bool {
        self.role(principal, project) == Some(Role::Owner)
            || self.access(project).is_none_or(|access| principal.reads_personal(project, access))
    }

    /// The project whose personal features keep the caller from reading a log that has outlasted its view.
    fn denying_owner<'a>(&'a self, principal: &Principal, group: &'a FeatureGroup) -> Option<&'a str> {
        self.possible_personal_owners(group).into_iter().find(|owner| !self.may_read_personal(principal, owner))
    }

    /// The positions of a feature group's personal features.
    pub(crate) fn personal_features(&self, group: &FeatureGroup) -> BTreeSet<u16> {
        let annotations =
            [self.about(&subject_of(group)), self.hidden(group.id).and_then(|hidden| hidden.about.as_ref())];
        annotations.into_iter().flatten().flat_map(|about| about.personal_features(group)).collect()
    }

    /// Whether the caller may see who reads a project's data, through a view of project `by` or without a view.
    ///
    /// Owners may. But everyone owns an open project, and that must not reveal anything about closed projects.
    pub fn may_see_reader(&self, principal: &Principal, project: &str, by: Option<&str>) -> bool {
        let is_named = self.access(project).is_some_and(|access| !access.owners.iter().any(|owner| owner == EVERYBODY));
        let is_visible_anyway = by.map_or(self.is_open(), |by| self.role(principal, by).is_some());
        principal.is_administrator()
            || (self.role(principal, project) == Some(Role::Owner) && (is_named || is_visible_anyway))
    }

    fn may_read_granted(&self, principal: &Principal, group: &FeatureGroup, features: &[u16]) -> Result<(), ErrorBody> {
        if self.role(principal, &group.project).is_some() {
            return Ok(());
        }
        let granted = self.granted(principal, group);
        match !granted.is_empty() && features.iter().all(|at| granted.contains(at)) {
            true => Ok(()),
            false => self.forbid(principal, &format!("read feature group {}", group.full_name()), &group.project),
        }
    }

    /// Checks access to a feature group that was dropped or is newer than this catalog. Its project is unknown, so
    /// clients are allowed only if all projects are open.
    fn check_unknown_group(&self, principal: &Principal, id: FeatureGroupId) -> Result<(), ErrorBody> {
        match principal {
            Principal::Node => Ok(()),
            Principal::Certificate(_) | Principal::Token(_) if self.is_open() => Ok(()),
            _ => reject(
                ErrorCode::SchemaNotReady,
                format!("feature group {id} and its permissions are unknown to this node"),
            ),
        }
    }

    /// Checks the permission to write to a feature group.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], which names the owners to ask.
    pub fn may_write(&self, principal: &Principal, id: FeatureGroupId) -> Result<(), ErrorBody> {
        let Some(group) = self.stored_group(id).map(|known| &known.group) else {
            return self.check_unknown_group(principal, id);
        };
        match self.role(principal, &group.project) >= Some(Role::Writer) {
            true => Ok(()),
            false => self.forbid(principal, &format!("write to feature group {}", group.full_name()), &group.project),
        }
    }

    /// Checks the permission to send rows to a node: [`Self::may_log`] for a log, and otherwise [`Self::may_write`].
    ///
    /// # Errors
    /// As for those.
    pub fn may_send_rows(&self, principal: &Principal, id: FeatureGroupId) -> Result<(), ErrorBody> {
        match self.stored_group(id).filter(|known| known.group.is_log() && *principal != Principal::Node) {
            Some(log) => self.may_log(principal, &log.group),
            None => self.may_write(principal, id),
        }
    }

    /// Checks the permission to change a project's definitions, grants and access rules.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], which names the owners to ask.
    pub fn may_define(&self, principal: &Principal, project: &str) -> Result<(), ErrorBody> {
        match principal.is_administrator() || self.role(principal, project) >= Some(Role::Owner) {
            true => Ok(()),
            false => self.forbid(principal, &format!("change project {project}"), project),
        }
    }

    /// Checks the permission to apply `definitions` and to delete `deleted`. Unchanged definitions need no permission.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], which names the owners to ask.
    pub fn may_change<'a>(
        &self,
        principal: &Principal,
        definitions: impl IntoIterator<Item = &'a Definition>,
        deleted: &[DefinitionId],
    ) -> Result<(), ErrorBody> {
        let mut projects: BTreeSet<String> = BTreeSet::new();
        for definition in definitions.into_iter().filter(|definition| !self.is_unchanged(definition)) {
            match project_of(&definition.id()) {
                Some(project) => _ = projects.insert(project),
                None => self.may_define_entity(principal, definition)?,
            }
            if let Some(view) = definition.view() {
                self.may_have_view(principal, view)?;
            }
            // A quota protects other projects, so owners cannot change their own.
            if let Definition::About(About { subject: Subject::Project(project), quota: Some(quota), .. }) = definition
                && *quota != self.quotas.get(project).copied().unwrap_or_default()
            {
                self.may_operate(principal)?;
            }
            if let Definition::Location(wanted) = definition
                && *wanted != self.location(&wanted.project).definition
            {
                self.may_operate(principal)?;
            }
            // Nor can owners move their project to nodes that are dedicated to others.
            if let Definition::About(About { subject: Subject::Project(project), pool: Some(pool), .. }) = definition
                && pool != self.pool_of(project)
            {
                self.may_operate(principal)?;
            }
        }
        projects.iter().try_for_each(|project| self.may_define(principal, project))?;
        for id in deleted {
            match project_of(id) {
                Some(project) => self.may_define(principal, &project)?,
                None => self.may_operate(principal)?,
            }
            // Deleting a project or its annotations would also remove its quotas and its pool.
            if let DefinitionId::Of(Subject::Project(project)) | DefinitionId::About(Subject::Project(project)) = id
                && (self.quotas.contains_key(project)
                    || self.memory_quota(project).is_some()
                    || self.pool_of(project) != SHARED_POOL)
            {
                self.may_operate(principal)?;
            }
        }
        Ok(())
    }

    /// Entities belong to no project. Any caller except a reader's or writer's API key may add one, but only an
    /// [operator](Self::may_operate) may change an existing entity or its annotations.
    fn may_define_entity(&self, principal: &Principal, definition: &Definition) -> Result<(), ErrorBody> {
        if let Principal::Key { role: Role::Reader | Role::Writer, .. } = principal {
            return reject(
                ErrorCode::Forbidden,
                format!("{principal} may not define entities; use an API key with the owner role"),
            );
        }
        let known = match definition {
            Definition::About(about) => self.about(&about.subject).is_some(),
            _ => self.definition(&definition.id()).is_some(),
        };
        if known { self.may_operate(principal) } else { Ok(()) }
    }

    /// Rejects a view that reads features which are not granted to its project. The error is the same whether or not
    /// the feature exists, so that it reveals nothing.
    fn may_have_view(&self, principal: &Principal, view: &ViewDefinition) -> Result<(), ErrorBody> {
        for wanted in view.features.iter().filter(|wanted| wanted.project != view.project) {
            if self.access(&wanted.project).is_none() || self.may_define(principal, &wanted.project).is_ok() {
                continue;
            }
            let group = self.group_named(&wanted.project, &wanted.group, wanted.version).map(|known| &known.group);
            let is_granted = group.is_some_and(|group| {
                let position = group.feature(&wanted.feature);
                let grants = self.grants_of(group).filter(|grant| grant.to == view.project);
                let mut granted = grants.flat_map(|grant| &grant.features).map(|name| group.feature(name));
                position.is_some() && granted.any(|granted| granted == position)
            });
            if !is_granted {
                let (group, feature) =
                    (format!("{}/{}@{}", wanted.project, wanted.group, wanted.version), &wanted.feature);
                let what =
                    format!("read {feature} of feature group {group} through a view of project {}", view.project);
                return self.forbid(principal, &what, &wanted.project);
            }
        }
        Ok(())
    }

    fn is_unchanged(&self, definition: &Definition) -> bool {
        self.definition(&definition.id()).as_ref() == Some(definition)
    }

    /// Checks the permission to drop an object by its ID.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], which names the owners to ask.
    pub fn may_drop(&self, principal: &Principal, request: &DropRequest) -> Result<(), ErrorBody> {
        let project = match request {
            DropRequest::View(id) => self.view(*id).map(|known| &known.view.project),
            DropRequest::Group(id) => self.group(*id).map(|known| &known.group.project),
            DropRequest::Grant(grant) => self.group(grant.group).map(|known| &known.group.project),
        };
        project.map_or(Ok(()), |project| self.may_define(principal, project))
    }

    /// The definitions that a drop request would remove.
    pub fn ids_of(&self, request: &DropRequest) -> Vec<DefinitionId> {
        match request {
            DropRequest::View(id) => {
                self.view(*id).map(|known| DefinitionId::Of(subject_of_view(&known.view))).into_iter().collect()
            }
            DropRequest::Group(id) => {
                self.group(*id).map(|known| DefinitionId::Of(subject_of(&known.group))).into_iter().collect()
            }
            DropRequest::Grant(of) => {
                let Some(known) = self.group(of.group) else { return Vec::new() };
                let granted = self.grants_of(&known.group).filter(|grant| grant.to == of.to);
                granted.cloned().map(DefinitionId::Grant).collect()
            }
        }
    }

    /// Checks the permission to change cluster-wide resources, such as replica placement and entities. The
    /// administrator has it. While all projects are open, so does anyone with a certificate or token, except in a
    /// federation member.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`].
    pub fn may_operate(&self, principal: &Principal) -> Result<(), ErrorBody> {
        // A member does not know all projects, so it cannot tell whether they are open.
        let is_open = self.is_open() && self.federation().is_none_or(|federation| federation.is_home());
        if principal.is_administrator()
            || (is_open && !matches!(principal, Principal::Key { .. } | Principal::Cluster(_)))
        {
            return Ok(());
        }
        let message = format!("{principal} may not change cluster-wide resources; only {ADMINISTRATOR} may");
        reject(ErrorCode::Forbidden, message)
    }

    pub(crate) fn forbid<V>(&self, principal: &Principal, what: &str, project: &str) -> Result<V, ErrorBody> {
        let contacts = self.contacts(project);
        reject(
            ErrorCode::Forbidden,
            format!("{principal} may not {what}; ask an owner of project {project} for access: {contacts}"),
        )
    }

    /// Whom to ask for access to a project.
    pub(crate) fn contacts(&self, project: &str) -> String {
        match self.access(project).map_or(&[][..], |access| &access.owners) {
            [] => ADMINISTRATOR.to_owned(),
            owners => name_list(owners.iter().map(String::as_str)),
        }
    }

    /// A feature group as the caller may see it, or `None` if it is invisible. Features that the caller may not see
    /// lose their names, descriptions and defaults, but keep their position and type, which readers of views need.
    pub fn redacted_for(&self, principal: &Principal, group: &FeatureGroup) -> Option<FeatureGroup> {
        match self.visibility(principal, group) {
            Visibility::All => Some(group.clone()),
            Visibility::Some(visible) => Some(redact(group, &visible)),
            Visibility::Nothing => None,
        }
    }

    /// A feature group as a caller who may see `view` sees it there. After a grant was revoked, the view's features keep
    /// their names, which its definition has anyway, and their defaults, which an open view needs once it is granted
    /// again.
    fn redacted_in_view(&self, principal: &Principal, group: &FeatureGroup, view: &FeatureView) -> FeatureGroup {
        let visible = match self.visibility(principal, group) {
            Visibility::All => return group.clone(),
            Visibility::Some(visible) => visible,
            Visibility::Nothing => BTreeSet::new(),
        };
        let revoked = &self.ungranted(view, group) - &visible;
        let mut redacted = redact(group, &(&visible | &revoked));
        revoked.iter().for_each(|at| redacted.features[usize::from(*at)].description.clear());
        if visible.is_empty() {
            redacted.description.clear();
        }
        redacted
    }

    /// A feature group by its full name, [redacted](Self::redacted_for) for the caller.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], [`ErrorCode::Forbidden`].
    pub fn open_group(&self, principal: &Principal, request: &GroupRequest) -> Result<FeatureGroup, ErrorBody> {
        let name = FullName { project: request.project.clone(), name: request.name.clone(), version: request.version };
        let Some(known) = self.group_named(&name.project, &name.name, name.version) else {
            let is_visible = |name: &FullName| self.may_see(principal, &Subject::Group(name.clone()));
            return Err(not_found("feature group", &name, &self.group_ids, &is_visible));
        };
        match self.redacted_for(principal, &known.group) {
            Some(group) => Ok(group),
            None => self.forbid(principal, &format!("see feature group {name}"), &name.project),
        }
    }

    /// A view by its full name, with the feature groups that it reads, [redacted](Self::redacted_for) for the caller.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], [`ErrorCode::Forbidden`].
    pub fn open_view(&self, principal: &Principal, request: &ViewRequest) -> Result<ViewAnswer, ErrorBody> {
        let name = FullName { project: request.project.clone(), name: request.name.clone(), version: request.version };
        let Some(known) = self.view_named(&name.project, &name.name, name.version) else {
            let is_visible = |name: &FullName| self.may_see(principal, &Subject::View(name.clone()));
            return Err(not_found("feature view", &name, &self.view_ids, &is_visible));
        };
        if !self.may_see_view(principal, &known.view) {
            return self.forbid(principal, &format!("see view {name}"), &name.project);
        }
        let groups = self.groups_of(&known.view).map(|group| self.redacted_in_view(principal, group, &known.view));
        Ok(ViewAnswer { view: known.view.clone(), groups: groups.map(|group| self.unfenced(group)).collect() })
    }

    /// The projects without access rules.
    pub fn open_projects(&self) -> impl Iterator<Item = &str> {
        self.projects().map(|project| project.name.as_str()).filter(|name| !self.closed.contains_key(*name))
    }

    /// Whether the caller may see a view. Reading through it also needs [`Self::may_read_by`] and [`Self::may_read`].
    pub fn may_see_view(&self, principal: &Principal, view: &FeatureView) -> bool {
        principal.is_administrator() || self.role(principal, &view.project).is_some()
    }
}

fn redact(group: &FeatureGroup, visible: &BTreeSet<u16>) -> FeatureGroup {
    let mut redacted = group.clone();
    for (at, feature) in (0..).zip(&mut redacted.features).filter(|(at, _)| !visible.contains(at)) {
        feature.name = format!("hidden_{at}");
        // The default of the aggregate state holds the definitions of all aggregates.
        (feature.aliases, feature.description, feature.default) = (Vec::new(), String::new(), None);
    }
    redacted
}

/// The project that a definition belongs to. Entities belong to none.
pub(crate) fn project_of(id: &DefinitionId) -> Option<String> {
    match id {
        DefinitionId::Grant(GrantDefinition { project, .. }) | DefinitionId::Location(project) => Some(project.clone()),
        DefinitionId::History(group) => Some(group.project.clone()),
        DefinitionId::Of(subject) | DefinitionId::About(subject) => subject.project().map(ToOwned::to_owned),
    }
}

#[cfg(test)]
mod tests;
