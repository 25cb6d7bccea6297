//! The definitions that users write: projects, entities, feature groups, grants and feature views.
//!
//! The metadata group stores them. A feature group's definition also reaches each of its partitions through that
//! partition's own log. [`crate::evolution`] has the rules for changing it.

use std::collections::{BTreeMap, BTreeSet};

use crate::values::key::KeyType;
use crate::values::types::{FeatureType, Width};
use crate::values::unit::Unit;
use crate::wire::codec::{DecodeError, Reader, Wire, check_column_name, check_name, get_list, put_list};
use crate::wire::ids::{FeatureGroupId, PartitionSetId};
use crate::wire::limits::{
    DEFAULTS_BYTES_MAX, DESCRIPTION_BYTES_MAX, GROUP_FEATURES_MAX, KEY_COLUMNS_MAX, LATE_HORIZON_US_DEFAULT,
    ROW_FIXED_BYTES_MAX, TTL_US_MAX, TTL_US_MIN,
};

pub use crate::model::feature::{EarlierType, Feature};
pub use crate::model::view::{
    FeatureView, KeyGiven, ViewDefinition, ViewEntity, ViewFeature, ViewFeatureDefinition, ViewRole,
};

/// A column of an entity's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyColumn {
    /// The name that files and callers use.
    pub name: String,
    /// Its type.
    pub ty: KeyType,
}
crate::wire_struct!(KeyColumn { name, ty });

/// A kind of object that has features, such as a user or a product. Entities are shared by all projects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entity {
    /// Its name.
    pub name: String,
    /// Its key columns, in the order of the canonical key.
    pub keys: Vec<KeyColumn>,
    /// The number of leading key columns that determine the partition, from 1 to all of them.
    pub partition_by: u16,
    /// A free-text description.
    pub description: String,
}
crate::wire_struct!(Entity { name, keys: list, partition_by, description });

impl Entity {
    /// The types of the key columns, in order.
    pub fn key_types(&self) -> Vec<KeyType> {
        self.keys.iter().map(|column| column.ty).collect()
    }

    /// Checks names, counts and the partition key.
    pub fn check(&self) -> Result<(), DecodeError> {
        check_name("the name of an entity", &self.name)?;
        check_description(&self.description)?;
        if self.keys.is_empty() || self.keys.len() > KEY_COLUMNS_MAX {
            let allowed = format!("1 to {KEY_COLUMNS_MAX}");
            return Err(DecodeError::invalid("the number of key columns", self.keys.len(), allowed));
        }
        for (at, column) in self.keys.iter().enumerate() {
            check_name("the name of a key column", &column.name)?;
            if self.keys[..at].iter().any(|other| other.name == column.name) {
                return Err(DecodeError::invalid("a key column", &column.name, "a unique name"));
            }
        }
        if self.partition_by == 0 || usize::from(self.partition_by) > self.keys.len() {
            let allowed = format!("1 to {}: a prefix of the key columns", self.keys.len());
            return Err(DecodeError::invalid("partition_by", self.partition_by, allowed));
        }
        Ok(())
    }
}

/// What a read returns for a row that is older than its feature group's TTL. The row is marked as expired in both
/// cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum OnExpired {
    /// No values.
    #[default]
    Expire,
    /// The last written values.
    ServeLast,
}
crate::wire_enum!(OnExpired { 0 => Expire, 1 => ServeLast });

/// The time to live of a feature group's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ttl {
    /// Microseconds from a row's event time until it expires, from [`TTL_US_MIN`] to [`TTL_US_MAX`].
    pub after_us: i64,
    /// What reads return after that.
    pub on_expired: OnExpired,
}
crate::wire_struct!(Ttl { after_us, on_expired });

impl Ttl {
    /// Checks the bounds.
    pub fn check(&self) -> Result<(), DecodeError> {
        if (TTL_US_MIN..=TTL_US_MAX).contains(&self.after_us) {
            return Ok(());
        }
        let allowed = format!("{TTL_US_MIN} to {TTL_US_MAX}, in microseconds (a second to 3,650 days)");
        Err(DecodeError::invalid("the time to live", self.after_us, allowed))
    }
}

