//! The read plan of a feature view: the keys that it needs from its caller, and the features that it reads from each
//! feature group ("group" below). The plan is computed once, when the view is opened.
//!
//! A key column can come from a *link*, which is a feature of another group, like a foreign key. Such a read is
//! *chained* and takes several rounds: each group is read in a round after those of its links. A *hidden* feature is
//! read, for example as a link, but is not returned to the caller.

use std::collections::BTreeSet;

use stoa_protocol::lookup::{KeySource, Lookup};
use stoa_protocol::message::ViewAnswer as ViewDefinition;
use stoa_protocol::{FeatureGroup, FeatureGroupId, FeatureType, KeyColumn, KeyType, PartitionSetId, Width, Wire};

use crate::error::RowsError;

/// A view that is prepared for reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewPlan {
    /// `project/name@version`.
    pub name: String,
    /// The key columns that a caller gives.
    pub keys: Vec<KeyColumn>,
    /// The distinct entity keys that the groups are read by. Groups that share one are looked up with the same key
    /// values.
    pub entities: Vec<EntityPlan>,
    /// The groups that are read. A group appears once for each key that it is read by, such as the buyer and the
    /// seller. A group whose features are all hidden has no column.
    pub groups: Vec<GroupPlan>,
    /// The columns of the answer, in view order.
    pub columns: Vec<ColumnPlan>,
}

/// One entity key: the view's key columns that form it, and its partition set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntityPlan {
    /// Indexes in the view's key columns, in the order of the canonical key. For a [chained](GroupPlan::is_chained)
    /// key, they are the columns that the key depends on, directly or through links, in ascending order.
    /// [`GroupPlan::key`] gives the source of each part of the key.
    pub columns: Vec<usize>,
    /// The number of leading key columns that determine the partition.
    pub partition_by: usize,
    /// The partition set that stores its rows.
    pub set: PartitionSetId,
}

/// The features that are read from one feature group, and the key that they are read by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupPlan {
    /// The group.
    pub id: FeatureGroupId,
    /// `project/name@version`.
    pub name: String,
    /// The schema version that `features` refers to.
    pub schema_version: u32,
    /// The index of its key in [`ViewPlan::entities`].
    pub entity: usize,
    /// The positions of the features that are read, in view order, including hidden ones.
    pub features: Vec<u16>,
    /// Their types.
    pub types: Vec<FeatureType>,
    /// The types as a response encodes them.
    pub(crate) encoded_types: Vec<u8>,
    /// The estimated size of one row in a response.
    pub(crate) response_bytes_per_row: usize,
    /// The columns whose values must be validated, because bytes of the right length can still be invalid for the type.
    pub(crate) needs_validation: Vec<usize>,
    key: Vec<KeyPart>,
    /// The round in which it is read, from 0.
    pub(crate) round: usize,
    /// Whether another group's key comes from one of its features.
    pub(crate) has_links: bool,
}

/// Where one key column of a group comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyPart {
    /// The caller: an index in [`ViewPlan::keys`].
    Given(usize),
    /// A feature that an earlier round reads.
    Link(Link),
}

/// A stored feature whose value is part of another group's key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Link {
    /// Its name in the view. It may be hidden.
    pub name: String,
    /// The index of its group in [`ViewPlan::groups`].
    pub group: usize,
    /// Its index in that group's [`GroupPlan::features`].
    pub place: usize,
    /// The type of the key column.
    pub ty: KeyType,
}

impl KeyPart {
    /// The index in [`ViewPlan::keys`], if the caller passes it.
    pub fn given(&self) -> Option<usize> {
        if let Self::Given(at) = self { Some(*at) } else { None }
    }

    /// The link, if a feature supplies it.
    pub fn link(&self) -> Option<&Link> {
        if let Self::Link(link) = self { Some(link) } else { None }
    }
}

/// The most bytes that a response has per row besides the values: event time, status, and the log position and
/// staleness of the row's partition.
const ROW_HEAD_BYTES: usize = 9 + 16;
/// The assumed size of a variable-width value, including its offset.
const VARIABLE_BYTES_GUESS: usize = 4 + 32;

impl GroupPlan {
    /// The source of each key column of its entity.
    pub fn key(&self) -> &[KeyPart] {
        &self.key
    }

