//! Catalog search and lineage queries.

use crate::model::about::Subject;

/// Maximum number of results in one response.
pub const FOUND_MAX: u32 = 1_000;
/// Maximum size of the search text.
pub const SEARCH_TEXT_BYTES_MAX: usize = 256;

/// The kinds of objects that a search can find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FoundKind {
    /// A project.
    Project,
    /// An entity.
    Entity,
    /// A version of a feature group.
    Group,
    /// A version of a feature view.
    View,
    /// A feature of a feature group.
    Feature,
    /// A source.
    Source,
}
crate::wire_enum!(FoundKind { 1 => Project, 2 => Entity, 3 => Group, 4 => View, 5 => Feature, 6 => Source });

/// Searches the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SearchRequest {
    /// Search terms in any order. Small misspellings are tolerated, and an empty text matches everything.
    pub text: String,
    /// Matches only objects of this kind.
    pub kind: Option<FoundKind>,
    /// Matches only objects in this project.
    pub project: Option<String>,
    /// Matches only objects whose owner contains this string.
    pub owner: Option<String>,
    /// Matches only objects with this tag.
    pub tag: Option<String>,
    /// Matches only objects of this entity.
    pub entity: Option<String>,
    /// Matches only features of this type, written as in definitions.
    pub ty: Option<String>,
    /// The maximum number of results, up to [`FOUND_MAX`].
    pub limit: u32,
}
crate::wire_struct!(SearchRequest { text, kind, project, owner, tag, entity, ty, limit });

/// One search result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Its kind.
    pub kind: FoundKind,
    /// Its name. Feature groups and views use `project/name@version`, and features append `.feature` to that.
    pub name: String,
    /// The type of a feature.
    pub ty: String,
    /// Its description.
    pub description: String,
    /// Its owner.
    pub owner: String,
    /// Its tags.
    pub tags: Vec<String>,
    /// The entity of a feature group or feature.
    pub entity: String,
    /// The number of views that read it.
    pub readers: u32,
    /// Its deprecation notice, or empty.
    pub deprecated: String,
}
crate::wire_struct!(Found { kind, name, ty, description, owner, tags: list, entity, readers, deprecated });

/// The results of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchAnswer {
    /// The best matches first, up to the requested limit.
    pub found: Vec<Found>,
    /// The total number of matches.
    pub total: u32,
}
crate::wire_struct!(SearchAnswer { found: list, total });

/// Asks for the upstream and downstream lineage of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineageRequest {
    /// A feature group, view or source.
    pub of: Subject,
    /// Limits the lineage to one of its features.
    pub feature: Option<String>,
}
crate::wire_struct!(LineageRequest { of, feature });

/// An edge of the lineage graph.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// The upstream object: `topic …`, `source …`, `group …`, `view …`, or a feature of one of these.
    pub from: String,
    /// The downstream object: `source …`, `group …`, `view …`, `model …`, `history …` or `training set …`.
    pub to: String,
}
crate::wire_struct!(Link { from, to });

/// The lineage of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineageAnswer {
    /// The requested object, named as in the links.
    pub name: String,
    /// The upstream links.
    pub above: Vec<Link>,
    /// The downstream links.
    pub below: Vec<Link>,
}
crate::wire_struct!(LineageAnswer { name, above: list, below: list });

impl LineageAnswer {
    /// The project of a feature group, feature or view, given its name in a link.
    pub fn project_of(name: &str) -> Option<&str> {
        let (_, name) = name.split_once(' ').filter(|(kind, _)| ["group", "feature", "view"].contains(kind))?;
        Some(name.split_once('/')?.0)
    }

    /// The projects of all feature groups, features and views in it.
    pub fn projects(&self) -> std::collections::BTreeSet<&str> {
        let names = self.above.iter().chain(&self.below).flat_map(|link| [&link.from, &link.to]);
        names.chain([&self.name]).filter_map(|name| Self::project_of(name)).collect()
    }
}