const HAS_EVENT_TIME: u8 = 1;
const HAS_TTL: u8 = 2;
const HAS_UNIT: u8 = 4;

/// Encodes the event time column, the TTL and the column's unit as a flags byte followed by the fields that are
/// present. Without a TTL and a unit, this is the encoding of an optional string, which older releases expect.
fn put_times(event_time: &Option<String>, ttl: Option<Ttl>, unit: Option<Unit>, out: &mut Vec<u8>) {
    let has = |is_present, bit| if is_present { bit } else { 0 };
    out.push(has(event_time.is_some(), HAS_EVENT_TIME) | has(ttl.is_some(), HAS_TTL) | has(unit.is_some(), HAS_UNIT));
    event_time.iter().for_each(|column| column.put(out));
    ttl.iter().for_each(|ttl| ttl.put(out));
    unit.iter().for_each(|unit| unit.put(out));
}

type Times = (Option<String>, Option<Ttl>, Option<Unit>);

fn get_times(input: &mut Reader<'_>) -> Result<Times, DecodeError> {
    let has = u8::get(input)?;
    if has > HAS_EVENT_TIME | HAS_TTL | HAS_UNIT {
        return Err(DecodeError::invalid("the definition's time flags field", has, "0 to 7"));
    }
    let event_time = if has & HAS_EVENT_TIME != 0 { Some(Wire::get(input)?) } else { None };
    let ttl = if has & HAS_TTL != 0 { Some(Wire::get(input)?) } else { None };
    let unit = if has & HAS_UNIT != 0 { Some(Wire::get(input)?) } else { None };
    Ok((event_time, ttl, unit))
}

/// One version of a feature group, with its names resolved to IDs. Partition logs carry this form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureGroup {
    /// Its ID, issued by the metadata group.
    pub id: FeatureGroupId,
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version, from 1. Several versions can exist at the same time.
    pub version: u32,
    /// Starts at 1 and increases with each schema change of this version. Batches and reads state which schema version
    /// they use.
    pub schema_version: u32,
    /// The entity that keys its rows.
    pub entity: Entity,
    /// The partition set that stores its rows.
    pub set: PartitionSetId,
    /// The input column that holds the event time. If `None`, rows get the time of their load.
    pub event_time: Option<String>,
    /// The unit of integers in that column. If `None`, it is inferred from the file's values.
    pub event_time_unit: Option<Unit>,
    /// How long rows live after their event time. If `None`, they never expire.
    pub ttl: Option<Ttl>,
    /// Tombstone retention in microseconds: how long a delete blocks older events, and how long an expired row is kept.
    pub late_horizon_us: i64,
    /// Its features, including dropped ones. Batches and reads identify a feature by its position here, which never
    /// changes.
    pub features: Vec<Feature>,
    /// A free-text description.
    pub description: String,
}

impl Wire for FeatureGroup {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.project.put(out);
        self.name.put(out);
        self.version.put(out);
        self.schema_version.put(out);
        self.entity.put(out);
        self.set.put(out);
        put_times(&self.event_time, self.ttl, self.event_time_unit, out);
        self.late_horizon_us.put(out);
        put_list(&self.features, out);
        self.description.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (id, project, name) = (Wire::get(input)?, Wire::get(input)?, Wire::get(input)?);
        let (version, schema_version) = (Wire::get(input)?, Wire::get(input)?);
        let (entity, set) = (Wire::get(input)?, Wire::get(input)?);
        let (event_time, ttl, event_time_unit) = get_times(input)?;
        Ok(Self {
            id,
            project,
            name,
            version,
            schema_version,
            entity,
            set,
            event_time,
            event_time_unit,
            ttl,
            late_horizon_us: Wire::get(input)?,
            features: get_list(input, "features")?,
            description: Wire::get(input)?,
        })
    }
}

