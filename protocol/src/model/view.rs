//! Feature views: the features that a model reads. A [`ViewDefinition`] refers to them by name, and the metadata group
//! resolves it to a [`FeatureView`] with IDs.
//!
//! An entity can have several roles in a view. For example, the buyer and the seller are both users. The view then
//! reads the users' feature groups once with each key, and callers pass the two keys under different names.
//!
//! A view without roles has an encoding that older releases can decode. They reject a view with roles, which they would
//! otherwise read with the wrong keys.

use std::collections::BTreeSet;

use crate::model::catalog::{KeyColumn, check_description};
use crate::wire::codec::{
    DecodeError, Reader, Wire, check_name, get_list, get_string_with_more, put_list, put_string_with_more,
};
use crate::wire::ids::{FeatureGroupId, ViewId};
use crate::wire::limits::VIEW_FEATURES_MAX;

/// One feature of a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewFeature {
    /// Its name in the view: the feature's own, or an alias.
    pub name: String,
    /// The feature group that it comes from.
    pub group: FeatureGroupId,
    /// Its position in that feature group.
    pub feature: u16,
}
crate::wire_struct!(ViewFeature { name, group, feature });

/// Maps a key column of an entity to the name under which a view's callers pass it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyGiven {
    /// Its name in the entity.
    pub key: String,
    /// Its name among the view's key columns, unless it has a [link](Self::link).
    pub given: String,
}
crate::wire_struct!(KeyGiven { key, given });

/// A role of an entity, whose key callers pass under its own column names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewRole {
    /// Its name.
    pub name: String,
    /// The key columns whose names differ from those in the entity.
    pub keys: Vec<KeyGiven>,
    /// The positions in the view of the features that are read with this key.
    pub features: Vec<u16>,
}
crate::wire_struct!(ViewRole { name, keys: list, features: list });

/// One version of a feature view: what a model reads, in a fixed order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureView {
    /// Its ID, issued by the metadata group.
    pub id: ViewId,
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version, 1 and up.
    pub version: u32,
    /// The key columns that a caller passes for each row: those of all its entities in order, without duplicate names.
    pub keys: Vec<KeyColumn>,
    /// Its features, in the order in which reads return them.
    pub features: Vec<ViewFeature>,
    /// A free-text description.
    pub description: String,
    /// The roles that rename key columns. A feature in no role is read with the entity's own column names.
    pub roles: Vec<ViewRole>,
}

impl Wire for FeatureView {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.project.put(out);
        self.name.put(out);
        self.version.put(out);
        put_list(&self.keys, out);
        put_list(&self.features, out);
        put_string_with_more(&self.description, !self.roles.is_empty(), out);
        if !self.roles.is_empty() {
            put_list(&self.roles, out);
        }
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (id, project, name, version) = (Wire::get(input)?, Wire::get(input)?, Wire::get(input)?, Wire::get(input)?);
        let (keys, features) = (get_list(input, "keys")?, get_list(input, "features")?);
        let (description, has_roles) = get_string_with_more(input)?;
        let roles: Vec<ViewRole> = if has_roles { get_list(input, "roles")? } else { Vec::new() };
        if has_roles && roles.is_empty() {
            return Err(DecodeError::invalid("the view's role list", "empty", "at least one role"));
        }
        Ok(Self { id, project, name, version, keys, features, description, roles })
    }
}

impl FeatureView {
    /// `project/name@version`.
    pub fn full_name(&self) -> String {
        format!("{}/{}@{}", self.project, self.name, self.version)
    }

    /// For each feature in order, the role whose key it is read with.
    pub fn roles_by_feature(&self) -> Vec<Option<&ViewRole>> {
        let mut roles = vec![None; self.features.len()];
        for role in &self.roles {
            for position in &role.features {
                if let Some(of) = roles.get_mut(usize::from(*position)) {
                    *of = Some(role);
                }
            }
        }
        roles
    }

