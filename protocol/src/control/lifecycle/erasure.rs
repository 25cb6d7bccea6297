//! Erasure lists: salted hashes of the keys that `stoa forget` has erased, and the requests that use them.

mod exclusion;
mod held_keys;

use std::fmt;
use std::hash::Hasher;

pub use self::held_keys::{HeldKey, RowHasher};
use crate::model::catalog::{Entity, FeatureGroup, KeyColumn};
use crate::values::key::{KeyType, key_prefix};
use crate::wire::ids::{FeatureGroupId, MapVersion, PartitionId};

/// Maximum number of keys in all erasure lists together, which doubles with cluster version 22. Every node holds them
/// in memory and in its copy of the metadata.
pub const ERASURES_MAX: u64 = 2_000_000;
/// Maximum number of erasure lists in a cluster, which doubles with cluster version 22. A written row is looked up in
/// each list that covers its feature group.
pub const ERASURE_LISTS_MAX: usize = 256;
/// Maximum number of keys in one [`ErasureChange`], which is one entry of the metadata log.
pub const CHANGE_KEYS_MAX: usize = 8_192;
/// Maximum number of keys in one [`PurgeRequest`]. At the largest key size they still fit a batch.
pub const PURGE_KEYS_MAX: usize = 256;
/// The sequence number of an erasure's deletes, so that they win every tie.
pub const ERASURE_SEQUENCE: u64 = u64::MAX;
/// As [`PurgeRequest::erased_us`], it selects every key of the list, and keeps what was written after its erasure.
pub const ALL_ERASURES: i64 = i64::MIN;

/// The random key of a list's hash function. It also identifies the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Salt {
    /// The random bits.
    pub bits: u128,
}
crate::wire_struct!(Salt { bits });

/// The salted hash of an erased key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash {
    high: u64,
    low: u64,
}
crate::wire_struct!(KeyHash { high, low });

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.high, self.low)
    }
}

impl Salt {
    /// SipHash-2-4 of the canonical key followed by a byte 0, and of the same followed by a byte 1.
    pub fn hash<'a>(self, key_columns: impl IntoIterator<Item = &'a [u8]>) -> KeyHash {
        #[allow(deprecated, reason = "unlike its replacement, it takes a key and its algorithm is specified")]
        let mut high = std::hash::SipHasher::new_with_keys(self.bits as u64, (self.bits >> 64) as u64);
        key_columns.into_iter().for_each(|column| high.write(column));
        let mut low = high.clone();
        high.write(&[0]);
        low.write(&[1]);
        KeyHash { high: high.finish(), low: low.finish() }
    }
}

/// The feature groups that a list applies to: those whose key includes `columns`, and the logs that
/// [hold](Self::held_keys) them, now and in the future.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureScope {
    /// The key columns of the erased entity, in its order.
    pub columns: Vec<KeyColumn>,
    /// Entities that have such columns but identify something else, in ascending order.
    pub excluded: Vec<String>,
}
crate::wire_struct!(ErasureScope { columns: list, excluded: list });

impl ErasureScope {
    /// The positions of [`Self::columns`] in an entity's key, or `None` if the entity is out of scope. Integer
    /// columns match whatever their widths.
    pub fn positions(&self, entity: &Entity) -> Option<Vec<usize>> {
        let position = |wanted: &KeyColumn| {
            entity.keys.iter().position(|column| column.name == wanted.name && is_comparable(column.ty, wanted.ty))
        };
        if self.excluded.contains(&entity.name) { None } else { self.columns.iter().map(position).collect() }
    }
}

fn is_comparable(one: KeyType, other: KeyType) -> bool {
    let is_integer = |ty| matches!(ty, KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64);
    one == other || (is_integer(one) && is_integer(other))
}

/// The identity of an erasure list. It never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListId {
    /// The key of its hash function.
    pub salt: Salt,
    /// The feature groups that the list applies to.
    pub scope: ErasureScope,
}
crate::wire_struct!(ListId { salt, scope });

impl ListId {
    /// Hashes the keys of a feature group for this list, or `None` if they lack its columns. For the keys in the
    /// features of a log, see [`Self::row_hashers`].
    pub fn hasher(&self, group: &FeatureGroup) -> Option<KeyHasher> {
        let positions = self.scope.positions(&group.entity)?;
        Some(KeyHasher { salt: self.salt, types: group.entity.key_types(), positions })
    }
}

/// Hashes the part of a feature group's keys that an erasure list covers.
#[derive(Debug, Clone)]
pub struct KeyHasher {
    salt: Salt,
    types: Vec<KeyType>,
    positions: Vec<usize>,
}

impl KeyHasher {
    /// The hash for a canonical key of the feature group.
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        let end = |columns| key_prefix(&self.types, key, columns).map_or(key.len(), <[u8]>::len);
        self.salt.hash(self.positions.iter().map(|&at| key.get(end(at)..end(at + 1)).unwrap_or_default()))
    }
}

/// The erasure of one key. Times are in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Erasure {
    /// When the key was last erased.
    pub erased_us: i64,
    /// Events up to this time are erased. It is after `erased_us` if the key had rows dated in the future.
    pub until_us: i64,
    /// Whether feature groups without event time accept the key again.
    pub lifted: bool,
}
crate::wire_struct!(Erasure { erased_us, until_us, lifted });

impl Erasure {
    /// The newest event time that is erased in a feature group. Without event times, old rows look like new ones.
    pub fn cutoff_us(self, has_event_time: bool) -> i64 {
        if has_event_time || self.lifted { self.until_us } else { i64::MAX }
    }

