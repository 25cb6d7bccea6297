//! The scope of a data health report: the whole cluster, or one project, feature group or view.

use std::collections::BTreeSet;

use stoa_catalog::{Catalog, Principal};
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::message::{GroupRequest, ViewRequest};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup};

use super::name_of;

/// What a report covers. The default is the whole cluster.
#[derive(Default)]
pub(crate) struct Scope {
    pub subject: Option<Subject>,
    /// The feature group itself, or those of the view.
    groups: BTreeSet<FullName>,
}

impl Scope {
    /// Checks that the subject exists and that the caller may see it.
    pub fn open(catalog: &Catalog, who: &Principal, subject: Option<Subject>) -> Result<Self, ErrorBody> {
        let groups = match subject.clone() {
            None => Vec::new(),
            Some(Subject::Group(FullName { project, name, version })) => {
                vec![catalog.open_group(who, &GroupRequest { project, name, version })?]
            }
            Some(Subject::View(FullName { project, name, version })) => {
                catalog.open_view(who, &ViewRequest { project, name, version })?.groups
            }
            Some(Subject::Project(name)) if catalog.project(&name).is_none() => {
                return Err(ErrorBody::new(ErrorCode::NotFound, format!("project {name} does not exist")));
            }
            Some(project @ Subject::Project(_)) if catalog.may_see(who, &project) => Vec::new(),
            Some(project @ Subject::Project(_)) => {
                return Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} has no role in {project}")));
            }
            Some(other) => return Err(ErrorBody::new(ErrorCode::BadRequest, format!("{other} has no health report"))),
        };
        Ok(Self { subject, groups: groups.iter().map(name_of).collect() })
    }

    /// Whether the scope is a single feature group or view.
    pub fn is_narrow(&self) -> bool {
        matches!(self.subject, Some(Subject::Group(_) | Subject::View(_)))
    }

    /// The feature groups to evaluate. For a project these are all of them, because its report is filtered from the
    /// evaluation of the whole cluster.
    pub fn evaluated_groups<'a>(&self, catalog: &'a Catalog) -> Vec<&'a FeatureGroup> {
        if !self.is_narrow() {
            return catalog.groups().map(|known| &known.group).collect();
        }
        let named = self.groups.iter().filter_map(|of| catalog.group_named(&of.project, &of.name, of.version));
        named.map(|known| &known.group).collect()
    }

    /// Whether the scope includes a finding about `subject`. `group` is the feature group in the finding's labels.
    pub fn includes(&self, subject: &Subject, group: Option<&str>) -> bool {
        match (&self.subject, subject) {
            (None, _) => true,
            (Some(Subject::Project(project)), _) => subject.project() == Some(project),
            (_, Subject::Group(name)) => self.groups.contains(name),
            (_, Subject::Project(project)) => self.groups.iter().any(|group| group.project == *project),
            (Some(view @ Subject::View(_)), Subject::View(_)) => view == subject,
            _ => group.is_some_and(|group| self.groups.iter().any(|name| name.to_string() == group)),
        }
    }
}
