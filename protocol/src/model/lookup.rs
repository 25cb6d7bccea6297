//! Chained lookups and hidden features of a view.
//!
//! A *link* is a stored feature whose value is part of the key of another feature group. A *hidden* feature is read for
//! a link or an expression, but is not returned.
//!
//! Both decide what a view returns, so they are part of its definition and not extensions, which can change and can be
//! left out. The definition types are frozen, so they are stored as prefixes of [`KeyGiven::given`] and
//! [`ViewFeatureDefinition::alias`]. A name cannot contain a colon, so earlier releases reject both.

use std::collections::BTreeMap;

use crate::model::catalog::{Definition, FeatureGroup, KeyColumn};
use crate::model::view::{FeatureView, KeyGiven, ViewDefinition, ViewFeatureDefinition, ViewRole};
use crate::values::key::KeyType;
use crate::values::types::FeatureType;
use crate::wire::ids::FeatureGroupId;
use crate::wire::tagged::Tag;

/// Maximum number of sequential rounds in one read. Each adds a network round trip.
pub const ROUNDS_MAX: usize = 3;

/// The field of a `View` response that lists the view's hidden features, if it has any.
pub const HIDDEN: Tag<Hidden> = Tag::new(109);

const LINK_PREFIX: &str = "feature:";
const HIDDEN_PREFIX: &str = "hidden:";

/// The hidden features of a view, by their positions in [`FeatureView::features`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hidden {
    positions: Vec<u16>,
}
crate::wire_struct!(Hidden { positions: list });

impl Hidden {
    /// Whether the feature at this position is hidden.
    pub fn contains(&self, position: usize) -> bool {
        self.positions.iter().any(|hidden| usize::from(*hidden) == position)
    }

    /// Whether the view returns all of its features.
    pub fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }
}

impl FromIterator<u16> for Hidden {
    fn from_iter<I: IntoIterator<Item = u16>>(positions: I) -> Self {
        Self { positions: positions.into_iter().collect() }
    }
}

/// Where the value of a key column comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeySource {
    /// The caller: a position in [`FeatureView::keys`].
    Given(usize),
    /// A link: a position in [`FeatureView::features`].
    Link(usize),
}

impl KeySource {
    /// The name of the key column or link in its view.
    pub fn name(self, view: &FeatureView) -> &str {
        match self {
            Self::Given(at) => &view.keys[at].name,
            Self::Link(at) => &view.features[at].name,
        }
    }
}

/// How one feature of a view is read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lookup {
    /// The source of each key column of its feature group, in the entity's order.
    pub keys: Vec<KeySource>,
    /// 0 without links, otherwise one more than the last round of its links. Less than [`ROUNDS_MAX`].
    pub round: usize,
}

impl Lookup {
    /// The positions of its links in [`FeatureView::features`].
    pub fn links(&self) -> impl Iterator<Item = usize> {
        self.keys.iter().filter_map(|source| if let KeySource::Link(at) = source { Some(*at) } else { None })
    }
}

impl FeatureView {
    /// Whether a key comes from a feature.
    pub fn has_links(&self) -> bool {
        self.roles.iter().flat_map(|role| &role.keys).any(|key| key.link().is_some())
    }