    /// Combines two records of one key, in either order.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let (erased_us, lifted) = (self.erased_us, self.lifted).max((other.erased_us, other.lifted));
        Self { erased_us, until_us: self.until_us.max(other.until_us), lifted }
    }
}

/// Adds to an erasure list, creating it if necessary. Nothing ever leaves a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureChange {
    /// The list.
    pub list: ListId,
    /// Erasures to [merge](Erasure::merge) into it.
    pub erased: Vec<(KeyHash, Erasure)>,
    /// Keys to mark as [lifted](Erasure::lifted), if they are in the list.
    pub lifted: Vec<KeyHash>,
}
crate::wire_struct!(ErasureChange { list, erased: list, lifted: list });

/// The result of an [`ErasureChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasureChanged {
    /// The metadata version that includes it.
    pub version: MapVersion,
    /// The number of keys whose record changed.
    pub changed: u32,
}
crate::wire_struct!(ErasureChanged { version, changed });

/// An erasure list without its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListSummary {
    /// The list.
    pub id: ListId,
    /// Increases with every change.
    pub revision: u64,
}
crate::wire_struct!(ListSummary { id, revision });

/// The erasure lists that cover a feature group that the caller may scan or back up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListsAnswer {
    /// The metadata version of the response.
    pub version: MapVersion,
    /// The lists.
    pub lists: Vec<ListSummary>,
}
crate::wire_struct!(ListsAnswer { version, lists: list });

/// Asks for a page of an erasure list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListPageRequest {
    /// The list.
    pub salt: Salt,
    /// Only records that changed after this revision are wanted.
    pub since: u64,
    /// The smallest hash that is wanted.
    pub from: KeyHash,
}
crate::wire_struct!(ListPageRequest { salt, since, from });

/// A page of an erasure list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListPage {
    /// The records, by ascending hash.
    pub erased: Vec<(KeyHash, Erasure)>,
    /// Where the next page starts.
    pub next: Option<KeyHash>,
}
crate::wire_struct!(ListPage { erased: list, next });

/// Asks what an erasure would affect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasurePlanRequest {
    /// The name of the entity.
    pub entity: String,
    /// See [`ErasureScope::excluded`].
    pub excluded: Vec<String>,
}
crate::wire_struct!(ErasurePlanRequest { entity, excluded: list });

/// What an erasure would affect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasurePlan {
    /// The scope.
    pub scope: ErasureScope,
    /// The full names of the feature groups in it.
    pub groups: Vec<String>,
    /// The full names of the views that read them.
    pub views: Vec<String>,
    /// The entities in it.
    pub entities: Vec<String>,
    /// Entities that are out of scope only because a key column has another type.
    pub mismatched: Vec<String>,
    /// When the newest backup of the whole cluster began, in microseconds since 1970.
    pub last_backup_us: Option<i64>,
}
crate::wire_struct!(ErasurePlan { scope, groups: list, views: list, entities: list, mismatched: list, last_backup_us });

/// Asks the leader of a partition to delete rows of listed keys. The response has no keys or values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The feature group.
    pub group: FeatureGroupId,
    /// The list.
    pub salt: Salt,
    /// Keys that were erased before this time are left alone: they may have new rows.
    pub erased_us: i64,
    /// The rows to examine.
    pub rows: PurgeRows,
}
crate::wire_struct!(PurgeRequest { partition, group, salt, erased_us, rows });

/// The rows that a [`PurgeRequest`] examines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PurgeRows {
    /// The rows with these canonical keys.
    Keys(crate::values::key::KeyBlock),
    /// Some rows from this position in the partition's index on. The first position is 0.
    Scan(u64),
}
crate::wire_enum!(PurgeRows { 1 => Keys(x), 2 => Scan(x) });

/// The result of a [`PurgeRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Purged {
    /// The number of rows deleted.
    pub deleted: u64,
    /// Keys that had an event after [`Erasure::until_us`], with its time.
    pub later: Vec<(KeyHash, i64)>,
    /// Where the scan continues.
    pub next: Option<u64>,
}
crate::wire_struct!(Purged { deleted, later: list, next });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::key::{KeyValue, encode_key};
    use crate::values::types::FeatureType;

    fn hash(list: &ListId, keys: &[(&str, KeyType)], values: &[KeyValue]) -> Option<KeyHash> {
        let (group, mut key) = (FeatureGroup::simple(1, "g", keys, &[("x", FeatureType::Bool)]), Vec::new());
        encode_key(&group.entity.key_types(), values, &mut key).unwrap();
        Some(list.hasher(&group)?.hash(&key))
    }

    #[test]
    fn a_key_has_the_same_stable_hash_in_every_key_that_contains_it() {
        let columns = vec![KeyColumn { name: "id".into(), ty: KeyType::Int64 }];
        let list = ListId { salt: Salt { bits: 1 }, scope: ErasureScope { columns, excluded: Vec::new() } };
        let alone = hash(&list, &[("id", KeyType::Int64)], &[7.into()]);
        // Lists are stored, so this value must never change.
        assert_eq!(alone.unwrap().to_string(), "48187438dc64279f730d83b089b41616");
        let composite = [("shop", KeyType::String), ("id", KeyType::Int16), ("item", KeyType::Int64)];
        assert_eq!(hash(&list, &composite, &["a\0b".into(), 7.into(), 8.into()]), alone);
        assert_ne!(hash(&list, &composite, &["a".into(), 8.into(), 7.into()]), alone);
        assert_eq!(hash(&list, &[("id", KeyType::String)], &["7".into()]), None);
    }
}