    /// Whether part of its key comes from a link.
    #[inline]
    pub fn is_chained(&self) -> bool {
        self.round > 0
    }

    fn push(&mut self, feature: u16, ty: FeatureType) {
        self.needs_validation
            .extend((ty.width() == Width::Variable || ty == FeatureType::Bool).then_some(self.types.len()));
        self.response_bytes_per_row += if let Width::Fixed(bytes) = ty.width() { bytes } else { VARIABLE_BYTES_GUESS };
        self.features.push(feature);
        self.types.push(ty);
        ty.put(&mut self.encoded_types);
    }
}

/// One column of the answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnPlan {
    /// Its name in the view.
    pub name: String,
    /// Its type when the view was opened; see [`Column::ty`](crate::Column::ty).
    pub ty: FeatureType,
    /// The index of its group in [`ViewPlan::groups`].
    pub group: usize,
    /// Its index in that group's [`GroupPlan::features`].
    pub place: usize,
}

impl ViewPlan {
    /// Computes the plan, with a column for every stored feature, hidden or not. The error describes an inconsistency
    /// in the definition.
    pub fn new(definition: &ViewDefinition) -> Result<Self, String> {
        let view = &definition.view;
        let mut plan = Self {
            name: view.full_name(),
            keys: view.keys.clone(),
            entities: Vec::new(),
            groups: Vec::new(),
            columns: Vec::with_capacity(view.features.len()),
        };
        let lookups = definition.lookups()?;
        // The definition and the lookup of each element of `plan.groups`.
        let mut sources: Vec<(&FeatureGroup, &Lookup)> = Vec::new();
        for (wanted, lookup) in view.features.iter().zip(&lookups) {
            let group = definition.groups.iter().find(|group| group.id == wanted.group);
            let group = group.expect("`lookups` has found it");
            let feature = group.features.get(usize::from(wanted.feature)).ok_or_else(|| {
                format!(
                    "feature {} refers to unknown feature number {} of {}",
                    wanted.name,
                    wanted.feature,
                    group.full_name()
                )
            })?;
            let known = sources.iter().position(|(known, by)| known.id == group.id && *by == lookup);
            let at = known.unwrap_or_else(|| {
                let entity = sources.iter().position(|known| has_same_key(*known, (group, lookup)));
                let entity = match entity {
                    Some(known) => plan.groups[known].entity,
                    None => plan.add_entity(group, lookup, &lookups),
                };
                sources.push((group, lookup));
                plan.add_group(group, entity, lookup.round)
            });
            let place = plan.groups[at].features.len();
            plan.groups[at].push(wanted.feature, feature.ty);
            plan.columns.push(ColumnPlan { name: wanted.name.clone(), ty: feature.ty, group: at, place });
        }
        // A link can come later in the view than the features that depend on it, so keys are set once all columns
        // exist.
        sources.into_iter().enumerate().for_each(|(at, (group, lookup))| plan.set_key(at, group, lookup));
        Ok(plan)
    }

    /// The index of each of the view's key columns among the caller's columns.
    pub fn match_columns(&self, given: &[String]) -> Result<Vec<usize>, RowsError> {
        match_columns(&self.name, &self.keys, given)
    }

    pub(crate) fn is_chained(&self) -> bool {
        self.groups.iter().any(GroupPlan::is_chained)
    }

    /// The groups that are read by one of [`Self::entities`], with their indexes.
    #[inline]
    pub(crate) fn groups_of(&self, entity: usize) -> impl Iterator<Item = (usize, &GroupPlan)> {
        self.groups.iter().enumerate().filter(move |(_, group)| group.entity == entity)
    }

    fn add_entity(&mut self, group: &FeatureGroup, lookup: &Lookup, all: &[Lookup]) -> usize {
        let mut columns = given_keys(lookup, all);
        if lookup.round > 0 {
            columns = BTreeSet::from_iter(columns).into_iter().collect();
        }
        let partition_by = usize::from(group.entity.partition_by).min(group.entity.keys.len());
        self.entities.push(EntityPlan { columns, partition_by, set: group.set });
        self.entities.len() - 1
    }

