//! Questions of people who look for features: what is there, and what is made of what.

use crate::about::Subject;

/// Finds of one answer at the most.
pub const FOUND_MAX: u32 = 1_000;
/// Bytes of what is searched for.
pub const SEARCH_TEXT_BYTES_MAX: usize = 256;

/// What can be found.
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
    /// A feature of a group.
    Feature,
    /// A source.
    Source,
}
crate::wire_enum!(FoundKind { 1 => Project, 2 => Entity, 3 => Group, 4 => View, 5 => Feature, 6 => Source });

/// Searches the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SearchRequest {
    /// Words, in any order and spelt nearly right; empty: everything.
    pub text: String,
    /// Of this kind alone.
    pub kind: Option<FoundKind>,
    /// Of this project alone.
    pub project: Option<String>,
    /// Whose owner has this in its name.
    pub owner: Option<String>,
    /// With this tag.
    pub tag: Option<String>,
    /// Of this entity.
    pub entity: Option<String>,
    /// Of this type, as definitions have it: features alone.
    pub ty: Option<String>,
    /// How many at the most, up to [`FOUND_MAX`].
    pub limit: u32,
}
crate::wire_struct!(SearchRequest { text, kind, project, owner, tag, entity, ty, limit });

/// Something that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// What it is.
    pub kind: FoundKind,
    /// Its name; `project/name@version` of groups and views, with `.feature` behind it of features.
    pub name: String,
    /// The type of a feature.
    pub ty: String,
    /// Its description.
    pub description: String,
    /// Whose it is.
    pub owner: String,
    /// Its tags.
    pub tags: Vec<String>,
    /// The entity of a group or feature.
    pub entity: String,
    /// Views that read it.
    pub readers: u32,
    /// That it goes out of use, in words.
    pub deprecated: String,
}
crate::wire_struct!(Found { kind, name, ty, description, owner, tags: list, entity, readers, deprecated });

/// What was found, the best first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchAnswer {
    /// As many as were asked for.
    pub found: Vec<Found>,
    /// How many there are.
    pub total: u32,
}
crate::wire_struct!(SearchAnswer { found: list, total });

/// Asks what something is made of, and what is made of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineageRequest {
    /// A group, a view or a source.
    pub of: Subject,
    /// One of its features; absent: all.
    pub feature: Option<String>,
}
crate::wire_struct!(LineageRequest { of, feature });

/// One thing is made of another, or reads it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// What is read: `topic …`, `source …`, `group …`, `view …`, or a feature of these.
    pub from: String,
    /// What reads it: `source …`, `group …`, `view …`, `model …`, `history …` or `training set …`.
    pub to: String,
}
crate::wire_struct!(Link { from, to });

/// The way of features through the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineageAnswer {
    /// What was asked for, as links name it.
    pub name: String,
    /// Links that lead to it.
    pub above: Vec<Link>,
    /// Links that lead away from it.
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