impl FeatureGroup {
    /// `project/name@version`.
    pub fn full_name(&self) -> String {
        format!("{}/{}@{}", self.project, self.name, self.version)
    }

    /// Whether the event time or any feature declares a time unit. Older releases cannot decode units.
    pub fn has_units(&self) -> bool {
        has_units(self.event_time_unit, &self.features)
    }

    /// The position of a feature, by its name or an alias. `None` if it is unknown or was dropped.
    pub fn feature(&self, name: &str) -> Option<u16> {
        self.live_features().find(|(_, feature)| feature.is_called(name)).map(|(at, _)| at)
    }

    /// Maps the names and aliases of all live features to their positions. Use it instead of [`Self::feature`] for many
    /// lookups.
    pub fn feature_positions(&self) -> BTreeMap<&str, u16> {
        self.live_features().flat_map(|(at, feature)| feature.names().map(move |name| (name, at))).collect()
    }

    /// The features that are neither dropped nor hidden, with their positions.
    pub fn live_features(&self) -> impl Iterator<Item = (u16, &Feature)> {
        (0..).zip(&self.features).filter(|(_, feature)| !feature.dropped && !feature.is_aggregate_state())
    }

    /// The event time before which rows have expired at partition time `time_us`. A row expires when event time + TTL
    /// <= `time_us`.
    pub fn expired_before(&self, time_us: i64) -> i64 {
        let limit = self.ttl.and_then(|ttl| time_us.checked_sub(ttl.after_us));
        limit.map_or(i64::MIN, |limit| limit.saturating_add(1))
    }

    /// The event time before which rows may be removed at partition time `time_us`. An expired row is kept for the late
    /// horizon, so that an older event cannot replace it and its last values can still be served.
    pub fn removable_before(&self, time_us: i64) -> i64 {
        self.expired_before(time_us.saturating_sub(self.late_horizon_us))
    }

    /// Whether a tombstone from `deleted_us` is past the late horizon at partition time `time_us`, and so counts as
    /// absent.
    pub fn forgets_delete(&self, deleted_us: i64, time_us: i64) -> bool {
        time_us.saturating_sub(deleted_us) > self.late_horizon_us
    }

    /// Implements [`Self::check`]. Aggregates must be compiled to be checked, which a higher layer does in
    /// `check_aggregates`. That returns the features other than their state.
    pub(crate) fn check_with(
        &self,
        check_aggregates: fn(&Self) -> Result<&[Feature], DecodeError>,
    ) -> Result<(), DecodeError> {
        check_name("the name of a project", &self.project)?;
        check_name("the name of a feature group", &self.name)?;
        check_description(&self.description)?;
        self.entity.check()?;
        if self.version == 0 || self.schema_version == 0 {
            return Err(DecodeError::invalid("a version", 0, "at least 1"));
        }
        if self.features.is_empty() || self.features.len() > GROUP_FEATURES_MAX {
            let allowed = format!("1 to {GROUP_FEATURES_MAX}");
            return Err(DecodeError::invalid("the number of features", self.features.len(), allowed));
        }
        let (mut fixed, mut defaults) = (0, 0);
        let mut names = FeatureNames::of_keys(&self.entity);
        for (at, feature) in check_aggregates(self)?.iter().enumerate() {
            check_description(&feature.description)?;
            names.add(at, feature)?;
            feature.check(self.schema_version)?;
            defaults += feature.default.as_ref().map_or(0, Vec::len);
            fixed += match feature.ty.width() {
                Width::Fixed(width) => width,
                Width::Variable => 8,
            };
        }
        if defaults > DEFAULTS_BYTES_MAX {
            return Err(DecodeError::invalid(
                "the total size of defaults in bytes",
                defaults,
                format!("up to {DEFAULTS_BYTES_MAX}"),
            ));
        }
        if fixed > ROW_FIXED_BYTES_MAX {
            return Err(DecodeError::invalid("the row size in bytes", fixed, format!("up to {ROW_FIXED_BYTES_MAX}")));
        }
        if let Some(unit) = self.event_time_unit.filter(|_| self.event_time.is_none()) {
            return Err(DecodeError::invalid("the unit of the event time", unit, "a unit only together with a column"));
        }
        self.ttl.map_or(Ok(()), |ttl| ttl.check())?;
        if self.late_horizon_us < 0 {
            return Err(DecodeError::invalid("late_horizon", self.late_horizon_us, "0 or more microseconds"));
        }
        Ok(())
    }

