//! Finds the keys of an erasure's scope in rows. An ordinary row has one at most, in its key. A row of a
//! [log](crate::logging) has them in its features, and can have several, such as a buyer and a seller.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{ErasureScope, KeyHash, KeyHasher, ListId, is_comparable};
use crate::model::catalog::{Entity, FeatureGroup, KeyColumn};
use crate::options::logging::{HIDDEN_KEY, LOG_ENTITY, LoggedKey};
use crate::rows::batch::RowBatch;
use crate::values::key::{KeyType, encode_number, encode_slice, key_prefix};
use crate::values::types::FeatureType;

/// A key that each row of a feature group or history table can have.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldKey {
    /// The entity that it belongs to. It is [`LOG_ENTITY`] for columns of a log that match only by name.
    pub entity: String,
    /// The position of each of the scope's columns in [`FeatureGroup::erasable_columns`].
    pub positions: Vec<usize>,
    /// Whether the entity has no other key columns, so that it may identify something unrelated.
    pub is_whole: bool,
}

/// Hashes one [`HeldKey`] in the rows of a feature group.
#[derive(Debug, Clone)]
pub struct RowHasher {
    entity: String,
    hasher: KeyHasher,
    /// For each of the scope's columns, the feature that has it, if any. Empty if the row's key has them all.
    features: Vec<Option<(u16, KeyType)>>,
}

impl FeatureGroup {
    /// The features of a log that can hold keys, with their positions. Each appears under its name and its aliases.
    pub fn logged_columns(&self) -> impl Iterator<Item = (KeyColumn, u16)> {
        let features = self.live_features().take_while(|_| self.is_log());
        features.filter_map(|(at, of)| Some((at, of, key_type(of.ty)?))).flat_map(|(at, of, ty)| {
            let names = std::iter::once(&of.name).chain(&of.aliases);
            names.map(move |name| (KeyColumn { name: name.clone(), ty }, at))
        })
    }

    /// The columns that erasures search: the entity's keys, followed by [`Self::logged_columns`]. The cluster remembers
    /// them for each history table.
    pub fn erasable_columns(&self) -> Cow<'_, Entity> {
        let mut columns = Cow::Borrowed(&self.entity);
        if self.is_log() {
            columns.to_mut().keys.extend(self.logged_columns().map(|(column, _)| column));
        }
        columns
    }
}

impl ErasureScope {
    /// Whether the rows of a feature group can have keys of this scope.
    pub fn covers(&self, group: &FeatureGroup) -> bool {
        self.covers_columns(&group.erasable_columns())
    }

    /// Like [`Self::covers`], for [`FeatureGroup::erasable_columns`].
    pub fn covers_columns(&self, columns: &Entity) -> bool {
        !self.held_keys(columns).is_empty()
    }

    /// The keys of this scope in [`FeatureGroup::erasable_columns`].
    pub fn held_keys(&self, columns: &Entity) -> Vec<HeldKey> {
        let mut roles = BTreeMap::<_, Vec<_>>::new();
        for (at, column) in columns.keys.iter().enumerate() {
            if let Some(key) = LoggedKey::parse(&column.name) {
                roles.entry((key.role, key.entity)).or_default().push((key.key, column.ty, at));
            }
        }
        let in_role = |entity: &str, keys: &[(&str, KeyType, usize)]| {
            let position = |wanted: &KeyColumn| {
                keys.iter().find(|(name, ty, _)| *name == wanted.name && is_comparable(*ty, wanted.ty)).map(|of| of.2)
            };
            let positions: Vec<usize> = self.columns.iter().map(position).collect::<Option<_>>()?;
            Some(HeldKey { entity: entity.to_owned(), is_whole: keys.len() == positions.len(), positions })
        };
        let mut held = Vec::from_iter(roles.iter().filter_map(|((_, entity), keys)| in_role(entity, keys)));
        // An alias belongs to the last name before it.
        let named = |at: &usize| columns.keys[..=*at].iter().rposition(|column| !column.name.contains('.'));
        let has_role = |positions: &[usize]| {
            held.iter().any(|key| key.positions.iter().map(named).eq(positions.iter().copied().map(Some)))
        };
        if let Some(positions) = self.positions(columns).filter(|positions| !has_role(positions)) {
            let is_whole = columns.name != LOG_ENTITY && columns.keys.len() == positions.len();
            held.push(HeldKey { entity: columns.name.clone(), positions, is_whole });
        }
        held.retain(|key| !self.excluded.contains(&key.entity));
        held
    }