    /// How each of [`Self::features`] is read.
    ///
    /// # Errors
    /// If a key has no source, a link has the wrong type, or the links form a cycle or need too many rounds.
    pub fn lookups<'g>(
        &self,
        find_group: impl Fn(FeatureGroupId) -> Option<&'g FeatureGroup>,
    ) -> Result<Vec<Lookup>, String> {
        let group = |id| find_group(id).ok_or_else(|| format!("feature group {id} is unknown"));
        let positions: BTreeMap<&str, usize> = self.features.iter().map(|of| of.name.as_str()).zip(0..).collect();
        let link = |key: &KeyColumn, name: &str| {
            let at = *positions.get(name).ok_or_else(|| format!("link {name} is not a stored feature of the view"))?;
            let stored = group(self.features[at].group)?.features.get(usize::from(self.features[at].feature));
            check_link_type(key, name, stored.ok_or_else(|| format!("link {name} is not in its feature group"))?.ty)?;
            Ok(KeySource::Link(at))
        };
        let mut lookups = Vec::with_capacity(self.features.len());
        for (feature, role) in self.features.iter().zip(self.roles_by_feature()) {
            let group = group(feature.group)?;
            let source = |key: &KeyColumn| {
                if let Some(name) = role.and_then(|role| role.link(&key.name)) {
                    return link(key, name);
                }
                let given = role.map_or(key.name.as_str(), |role| role.given(&key.name));
                let at = self.keys.iter().position(|column| column.name == given && column.ty == key.ty);
                at.map(KeySource::Given).ok_or_else(|| {
                    format!("{} is keyed by {given} {}, which is not a view key", group.full_name(), key.ty)
                })
            };
            lookups.push(Lookup { keys: group.entity.keys.iter().map(source).collect::<Result<_, _>>()?, round: 0 });
        }
        for at in 0..lookups.len() {
            lookups[at].round = self.round_of(at, &lookups, &mut Vec::new())?;
        }
        Ok(lookups)
    }

    /// `path` has the features that wait for this one.
    fn round_of(&self, at: usize, lookups: &[Lookup], path: &mut Vec<usize>) -> Result<usize, String> {
        let chain = |path: &[usize]| {
            let names = path.iter().chain([&at]).rev().map(|at| self.features[*at].name.as_str());
            Vec::from_iter(names).join(" -> ")
        };
        if let Some(start) = path.iter().position(|waiting| *waiting == at) {
            let cycle = chain(&path[start..]);
            return Err(format!("the lookups form a cycle ({cycle}); start the chain from a key that callers pass"));
        }
        if path.len() == ROUNDS_MAX {
            return Err(format!(
                "the chain {} needs more than {ROUNDS_MAX} rounds of reads; let callers pass one of its keys",
                chain(path)
            ));
        }
        path.push(at);
        let mut round = 0;
        for link in lookups[at].links() {
            round = round.max(self.round_of(link, lookups, path)? + 1);
        }
        path.pop();
        Ok(round)
    }
}

/// Integer keys have one encoding for all widths, so a link stays valid when its feature is widened.
fn check_link_type(key: &KeyColumn, link: &str, ty: FeatureType) -> Result<(), String> {
    use {FeatureType as F, KeyType as K};
    match (key.ty, ty) {
        (K::Int8 | K::Int16 | K::Int32 | K::Int64, F::Int8 | F::Int16 | F::Int32 | F::Int64)
        | (K::Bool, F::Bool)
        | (K::String, F::String)
        | (K::Binary, F::Binary)
        | (K::Date, F::Date)
        | (K::Timestamp, F::Timestamp) => Ok(()),
        (wanted, _) => Err(format!(
            "key column {} is {wanted}, but its link {link} is {ty}; use a feature of type {wanted}",
            key.name
        )),
    }
}

impl KeyGiven {
    /// A key column whose value is that of a stored feature, named as in the view.
    pub fn from_link(key: &str, feature: &str) -> Self {
        Self { key: key.to_owned(), given: format!("{LINK_PREFIX}{feature}") }
    }

    /// The feature that supplies this key column, unless callers do.
    pub fn link(&self) -> Option<&str> {
        self.given.strip_prefix(LINK_PREFIX)
    }
}

impl ViewRole {
    /// The feature that supplies a key column of the entity, unless callers do.
    pub fn link(&self, key: &str) -> Option<&str> {
        self.keys.iter().find(|mapped| mapped.key == key)?.link()
    }
}

impl ViewFeatureDefinition {
    /// Its name in the view.
    pub fn name(&self) -> &str {
        self.renamed_to().unwrap_or(&self.feature)
    }

    /// Its `as` field.
    pub fn renamed_to(&self) -> Option<&str> {
        let alias = self.alias.as_deref().filter(|alias| *alias != HIDDEN_PREFIX)?;
        Some(alias.strip_prefix(HIDDEN_PREFIX).unwrap_or(alias))
    }

    /// Whether the view reads it without returning it.
    pub fn is_hidden(&self) -> bool {
        self.alias.as_ref().is_some_and(|alias| alias.starts_with(HIDDEN_PREFIX))
    }

    /// The same feature, hidden. Set [`Self::alias`] first.
    #[must_use]
    pub fn hidden(self) -> Self {
        Self { alias: Some(format!("{HIDDEN_PREFIX}{}", self.renamed_to().unwrap_or_default())), ..self }
    }
}

impl ViewDefinition {
    /// The names of the features that supply keys.
    pub fn links(&self) -> impl Iterator<Item = &str> {
        self.entities.iter().flat_map(|entity| &entity.keys).filter_map(KeyGiven::link)
    }

    /// Its hidden features.
    pub fn hidden(&self) -> Hidden {
        (0..=u16::MAX).zip(&self.features).filter(|(_, feature)| feature.is_hidden()).map(|(at, _)| at).collect()
    }
}

impl Definition {
    pub(crate) fn has_links_or_hidden_features(&self) -> bool {
        self.view().is_some_and(|view| view.links().next().is_some() || !view.hidden().is_empty())
    }
}