    /// A minimal definition for tests and tools. Its entity is also called `name`, and it has the default late horizon.
    pub fn simple(id: u64, name: &str, keys: &[(&str, KeyType)], features: &[(&str, FeatureType)]) -> Self {
        Self {
            id: FeatureGroupId(id),
            project: "test".into(),
            name: name.into(),
            version: 1,
            schema_version: 1,
            entity: Entity {
                name: name.into(),
                keys: keys.iter().map(|(name, ty)| KeyColumn { name: (*name).into(), ty: *ty }).collect(),
                partition_by: keys.len() as u16,
                description: String::new(),
            },
            set: PartitionSetId(1),
            event_time: None,
            event_time_unit: None,
            ttl: None,
            late_horizon_us: LATE_HORIZON_US_DEFAULT,
            features: features.iter().map(|(name, ty)| Feature::new(name, *ty)).collect(),
            description: String::new(),
        }
    }
}

/// Splits `project/name@version` into its three parts. `what` describes the input in the error message.
pub fn parse_full_name(what: &'static str, text: &str) -> Result<(String, String, u32), DecodeError> {
    let bad = || DecodeError::invalid(what, format!("{text:?}"), "project/name@version, such as shop/rank_products@1");
    let (project, rest) = text.split_once('/').ok_or_else(bad)?;
    let (name, version) = rest.split_once('@').ok_or_else(bad)?;
    check_name(what, project)?;
    check_name(what, name)?;
    let version = version.parse().ok().filter(|&v: &u32| v > 0).ok_or_else(bad)?;
    Ok((project.to_owned(), name.to_owned(), version))
}

fn has_units(event_time: Option<Unit>, features: &[Feature]) -> bool {
    event_time.is_some() || features.iter().any(|feature| feature.unit.is_some())
}

/// Detects conflicting column names. It maps each lowercased name to its feature's position, or to `None` for a key
/// column.
struct FeatureNames(BTreeMap<String, Option<usize>>);

impl FeatureNames {
    fn of_keys(entity: &Entity) -> Self {
        Self(entity.keys.iter().map(|key| (key.name.to_lowercase(), None)).collect())
    }

