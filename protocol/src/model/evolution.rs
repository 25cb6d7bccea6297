//! Schema evolution: how one version of a feature group can change while it has rows and clients.
//!
//! Features can be added (with or without a default), dropped, widened and given aliases. Any other change to them,
//! including one of their quantization, needs a new version of the feature group.
//!
//! Three rules keep clients with an earlier schema safe: a feature never changes position, a name never moves to
//! another feature, and the definition records each feature's earlier types ([`Feature::type_at`]).

use crate::model::catalog::{FeatureGroup, OnExpired, Ttl};
use crate::model::feature::{EarlierType, Feature};
use crate::values::storage::Storage;
use crate::values::types::FeatureType;
use crate::values::widen::{widen, widens};
use crate::wire::limits::TTL_US_MIN;

impl Feature {
    /// The feature's type in a given schema version of its feature group.
    #[inline]
    pub fn type_at(&self, schema_version: u32) -> FeatureType {
        self.earlier.iter().find(|earlier| schema_version < earlier.until).map_or(self.ty, |earlier| earlier.ty)
    }

    /// Whether this is its name or one of its aliases.
    pub fn is_called(&self, name: &str) -> bool {
        self.names().any(|known| known == name)
    }

    /// Its names, the canonical one first.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.name.as_str()).chain(self.aliases.iter().map(String::as_str))
    }

    /// Checks that this is the same feature as `old`, which had its position.
    fn check_same_feature(&self, old: &Self) -> Result<(), String> {
        let (name, given) = (&old.name, &self.name);
        match name == given {
            true => Ok(()),
            false => Err(format!(
                "found {given} at the position of {name}; features cannot be renamed or reordered, but \
                 you can add an alias"
            )),
        }
    }

    /// Checks the immutable properties other than the name and type.
    fn check_immutable_fields(&self, old: &Self) -> Result<(), String> {
        let name = &old.name;
        if let Some(lost) = old.aliases.iter().find(|alias| !self.aliases.contains(alias)) {
            return Err(format!("alias {lost} of {name} cannot be removed"));
        }
        if self.storage != old.storage {
            let named =
                |storage: Option<Storage>| storage.map_or_else(|| "none".to_owned(), |storage| storage.to_string());
            return Err(format!(
                "the storage of {name} cannot change from {} to {} because existing rows use it",
                named(old.storage),
                named(self.storage)
            ));
        }
        if old.dropped && !self.dropped {
            return Err(format!("{name} was dropped and cannot be restored; use a different name for the new feature"));
        }
        let default = old.default.as_ref().map(|bytes| match self.ty == old.ty {
            true => bytes.clone(),
            false => widen(old.ty, self.ty, bytes).to_vec(),
        });
        if self.default != default {
            return Err(format!("the default of {name} cannot be changed after the feature is defined"));
        }
        Ok(())
    }
}

/// Returns the features after a change from `old` to `wanted`, with their type history filled in. `schema_version` is
/// the version after the change. The error names the forbidden change and suggests an alternative.
pub fn evolve(old: &[Feature], wanted: &[Feature], schema_version: u32) -> Result<Vec<Feature>, String> {
    let state = |features: &[Feature]| {
        features.last().filter(|last| last.is_aggregate_state()).map(|last| (features.len(), last.clone()))
    };
    if !old.is_empty() && state(old) != state(wanted) {
        return Err("aggregates and the features beside them cannot be added, removed or changed".into());
    }
    if let Some(missing) = old.get(wanted.len()) {
        return Err(format!(
            "{} is missing; to drop a feature, keep it in place and set `dropped: true`",
            missing.name
        ));
    }
    let mut features = Vec::with_capacity(wanted.len());
    for (at, wanted) in wanted.iter().enumerate() {
        if !wanted.earlier.is_empty() {
            return Err(format!("{} specifies its earlier types, which only the catalog can set", wanted.name));
        }
        let mut feature = wanted.clone();
        if let Some(old) = old.get(at) {
            feature.check_same_feature(old)?;
            feature.earlier.clone_from(&old.earlier);
            if wanted.ty != old.ty {
                if old.storage.is_some() {
                    let (name, ty) = (&old.name, old.ty);
                    return Err(format!(
                        "{name} has a `storage` setting, so its type cannot change from {ty} to {}",
                        wanted.ty
                    ));
                }
                if old.dropped || !widens(old.ty, wanted.ty) {
                    let message = format!(
                        "{} is {} and cannot become {}; only Int8, Int16 and Int32 can be widened to a \
                         larger integer, and Float32 to Float64",
                        old.name, old.ty, wanted.ty
                    );
                    return Err(message);
                }
                feature.earlier.push(EarlierType { until: schema_version, ty: old.ty });
            }
            feature.check_immutable_fields(old)?;
        } else if wanted.dropped {
            return Err(format!("{} is new and cannot be marked as dropped", wanted.name));
        }
        features.push(feature);
    }
    Ok(features)
}