    /// Whether a log has personal values of these keys that cannot be found, because its view hides the key.
    pub fn has_hidden_key(&self, columns: &Entity) -> bool {
        let mut hidden = columns.keys.iter().filter_map(|of| of.name.strip_prefix(HIDDEN_KEY)?.split_once('.'));
        hidden.any(|(entity, key)| {
            self.columns.iter().any(|column| column.name == key) && !self.excluded.iter().any(|name| name == entity)
        })
    }
}

impl ListId {
    /// A hasher for each key of this list's scope that the rows of a feature group can have.
    pub fn row_hashers(&self, group: &FeatureGroup) -> Vec<RowHasher> {
        let hasher = |HeldKey { entity, positions, .. }: HeldKey| {
            let feature = |at: &usize| {
                let (column, feature) = group.logged_columns().nth(at.checked_sub(group.entity.keys.len())?)?;
                Some((feature, column.ty))
            };
            let has_features = positions.iter().any(|at| *at >= group.entity.keys.len());
            let features = if has_features { positions.iter().map(feature).collect() } else { Vec::new() };
            let hasher = KeyHasher { salt: self.salt, types: group.entity.key_types(), positions };
            RowHasher { entity, hasher, features }
        };
        self.scope.held_keys(&group.erasable_columns()).into_iter().map(hasher).collect()
    }
}

impl RowHasher {
    /// See [`HeldKey::entity`].
    pub fn entity(&self) -> &str {
        &self.entity
    }

    /// The hash for a row's canonical key, or `None` if it also needs the row's features.
    pub fn hash_key(&self, key: &[u8]) -> Option<KeyHash> {
        self.features.is_empty().then(|| self.hasher.hash(key))
    }

    /// The hash for a row, or `None` if a column is null or has a value that no key can have.
    pub fn hash_row(&self, batch: &RowBatch, row: usize) -> Option<KeyHash> {
        let (KeyHasher { salt, types, positions }, key) = (&self.hasher, batch.key(row));
        self.hash_key(key).or_else(|| {
            let (end, mut bytes) = (|columns| key_prefix(types, key, columns).ok().map(<[u8]>::len), Vec::new());
            for (feature, at) in self.features.iter().zip(positions) {
                if let Some((feature, ty)) = feature {
                    let column = batch.columns().binary_search_by_key(feature, |column| column.feature).ok()?;
                    encode_value(*ty, batch.value(column, row)?, &mut bytes)?;
                } else {
                    bytes.extend_from_slice(key.get(end(*at)?..end(at + 1)?)?);
                }
            }
            Some(salt.hash([&bytes[..]]))
        })
    }
}

fn key_type(ty: FeatureType) -> Option<KeyType> {
    use KeyType as K;
    let all = [K::Int64, K::String, K::Int32, K::Int16, K::Int8, K::Bool, K::Date, K::Timestamp, K::Binary];
    all.into_iter().find(|key| key.as_feature_type() == ty)
}

/// Appends an encoded feature value as a canonical key column.
fn encode_value(ty: KeyType, value: &[u8], out: &mut Vec<u8>) -> Option<()> {
    if matches!(ty, KeyType::String | KeyType::Binary) {
        return encode_slice(ty, value, out);
    }
    // Numbers are little-endian, and have the width that the writer's schema had.
    let sign = -i64::from(value.last()? >> 7);
    let number = value.iter().rev().fold(sign, |number, byte| (number << 8) | i64::from(*byte));
    let encoded = encode_number(ty, number)?;
    match ty {
        KeyType::Bool => out.extend_from_slice(&[encoded[0], u8::from(number != 0)]),
        _ => out.extend_from_slice(&encoded),
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::key::{KeyValue, encode_key};

    #[test]
    fn a_feature_value_is_encoded_like_the_same_value_in_a_key() {
        let cases: [(KeyType, &[u8], KeyValue); 6] = [
            (KeyType::Int64, &(-7_i16).to_le_bytes(), KeyValue::Int(-7)),
            (KeyType::Int64, &i64::MIN.to_le_bytes(), KeyValue::Int(i64::MIN)),
            (KeyType::Date, &200_i32.to_le_bytes(), KeyValue::Date(200)),
            (KeyType::Timestamp, &5_i64.to_le_bytes(), KeyValue::Timestamp(5)),
            (KeyType::Bool, &[1], KeyValue::Bool(true)),
            (KeyType::String, b"a\0b", "a\0b".into()),
        ];
        for (ty, value, key) in cases {
            let (mut found, mut expected) = (Vec::new(), Vec::new());
            encode_value(ty, value, &mut found).unwrap();
            encode_key(&[ty], &[key], &mut expected).unwrap();
            assert_eq!(found, expected);
        }
    }
}