    /// Adds the name and aliases of a feature. Names of the same feature may differ only in case.
    fn add(&mut self, at: usize, feature: &Feature) -> Result<(), DecodeError> {
        check_name("the name of a feature", &feature.name)?;
        let mut given = BTreeSet::new();
        for name in feature.names() {
            check_column_name("a feature name or alias", name)?;
            match *self.0.entry(name.to_lowercase()).or_insert(Some(at)) {
                None => return Err(DecodeError::invalid("a feature", name, "a name that no key column uses")),
                Some(other) if other != at || !given.insert(name) => {
                    return Err(DecodeError::invalid("a feature", name, "a unique name (case-insensitive)"));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

pub(crate) fn check_description(text: &str) -> Result<(), DecodeError> {
    if text.len() <= DESCRIPTION_BYTES_MAX {
        return Ok(());
    }
    Err(DecodeError::invalid("a description", format!("{} bytes long", text.len()), format!("{DESCRIPTION_BYTES_MAX}")))
}

// The types below are what `stoa apply` sends. They refer to each other by name, and the metadata group resolves the
// names to IDs.

/// A definition as users write it, with references by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Definition {
    /// A project.
    Project(ProjectDefinition),
    /// An entity.
    Entity(Entity),
    /// A version of a feature group.
    Group(GroupDefinition),
    /// Permission for another project's views to read features.
    Grant(GrantDefinition),
    /// A version of a feature view.
    View(ViewDefinition),
    /// A version of a feature view with on-demand features.
    OnDemandView(crate::model::on_demand::OnDemandView),
    /// The annotations of a catalog object.
    About(crate::model::about::About),
    /// A Kafka topic that is written to a feature group.
    Source(crate::model::source::SourceDefinition),
    /// Whether the changes of a feature group are archived.
    History(crate::model::history_setting::HistoryDefinition),
    /// The clusters of a federation that hold a project's rows.
    Location(crate::model::location::LocationDefinition),
}
crate::wire_enum!(Definition {
    1 => Project(x), 2 => Entity(x), 3 => Group(x), 4 => Grant(x), 5 => View(x), 6 => About(x), 7 => Source(x),
    8 => History(x), 9 => Location(x), 10 => OnDemandView(x),
});

impl Definition {
    /// Whether any of its features uses the fields for schema evolution ([`Feature::has_evolution_fields`]).
    pub fn has_evolution_fields(&self) -> bool {
        matches!(self, Self::Group(group) if group.features.iter().any(Feature::has_evolution_fields))
    }

    /// Whether the event time or any feature declares a time unit. Older releases cannot decode units.
    pub fn has_units(&self) -> bool {
        matches!(self, Self::Group(group) if has_units(group.event_time_unit, &group.features))
    }

    /// Whether it is a view with roles ([`ViewDefinition::has_roles`]).
    pub fn has_roles(&self) -> bool {
        self.view().is_some_and(ViewDefinition::has_roles)
    }

    /// Whether any of its features is quantized ([`Feature::storage`]).
    pub fn has_storage(&self) -> bool {
        matches!(self, Self::Group(group) if group.features.iter().any(|feature| feature.storage.is_some()))
    }
}

/// A project: the namespace of one team's definitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectDefinition {
    /// Its name.
    pub name: String,
    /// A free-text description.
    pub description: String,
}
crate::wire_struct!(ProjectDefinition { name, description });

/// A version of a feature group as users write it, with references by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDefinition {
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u32,
    /// The entity's name.
    pub entity: String,
    /// See [`FeatureGroup::event_time`].
    pub event_time: Option<String>,
    /// See [`FeatureGroup::event_time_unit`].
    pub event_time_unit: Option<Unit>,
    /// See [`FeatureGroup::ttl`].
    pub ttl: Option<Ttl>,
    /// See [`FeatureGroup::late_horizon_us`].
    pub late_horizon_us: i64,
    /// Its features.
    pub features: Vec<Feature>,
    /// A free-text description.
    pub description: String,
}

impl Wire for GroupDefinition {
    fn put(&self, out: &mut Vec<u8>) {
        self.project.put(out);
        self.name.put(out);
        self.version.put(out);
        self.entity.put(out);
        put_times(&self.event_time, self.ttl, self.event_time_unit, out);
        self.late_horizon_us.put(out);
        put_list(&self.features, out);
        self.description.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (project, name, version) = (Wire::get(input)?, Wire::get(input)?, Wire::get(input)?);
        let entity = Wire::get(input)?;
        let (event_time, ttl, event_time_unit) = get_times(input)?;
        Ok(Self {
            project,
            name,
            version,
            entity,
            event_time,
            event_time_unit,
            ttl,
            late_horizon_us: Wire::get(input)?,
            features: get_list(input, "features")?,
            description: Wire::get(input)?,
        })
    }
}

/// Permits project `to` to use some features of another project's feature group in its views. The sort order keeps the
/// grants of one feature group adjacent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GrantDefinition {
    /// The project that owns the feature group.
    pub project: String,
    /// The feature group's name.
    pub group: String,
    /// The feature group's version.
    pub version: u32,
    /// The features that may be read.
    pub features: Vec<String>,
    /// The project that may read them.
    pub to: String,
}
crate::wire_struct!(GrantDefinition { project, group, version, features: list, to });

#[cfg(test)]
mod tests {
    use super::*;

