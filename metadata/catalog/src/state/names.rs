//! The names under which the catalog stores data about feature groups and views.

use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::{FeatureGroup, FeatureView};

/// The key of a feature group's annotations and extensions.
pub(crate) fn subject_of(group: &FeatureGroup) -> Subject {
    let (project, name) = (group.project.clone(), group.name.clone());
    Subject::Group(FullName { project, name, version: group.version })
}

/// The key of a view's annotations and extensions.
pub(crate) fn subject_of_view(view: &FeatureView) -> Subject {
    let (project, name) = (view.project.clone(), view.name.clone());
    Subject::View(FullName { project, name, version: view.version })
}

/// The full name of a feature group.
pub(crate) fn name_of(group: &FeatureGroup) -> FullName {
    FullName { project: group.project.clone(), name: group.name.clone(), version: group.version }
}