    /// Checks names and counts. The catalog checks that its feature groups exist.
    pub fn check(&self) -> Result<(), DecodeError> {
        check_name("the name of a project", &self.project)?;
        check_name("the name of a feature view", &self.name)?;
        check_description(&self.description)?;
        if self.features.is_empty() || self.features.len() > VIEW_FEATURES_MAX {
            let allowed = format!("1 to {VIEW_FEATURES_MAX}");
            return Err(DecodeError::invalid("the number of features", self.features.len(), allowed));
        }
        let mut names = BTreeSet::new();
        for feature in &self.features {
            check_name("the name of a feature", &feature.name)?;
            if !names.insert(&feature.name) {
                return Err(DecodeError::invalid(
                    "a feature of the view",
                    &feature.name,
                    "a unique name; use an alias",
                ));
            }
        }
        Ok(())
    }
}

impl ViewRole {
    /// The name under which callers pass a key column of the entity.
    pub fn given<'a>(&'a self, key: &'a str) -> &'a str {
        self.keys.iter().find(|renamed| renamed.key == key).map_or(key, |renamed| &renamed.given)
    }
}

/// A version of a feature view as users write it, with references by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewDefinition {
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u32,
    /// The entities whose keys a caller passes.
    pub entities: Vec<ViewEntity>,
    /// Its features, in the order in which reads return them.
    pub features: Vec<ViewFeatureDefinition>,
    /// A free-text description.
    pub description: String,
}
crate::wire_struct!(ViewDefinition { project, name, version, entities: list, features: list, description });

impl ViewDefinition {
    /// Whether an entity has a role, or a feature refers to one. Older releases cannot decode roles.
    pub fn has_roles(&self) -> bool {
        self.entities.iter().any(ViewEntity::has_role) || self.features.iter().any(|feature| feature.of.is_some())
    }
}

/// An entity whose key a view's callers pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewEntity {
    /// The entity's name.
    pub entity: String,
    /// Its role in this view, such as `buyer`. Without one, the entity's name identifies it.
    pub role: Option<String>,
    /// The key columns that callers pass under other names.
    pub keys: Vec<KeyGiven>,
}

impl From<&str> for ViewEntity {
    /// An entity without a role.
    fn from(entity: &str) -> Self {
        Self { entity: entity.into(), role: None, keys: Vec::new() }
    }
}

impl ViewEntity {
    /// The name by which features refer to it: its role, or else the entity's name.
    pub fn name(&self) -> &str {
        self.role.as_ref().unwrap_or(&self.entity)
    }

    fn has_role(&self) -> bool {
        self.role.is_some() || !self.keys.is_empty()
    }
}

/// Without a role, the encoding is just the entity's name.
impl Wire for ViewEntity {
    fn put(&self, out: &mut Vec<u8>) {
        put_string_with_more(&self.entity, self.has_role(), out);
        if self.has_role() {
            self.role.put(out);
            put_list(&self.keys, out);
        }
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (entity, has_role) = get_string_with_more(input)?;
        if !has_role {
            return Ok(Self { entity, role: None, keys: Vec::new() });
        }
        let found = Self { entity, role: Wire::get(input)?, keys: get_list(input, "keys")? };
        match found.has_role() {
            true => Ok(found),
            false => Err(DecodeError::invalid("an entity's role", "empty", "a name, keys or both")),
        }
    }
}

/// A feature of a view as users write it, with references by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewFeatureDefinition {
    /// The project that owns the feature group.
    pub project: String,
    /// The feature group's name.
    pub group: String,
    /// The feature group's version.
    pub version: u32,
    /// The feature's name.
    pub feature: String,
    /// The [entity or role](ViewEntity::name) whose key it is read with. It can be omitted if only one fits.
    pub of: Option<String>,
    /// Its name in the view; the feature's own if absent. It also marks a hidden feature, so use [`Self::name`].
    pub alias: Option<String>,
}

const HAS_ALIAS: u8 = 1;
const HAS_OF: u8 = 2;