    fn add_group(&mut self, group: &FeatureGroup, entity: usize, round: usize) -> usize {
        self.groups.push(GroupPlan {
            id: group.id,
            name: group.full_name(),
            schema_version: group.schema_version,
            entity,
            features: Vec::new(),
            types: Vec::new(),
            encoded_types: Vec::new(),
            response_bytes_per_row: ROW_HEAD_BYTES,
            needs_validation: Vec::new(),
            key: Vec::new(),
            round,
            has_links: false,
        });
        self.groups.len() - 1
    }

    fn set_key(&mut self, at: usize, group: &FeatureGroup, lookup: &Lookup) {
        let part = |(source, key): (&KeySource, &KeyColumn)| match *source {
            KeySource::Given(column) => KeyPart::Given(column),
            KeySource::Link(column) => {
                let ColumnPlan { name, group, place, .. } = self.columns[column].clone();
                KeyPart::Link(Link { name, group, place, ty: key.ty })
            }
        };
        self.groups[at].key = lookup.keys.iter().zip(&group.entity.keys).map(part).collect();
        lookup.links().for_each(|link| self.groups[self.columns[link].group].has_links = true);
    }
}

/// Whether two groups are read with the same keys from the same partitions.
fn has_same_key((one, by): (&FeatureGroup, &Lookup), (other, other_by): (&FeatureGroup, &Lookup)) -> bool {
    let layout = |group: &FeatureGroup| (group.set, group.entity.partition_by, group.entity.key_types());
    by == other_by && layout(one) == layout(other)
}

/// The caller's keys that a lookup depends on, also through its links.
fn given_keys(lookup: &Lookup, all: &[Lookup]) -> Vec<usize> {
    let keys = |source: &KeySource| match *source {
        KeySource::Given(at) => vec![at],
        KeySource::Link(at) => given_keys(&all[at], all),
    };
    lookup.keys.iter().flat_map(keys).collect()
}