impl FeatureGroup {
    /// The TTL and late horizon that mark a dropped feature group. The TTL is the minimum plus one microsecond, which
    /// no user can define because definitions use whole seconds.
    const DROPPED_TTL_AND_HORIZON: (Option<Ttl>, i64) =
        (Some(Ttl { after_us: TTL_US_MIN + 1, on_expired: OnExpired::Expire }), 0);

    /// The definition that partitions receive when the feature group is dropped. It expires the rows, so that the
    /// normal sweep removes them.
    pub fn ended(&self) -> Self {
        let (ttl, late_horizon_us) = Self::DROPPED_TTL_AND_HORIZON;
        Self { ttl, late_horizon_us, schema_version: self.schema_version + 1, ..self.clone() }
    }

    /// Whether this definition came from [`Self::ended`].
    pub fn has_ended(&self) -> bool {
        (self.ttl, self.late_horizon_us) == Self::DROPPED_TTL_AND_HORIZON
    }

    /// Checks that this definition may replace `old`, which can be several schema versions behind. Descriptions, the
    /// TTL and the late horizon may differ.
    pub fn follows(&self, old: &Self) -> Result<(), String> {
        let identity = |group: &Self| (group.project.clone(), group.name.clone(), group.version, group.set);
        let keys = |group: &Self| (group.entity.name.clone(), group.entity.keys.clone(), group.entity.partition_by);
        if identity(old) != identity(self) || keys(old) != keys(self) || old.event_time != self.event_time {
            return Err("the project, name, version, partition set, entity, keys and event time of a feature group \
             cannot be changed"
                .into());
        }
        if self.schema_version <= old.schema_version {
            return Err(format!("the definition differs, but its schema version {} is not newer", self.schema_version));
        }
        if self.features.len() < old.features.len() {
            return Err("existing features must keep their position, name and type; add new features at the end".into());
        }
        for (old_feature, new) in old.features.iter().zip(&self.features) {
            new.check_same_feature(old_feature)?;
            // `check` has verified that each type in the history widens to the next, so the old type widens to the
            // current one.
            if !new.earlier.starts_with(&old_feature.earlier) || new.type_at(old.schema_version) != old_feature.ty {
                return Err(format!("{} is {} and cannot become {}", old_feature.name, old_feature.ty, new.ty));
            }
            new.check_immutable_fields(old_feature)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::key::KeyType;
    use crate::wire::codec::Wire;

    fn group() -> FeatureGroup {
        let features = [("a", FeatureType::Int8), ("b", FeatureType::Float32), ("c", FeatureType::String)];
        FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features)
    }

    /// Applies a change to the features, and returns the validated feature group.
    fn after(old: &FeatureGroup, change: impl FnOnce(&mut Vec<Feature>)) -> Result<FeatureGroup, String> {
        let mut wanted = old.features.clone();
        wanted.iter_mut().for_each(|feature| feature.earlier.clear());
        change(&mut wanted);
        let mut new = old.clone();
        new.schema_version += 1;
        new.features = evolve(&old.features, &wanted, new.schema_version)?;
        new.check().map_err(|error| error.to_string())?;
        new.follows(old)?;
        assert_eq!(FeatureGroup::from_bytes(&new.to_bytes()), Ok(new.clone()));
        Ok(new)
    }

    #[test]
    fn a_schema_can_skip_versions_and_records_its_earlier_types() {
        let first = group();
        let added = Feature { default: Some(vec![7]), ..Feature::new("d", FeatureType::Int8) };
        let second = after(&first, |features| features.push(added)).unwrap();
        let third = after(&second, |f| (f[0].ty, f[1].dropped) = (FeatureType::Int16, true)).unwrap();
        let fourth = after(&third, |f| {
            f[0].ty = FeatureType::Int64;
            f[2].aliases.push("text".into());
            (f[3].ty, f[3].default) = (FeatureType::Int32, Some(7i32.to_le_bytes().to_vec()));
        })
        .unwrap();
        let types: Vec<_> = (1..6).map(|version| fourth.features[0].type_at(version)).collect();
        assert_eq!(
            types,
            [FeatureType::Int8, FeatureType::Int8, FeatureType::Int16, FeatureType::Int64, FeatureType::Int64]
        );
        for (at, old) in [&first, &second, &third].into_iter().enumerate() {
            assert_eq!(fourth.follows(old), Ok(()), "from schema {}", at + 1);
            assert!(old.follows(&fourth).is_err());
        }
        assert_eq!((fourth.feature("text"), fourth.feature("c"), fourth.feature("b")), (Some(2), Some(2), None));
    }

    #[test]
    fn the_quantization_of_a_feature_cannot_change() {
        let vector = FeatureType::FixedArray { items: 4 };
        let narrow = |storage| Feature { storage: Some(storage), ..Feature::new("d", vector) };
        let old = after(&group(), |f| f.push(narrow(Storage::Int8Scaled))).unwrap();
        let number = Feature { storage: Some(Storage::Float16), ..Feature::new("e", FeatureType::Float32) };
        let old = after(&old, |f| f.push(number)).unwrap();
        assert_eq!(old.features[3].storage, Some(Storage::Int8Scaled));
        let renamed = after(&old, |f| f[3].aliases.push("dd".into())).unwrap();
        assert!(after(&renamed, |f| f[3].dropped = true).is_ok());
        type Change = fn(&mut Vec<Feature>);
        let cases: [(Change, &str); 6] = [
            (|f| f[3].storage = None, "the storage of d cannot change from int8_scaled to none"),
            (|f| f[3].storage = Some(Storage::Float16), "cannot change from int8_scaled to float16"),
            (|f| f[1].storage = Some(Storage::Float16), "the storage of b cannot change from none to float16"),
            (|f| f[4].ty = FeatureType::Float64, "e has a `storage` setting, so its type cannot change from Float32"),
            (|f| (f[4].ty, f[4].storage) = (FeatureType::Float64, None), "e has a `storage` setting"),
            (
                |f| f.push(Feature { storage: Some(Storage::Float16), ..Feature::new("g", FeatureType::Int8) }),
                "a feature of type Float32 or FixedArray",
            ),
        ];
        for (change, wanted) in cases {
            let message = after(&old, change).unwrap_err();
            assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
        }
        let mut exchanged = old.clone();
        exchanged.schema_version += 1;
        exchanged.features[3].storage = Some(Storage::Float16);
        assert!(exchanged.follows(&old).is_err());
    }

    #[test]
    fn changes_that_would_break_clients_with_an_earlier_schema_are_rejected() {
        let old = after(&group(), |f| {
            f.push(Feature { default: Some(vec![7]), ..Feature::new("d", FeatureType::Int8) });
            f[2].aliases.push("text".into());
            f[1].dropped = true;
        })
        .unwrap();
        type Change = fn(&mut Vec<Feature>);
        let cases: [(Change, &str); 15] = [
            (|f| f.truncate(3), "d is missing"),
            (|f| f.swap(0, 2), "cannot be renamed or reordered"),
            (|f| f[0].name = "aa".into(), "you can add an alias"),
            (|f| f[0].ty = FeatureType::Float64, "cannot become Float64"),
            (|f| f[2].ty = FeatureType::Binary, "cannot become Binary"),
            (|f| f[1].ty = FeatureType::Float64, "cannot become"),
            (|f| f[1].dropped = false, "cannot be restored"),
            (|f| f[2].aliases.clear(), "cannot be removed"),
            (|f| f[3].default = None, "cannot be changed"),
            (|f| f[3].default = Some(vec![8]), "cannot be changed"),
            (|f| f[0].default = Some(vec![8]), "cannot be changed"),
            (|f| f[0].earlier.push(EarlierType { until: 1, ty: FeatureType::Int8 }), "only the catalog can set"),
            (
                |f| f.push(Feature { dropped: true, ..Feature::new("e", FeatureType::Int8) }),
                "cannot be marked as dropped",
            ),
            (|f| f[0].aliases.push("b".into()), "a unique name"),
            (|f| f.push(Feature::new("text", FeatureType::Int8)), "a unique name"),
        ];
        for (change, wanted) in cases {
            let message = after(&old, change).unwrap_err();
            assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
        }
        let mut exchanged = old.clone();
        exchanged.schema_version += 1;
        exchanged.features[0].ty = FeatureType::Int16;
        assert!(exchanged.follows(&old).is_err(), "a type that the definition does not remember");
    }
}
