//! The names under which the catalog stores data about feature groups and views.

use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::{FeatureGroup, FeatureView};

/// The key of a feature group's annotations and extensions.
pub(crate) fn subject_of(group: &FeatureGroup) -> Subject {
    Subject::Group(name_of(group))
}

/// The key of a view's annotations and extensions.
pub(crate) fn subject_of_view(view: &FeatureView) -> Subject {
    Subject::View(name_of_view(view))
}

/// The full name of a feature group.
pub(crate) fn name_of(group: &FeatureGroup) -> FullName {
    FullName { project: group.project.clone(), name: group.name.clone(), version: group.version }
}

pub(crate) fn name_of_view(view: &FeatureView) -> FullName {
    FullName { project: view.project.clone(), name: view.name.clone(), version: view.version }
}