/// The index of each of `keys` among the columns `given`, which must all be in `keys`.
pub(crate) fn match_columns<C: FromIterator<usize>>(
    of: &str,
    keys: &[KeyColumn],
    given: &[String],
) -> Result<C, RowsError> {
    let wanted = || keys.iter().map(|key| format!("{} {}", key.name, key.ty)).collect();
    for (at, column) in given.iter().enumerate() {
        if !keys.iter().any(|key| key.name == *column) {
            return Err(RowsError::Unknown { column: column.clone(), of: of.to_owned(), wanted: wanted() });
        }
        if given[..at].contains(column) {
            return Err(RowsError::Twice { column: column.clone() });
        }
    }
    keys.iter()
        .map(|key| {
            given.iter().position(|column| *column == key.name).ok_or_else(|| RowsError::Missing {
                column: key.name.clone(),
                of: of.to_owned(),
                wanted: wanted(),
            })
        })
        .collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use stoa_protocol::catalog::{KeyGiven, ViewFeature, ViewRole};
    use stoa_protocol::{FeatureView, ViewId};

    use super::*;

    /// A household group, two product groups of one entity, and a product x store group that is partitioned by product.
    pub(crate) fn shop() -> ViewDefinition {
        let key = |name: &str| (name.to_owned(), KeyType::Int64);
        let make = |id, name: &str, keys: &[(String, KeyType)], partition_by| {
            let keys: Vec<_> = keys.iter().map(|(name, ty)| (name.as_str(), *ty)).collect();
            let features =
                [("units", FeatureType::Int32), ("share", FeatureType::Float32), ("tag", FeatureType::String)];
            let mut group = FeatureGroup::simple(id, name, &keys, &features);
            group.entity.partition_by = partition_by;
            group
        };
        let groups = vec![
            make(10, "household", &[key("household_id")], 1),
            make(11, "product", &[key("product_id")], 1),
            make(12, "product_price", &[key("product_id")], 1),
            make(13, "product_store", &[key("product_id"), key("store_id")], 1),
        ];
        let columns = [("h_units", 10, 0), ("p_share", 11, 1), ("price", 12, 1), ("p_tag", 11, 2), ("ps_units", 13, 0)];
        let features = columns.map(|(name, group, feature)| ViewFeature {
            name: name.into(),
            group: FeatureGroupId(group),
            feature,
        });
        let keys = ["household_id", "product_id", "store_id"];
        let view = FeatureView {
            id: ViewId(1),
            project: "shop".into(),
            name: "rank".into(),
            version: 1,
            keys: keys.map(|name| KeyColumn { name: name.into(), ty: KeyType::Int64 }).to_vec(),
            features: features.to_vec(),
            description: String::new(),
            roles: Vec::new(),
        };
        ViewDefinition { view, groups }
    }

    #[test]
    fn columns_keep_view_order_and_groups_of_one_key_share_it() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let names: Vec<_> = plan.columns.iter().map(|column| column.name.as_str()).collect();
        assert_eq!(names, ["h_units", "p_share", "price", "p_tag", "ps_units"]);
        assert_eq!(plan.groups.len(), 4);
        assert_eq!(plan.entities.len(), 3, "both product groups are read by the same key");
        assert_eq!(plan.groups[1].features, [1, 2]);
        assert_eq!((plan.columns[3].group, plan.columns[3].place), (1, 1));
        assert_eq!(plan.entities[2].columns, [1, 2]);
    }

    /// A group of users, read for the buyer and, by a key of another name, for the seller.
    pub(crate) fn order() -> ViewDefinition {
        let features = [("rating", FeatureType::Float64), ("sales", FeatureType::Int64)];
        let group = FeatureGroup::simple(10, "user", &[("user_id", KeyType::Int64)], &features);
        let feature = |name: &str, feature| ViewFeature { name: name.into(), group: group.id, feature };
        let view = FeatureView {
            id: ViewId(1),
            project: "shop".into(),
            name: "order".into(),
            version: 1,
            keys: ["user_id", "seller_id"].map(|name| KeyColumn { name: name.into(), ty: KeyType::Int64 }).to_vec(),
            features: vec![feature("buyer_rating", 0), feature("seller_rating", 0), feature("seller_sales", 1)],
            description: String::new(),
            roles: vec![ViewRole {
                name: "seller".into(),
                keys: vec![KeyGiven { key: "user_id".into(), given: "seller_id".into() }],
                features: vec![1, 2],
            }],
        };
        ViewDefinition { view, groups: vec![group] }
    }

    #[test]
    fn a_group_is_read_once_by_the_key_of_each_role() {
        let mut definition = order();
        let plan = ViewPlan::new(&definition).unwrap();
        let read: Vec<_> =
            plan.groups.iter().map(|group| (&plan.entities[group.entity].columns, &group.features)).collect();
        assert_eq!(read, [(&vec![0], &vec![0]), (&vec![1], &vec![0, 1])]);
        let columns: Vec<_> = plan.columns.iter().map(|column| (column.group, column.place)).collect();
        assert_eq!(columns, [(0, 0), (1, 0), (1, 1)]);
        definition.view.roles[0].keys[0].given = "giver_id".into();
        assert!(ViewPlan::new(&definition).unwrap_err().contains("keyed by giver_id Int64"));
    }

    #[test]
    fn wrong_columns_are_named_with_the_right_ones() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let given = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert_eq!(plan.match_columns(&given(&["store_id", "household_id", "product_id"])).unwrap(), [1, 2, 0]);
        let missing = plan.match_columns(&given(&["household_id", "product_id"])).unwrap_err();
        assert!(matches!(&missing, RowsError::Missing { column, .. } if column == "store_id"), "{missing}");
        let unknown = plan.match_columns(&given(&["household_id", "shop_id"])).unwrap_err();
        assert_eq!(
            unknown.to_string(),
            "shop/rank@1 has no key column shop_id; its key columns are household_id Int64, product_id Int64, store_id Int64"
        );
        let twice = plan.match_columns(&given(&["household_id", "household_id"])).unwrap_err();
        assert!(matches!(twice, RowsError::Twice { .. }));
    }

    #[test]
    fn a_definition_that_contradicts_itself_is_refused() {
        let mut definition = shop();
        definition.groups.remove(0);
        assert!(ViewPlan::new(&definition).unwrap_err().contains("group 10"));
        let mut definition = shop();
        definition.view.features[0].feature = 9;
        assert!(ViewPlan::new(&definition).unwrap_err().contains("number 9"));
        let mut definition = shop();
        definition.view.keys.remove(2);
        assert!(ViewPlan::new(&definition).unwrap_err().contains("store_id"));
    }
}