    fn group(ttl: Option<Ttl>) -> FeatureGroup {
        let group = FeatureGroup::simple(3, "g", &[("id", KeyType::Bool)], &[("x", FeatureType::Int64)]);
        FeatureGroup { ttl, late_horizon_us: 100, ..group }
    }

    #[test]
    fn a_definition_without_a_ttl_keeps_the_older_encoding() {
        for event_time in [None, Some("at".to_owned())] {
            let group = FeatureGroup { event_time: event_time.clone(), ..group(None) };
            let bytes = group.to_bytes();
            let before = |tail: usize| bytes[..bytes.len() - tail].to_vec();
            // After the event time come the late horizon, one feature ("x", its type, an empty description) and an
            // empty description.
            let tail = 8 + 4 + (5 + 3 + 4) + 4;
            let optional = event_time.to_bytes();
            assert!(before(tail).ends_with(&optional), "{bytes:?}");
            assert_eq!(FeatureGroup::from_bytes(&bytes), Ok(group));
        }
    }

    #[test]
    fn a_ttl_round_trips_in_both_definitions_and_invalid_input_is_rejected() {
        let times = [
            Ttl { after_us: TTL_US_MIN, on_expired: OnExpired::Expire },
            Ttl { after_us: TTL_US_MAX, on_expired: OnExpired::ServeLast },
        ];
        let event_times = [(None, None), (Some("at".to_owned()), Some(Unit::Nanos))];
        for (ttl, (event_time, event_time_unit)) in times.into_iter().zip(event_times) {
            let group = FeatureGroup { event_time: event_time.clone(), event_time_unit, ..group(Some(ttl)) };
            assert_eq!(group.check(), Ok(()));
            let definition = GroupDefinition {
                project: group.project.clone(),
                name: group.name.clone(),
                version: 1,
                entity: "e".into(),
                event_time,
                event_time_unit: group.event_time_unit,
                ttl: group.ttl,
                late_horizon_us: 7,
                features: group.features.clone(),
                description: String::new(),
            };
            let (bytes, other) = (group.to_bytes(), definition.to_bytes());
            assert_eq!(FeatureGroup::from_bytes(&bytes), Ok(group));
            assert_eq!(GroupDefinition::from_bytes(&other), Ok(definition));
            (0..bytes.len()).for_each(|cut| assert!(FeatureGroup::from_bytes(&bytes[..cut]).is_err()));
            (0..other.len()).for_each(|cut| assert!(GroupDefinition::from_bytes(&other[..cut]).is_err()));
        }
        for after_us in [i64::MIN, -1, 0, TTL_US_MIN - 1, TTL_US_MAX + 1, i64::MAX] {
            let bad = group(Some(Ttl { after_us, on_expired: OnExpired::Expire }));
            assert!(bad.check().unwrap_err().to_string().contains("the time to live"), "{after_us}");
        }
    }

    #[test]
    fn a_row_expires_after_its_ttl_and_is_removable_after_the_late_horizon() {
        let ttl = TTL_US_MIN;
        let group = group(Some(Ttl { after_us: ttl, on_expired: OnExpired::Expire }));
        for event in [-5, 0, 1_000] {
            assert!(event >= group.expired_before(event + ttl - 1));
            assert!(event < group.expired_before(event + ttl));
            assert!(event >= group.removable_before(event + ttl + 99));
            assert!(event < group.removable_before(event + ttl + 100));
        }
        assert!(!group.forgets_delete(7, 107) && group.forgets_delete(7, 108));
        for time in [i64::MIN, i64::MIN + ttl - 1] {
            assert_eq!((group.expired_before(time), group.removable_before(time)), (i64::MIN, i64::MIN));
        }
        assert!(i64::MAX - ttl < group.expired_before(i64::MAX));
        let for_ever = FeatureGroup { ttl: None, ..group };
        assert_eq!((for_ever.expired_before(i64::MAX), for_ever.removable_before(i64::MAX)), (i64::MIN, i64::MIN));
    }
}