/// A flags byte after the feature's name says which of `alias` and `of` follow. Without `of`, this is the encoding of
/// an optional alias.
impl Wire for ViewFeatureDefinition {
    fn put(&self, out: &mut Vec<u8>) {
        self.project.put(out);
        self.group.put(out);
        self.version.put(out);
        self.feature.put(out);
        let has = |name: &Option<String>, bit| if name.is_some() { bit } else { 0 };
        out.push(has(&self.alias, HAS_ALIAS) | has(&self.of, HAS_OF));
        self.alias.iter().chain(&self.of).for_each(|name| name.put(out));
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (project, group, version, feature) =
            (Wire::get(input)?, Wire::get(input)?, Wire::get(input)?, Wire::get(input)?);
        let has = u8::get(input)?;
        if has > HAS_ALIAS | HAS_OF {
            return Err(DecodeError::invalid("a view feature's name flags field", has, "0 to 3"));
        }
        let mut name = |bit| if has & bit != 0 { Wire::get(input).map(Some) } else { Ok(None) };
        let (alias, of) = (name(HAS_ALIAS)?, name(HAS_OF)?);
        Ok(Self { project, group, version, feature, of, alias })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::key::KeyType;

    fn view() -> FeatureView {
        let feature = |name: &str| ViewFeature { name: name.into(), group: FeatureGroupId(7), feature: 2 };
        FeatureView {
            id: ViewId(4),
            project: "p".into(),
            name: "v".into(),
            version: 1,
            keys: ["a", "b"].map(|name| KeyColumn { name: name.into(), ty: KeyType::Bool }).to_vec(),
            features: vec![feature("x"), feature("y")],
            description: "d".into(),
            roles: vec![],
        }
    }

    fn definition() -> ViewDefinition {
        let feature = ViewFeatureDefinition {
            project: "p".into(),
            group: "g".into(),
            version: 1,
            feature: "f".into(),
            of: None,
            alias: Some("x".into()),
        };
        ViewDefinition {
            project: "p".into(),
            name: "v".into(),
            version: 1,
            entities: vec!["e".into()],
            features: vec![feature],
            description: "d".into(),
        }
    }

    /// The feature group, its version, the feature and its alias.
    type OldFeature = ((String, String), (u32, (String, Option<String>)));

    /// The encoding of releases without roles.
    #[derive(Debug, PartialEq)]
    struct OldDefinition {
        names: (String, String),
        version: u32,
        entities: Vec<String>,
        features: Vec<OldFeature>,
        description: String,
    }
    crate::wire_struct!(OldDefinition { names, version, entities: list, features: list, description });

    #[derive(Debug, PartialEq)]
    struct OldView {
        id: ViewId,
        names: (String, String),
        version: u32,
        keys: Vec<KeyColumn>,
        features: Vec<ViewFeature>,
        description: String,
    }
    crate::wire_struct!(OldView { id, names, version, keys: list, features: list, description });

    #[test]
    fn older_releases_decode_a_view_without_roles_and_reject_one_with_roles() {
        let (plain, plain_definition) = (view(), definition());
        assert_eq!(OldView::from_bytes(&plain.to_bytes()).unwrap().to_bytes(), plain.to_bytes());
        let old = OldDefinition::from_bytes(&plain_definition.to_bytes()).unwrap();
        assert_eq!((old.entities, old.features[0].1.1.1.as_deref()), (vec!["e".to_owned()], Some("x")));

        let keys = vec![KeyGiven { key: "a".into(), given: "b".into() }];
        let role = ViewRole { name: "r".into(), keys: keys.clone(), features: vec![1] };
        let view = FeatureView { roles: vec![role.clone()], ..plain };
        assert!(OldView::from_bytes(&view.to_bytes()).is_err());
        assert_eq!(FeatureView::from_bytes(&view.to_bytes()), Ok(view.clone()));
        assert_eq!(view.roles_by_feature(), [None, Some(&role)]);
        assert_eq!((role.given("a"), role.given("c")), ("b", "c"));

        let mut named = plain_definition.clone();
        named.entities[0].role = Some("r".into());
        let mut given = plain_definition.clone();
        given.entities[0].keys = keys;
        let mut of = plain_definition.clone();
        of.features[0].of = Some("e".into());
        for definition in [named, given, of] {
            let bytes = definition.to_bytes();
            assert!(definition.has_roles() && !plain_definition.has_roles());
            assert!(OldDefinition::from_bytes(&bytes).is_err(), "{definition:?}");
            assert_eq!(ViewDefinition::from_bytes(&bytes), Ok(definition));
            (0..bytes.len()).for_each(|cut| assert!(ViewDefinition::from_bytes(&bytes[..cut]).is_err()));
        }
    }
}
