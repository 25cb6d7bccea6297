//! Fetches one view or feature group, and adds definitions to the catalog.

use crate::model::catalog::{Definition, FeatureGroup};
use crate::model::lookup::Lookup;
use crate::model::view::FeatureView;
use crate::wire::ids::MapVersion;

/// Asks for a view by its full name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewRequest {
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u32,
}
crate::wire_struct!(ViewRequest { project, name, version });

/// A view and the feature groups that it reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewAnswer {
    /// The view.
    pub view: FeatureView,
    /// Its feature groups, without duplicates.
    pub groups: Vec<FeatureGroup>,
}
crate::wire_struct!(ViewAnswer { view, groups: list });

/// Asks for a feature group by its full name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRequest {
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u32,
}
crate::wire_struct!(GroupRequest { project, name, version });

/// Adds definitions to the catalog, atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyRequest {
    /// The definitions, each after those that it refers to.
    pub definitions: Vec<Definition>,
}
crate::wire_struct!(ApplyRequest { definitions: list });

/// Confirms that the catalog has the definitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyAnswer {
    /// The metadata version after the change.
    pub version: MapVersion,
    /// How many definitions were new.
    pub created: u32,
    /// How many already existed with the same contents.
    pub unchanged: u32,
}
crate::wire_struct!(ApplyAnswer { version, created, unchanged });

/// The newest metadata version, confirmed by a quorum of the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionAnswer {
    /// The version.
    pub version: MapVersion,
}
crate::wire_struct!(VersionAnswer { version });

impl ViewAnswer {
    /// [`FeatureView::lookups`] with the feature groups of this response.
    ///
    /// # Errors
    /// If the response is inconsistent.
    pub fn lookups(&self) -> Result<Vec<Lookup>, String> {
        self.view.lookups(|id| self.groups.iter().find(|group| group.id == id))
    }
}
