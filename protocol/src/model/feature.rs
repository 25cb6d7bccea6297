//! The definition of one feature, and its encoding.

use crate::values::storage::Storage;
use crate::values::types::{FeatureType, Width};
use crate::values::unit::Unit;
use crate::values::value::check_value;
use crate::values::widen::{EARLIER_TYPES_MAX, widens};
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_list};
use crate::wire::limits::FEATURE_ALIASES_MAX;

/// A feature of a feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Feature {
    /// Its canonical name. It is unique in the feature group, and differs from the key columns.
    pub name: String,
    /// Its type.
    pub ty: FeatureType,
    /// The quantized format in which values are stored, if any. It must support the type, and never changes.
    pub storage: Option<Storage>,
    /// For a Timestamp, the unit of integers in input files. If `None`, it is inferred from the file's values.
    pub unit: Option<Unit>,
    /// A free-text description.
    pub description: String,
    /// Alternative names, which are as valid and as unique as `name`. They can be any string, to match the columns of
    /// files.
    pub aliases: Vec<String>,
    /// The encoded value for rows that were written without this feature. `None` means null. An explicitly written null
    /// stays null.
    pub default: Option<Vec<u8>>,
    /// Whether it was dropped. Its values in batches are then ignored and it cannot be read, but it keeps its position
    /// and names.
    pub dropped: bool,
    /// Its earlier types, oldest first. The metadata group fills this in, so it is empty in a user's definition.
    pub earlier: Vec<EarlierType>,
}

/// A type that a feature had before it was widened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EarlierType {
    /// The first schema version in which the feature no longer had this type.
    pub until: u32,
    /// The type.
    pub ty: FeatureType,
}
crate::wire_struct!(EarlierType { until, ty });

impl Feature {
    /// A feature with a name and a type, and nothing else.
    pub fn new(name: &str, ty: FeatureType) -> Self {
        Self {
            name: name.into(),
            ty,
            storage: None,
            unit: None,
            description: String::new(),
            aliases: Vec::new(),
            default: None,
            dropped: false,
            earlier: Vec::new(),
        }
    }

    /// The width of a stored value, after quantization. It applies to memory, snapshots and the partition size limit.
    #[inline]
    pub fn stored_width(&self) -> Width {
        self.storage.map_or_else(|| self.ty.width(), |storage| Width::Fixed(storage.width(self.ty)))
    }

    /// The encoded default as reads return it. Like a written value, it goes through quantization.
    pub fn default_as_read(&self) -> Option<Vec<u8>> {
        let bytes = self.default.as_ref()?;
        Some(self.storage.map_or_else(|| bytes.clone(), |storage| storage.as_read(bytes)))
    }

    /// Whether it has aliases, a default or earlier types, or is dropped. Older releases cannot decode these fields.
    pub fn has_evolution_fields(&self) -> bool {
        !self.aliases.is_empty() || self.default.is_some() || self.dropped || !self.earlier.is_empty()
    }

    /// Checks the quantization, unit, aliases, default and earlier types. `schema_version` is that of its feature
    /// group.
    pub(crate) fn check(&self, schema_version: u32) -> Result<(), DecodeError> {
        self.storage.map_or(Ok(()), |storage| storage.check_type(self.ty))?;
        if let Some(unit) = self.unit.filter(|_| self.ty != FeatureType::Timestamp) {
            let found = format!("{unit} of {}, which is {}", self.name, self.ty);
            return Err(DecodeError::invalid("the unit of a feature", found, "a unit only on a Timestamp feature"));
        }
        if self.aliases.len() > FEATURE_ALIASES_MAX {
            let allowed = format!("up to {FEATURE_ALIASES_MAX}");
            return Err(DecodeError::invalid("the number of aliases", self.aliases.len(), allowed));
        }
        if let Some(bytes) = &self.default {
            let bad = |error| {
                DecodeError::invalid(
                    "a default",
                    format!("invalid ({error}) for {}", self.name),
                    "a value of the feature's type",
                )
            };
            check_value(self.ty, bytes).map_err(bad)?;
            self.storage.map_or(Ok(()), |storage| storage.check(bytes)).map_err(|error| bad(error.into()))?;
        }
        if self.earlier.len() > EARLIER_TYPES_MAX {
            let allowed = format!("up to {EARLIER_TYPES_MAX}");
            return Err(DecodeError::invalid("the number of earlier types", self.earlier.len(), allowed));
        }
        let mut chain = self.earlier.iter().map(|earlier| (earlier.until, earlier.ty)).collect::<Vec<_>>();
        chain.push((schema_version.saturating_add(1), self.ty));
        let is_widening = |pair: &[(u32, FeatureType)]| pair[0].0 < pair[1].0 && widens(pair[0].1, pair[1].1);
        if chain[0].0 < 2 || !chain.windows(2).all(is_widening) {
            let allowed = format!("successively wider types from schemas before {schema_version}");
            return Err(DecodeError::invalid("the type history of a feature", &self.name, allowed));
        }
        Ok(())
    }
}

/// A feature is encoded as its name, type and description. This bit in the type's tag means that the schema evolution
/// fields follow. Older releases reject the unknown tag instead of misreading the rest.
const FEATURE_HAS_EVOLUTION: u8 = 0x80;
/// Likewise, this bit means that the quantized format comes next.
const FEATURE_HAS_STORAGE: u8 = 0x40;
/// Likewise, this bit means that a unit comes last.
const FEATURE_HAS_UNIT: u8 = 0x20;
/// Marks the state of aggregates, so that older clients refuse the group. Their retries would count events twice.
const FEATURE_IS_STATE: u8 = 0x10;
/// The encoded name of a state with [options](crate::aggregate::Options). Older releases reject it and print it in the
/// error.
const STATE_WITH_OPTIONS: &str = "of cluster version 17 (upgrade this program)";

impl Wire for Feature {
    fn put(&self, out: &mut Vec<u8>) {
        match crate::model::aggregate::has_options(std::slice::from_ref(self)) {
            true => STATE_WITH_OPTIONS.to_owned().put(out),
            false => self.name.put(out),
        }
        let tag_at = out.len();
        self.ty.put(out);
        self.description.put(out);
        if self.has_evolution_fields() {
            out[tag_at] |= FEATURE_HAS_EVOLUTION;
            put_list(&self.aliases, out);
            self.default.put(out);
            self.dropped.put(out);
            put_list(&self.earlier, out);
        }
        if self.is_aggregate_state() {
            out[tag_at] |= FEATURE_IS_STATE;
        }
        if let Some(storage) = self.storage {
            out[tag_at] |= FEATURE_HAS_STORAGE;
            storage.put(out);
        }
        if let Some(unit) = self.unit {
            out[tag_at] |= FEATURE_HAS_UNIT;
            unit.put(out);
        }
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let name = String::get(input)?;
        let tag = u8::get(input)?;
        let parameter = u16::get(input)?.to_le_bytes();
        let type_tag = tag & !(FEATURE_HAS_EVOLUTION | FEATURE_HAS_STORAGE | FEATURE_HAS_UNIT | FEATURE_IS_STATE);
        let ty = FeatureType::from_bytes(&[type_tag, parameter[0], parameter[1]])?;
        let mut feature = Self { name, description: Wire::get(input)?, ..Self::new("", ty) };
        if tag & FEATURE_HAS_EVOLUTION != 0 {
            feature.aliases = get_list(input, "aliases")?;
            feature.default = Wire::get(input)?;
            feature.dropped = Wire::get(input)?;
            feature.earlier = get_list(input, "earlier types")?;
            if !feature.has_evolution_fields() {
                return Err(DecodeError::invalid("a feature's extension flags field", "nothing", "something"));
            }
        }
        let has_options = tag & FEATURE_IS_STATE != 0 && feature.name == STATE_WITH_OPTIONS;
        if has_options {
            feature.name = crate::model::aggregate::STATE_FEATURE.into();
        }
        let is_misnamed = has_options && !crate::model::aggregate::has_options(std::slice::from_ref(&feature));
        if is_misnamed || (tag & FEATURE_IS_STATE != 0 && !feature.is_aggregate_state()) {
            return Err(DecodeError::invalid(
                "the state of aggregates",
                &feature.name,
                crate::model::aggregate::STATE_FEATURE,
            ));
        }
        if tag & FEATURE_HAS_STORAGE != 0 {
            feature.storage = Some(Wire::get(input)?);
        }
        if tag & FEATURE_HAS_UNIT != 0 {
            feature.unit = Some(Wire::get(input)?);
        }
        Ok(feature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_fields_round_trip_and_a_plain_feature_keeps_the_older_encoding() {
        let plain = Feature::new("x", FeatureType::Float32);
        let name = [1, 0, 0, 0, b'x'];
        let (tag, description) = ([6, 0, 0], [0; 4]);
        assert_eq!(plain.to_bytes(), [&name[..], &tag, &description].concat());
        let narrow = Feature { storage: Some(Storage::Float16), ..plain.clone() };
        assert_eq!(narrow.to_bytes(), [&name[..], &[0x46, 0, 0], &description, &[1]].concat());
        assert!(FeatureType::from_bytes(&[0x46, 0, 0]).is_err(), "older releases reject it");
        let default = Some(1_f32.to_le_bytes().to_vec());
        let both = Feature { default, aliases: vec!["y".into()], ..narrow.clone() };
        let time = Feature { unit: Some(Unit::Millis), ..Feature::new("x", FeatureType::Timestamp) };
        assert_eq!(time.to_bytes(), [&name[..], &[0x2a, 0, 0], &description, &[2]].concat());
        assert!(FeatureType::from_bytes(&[0x2a, 0, 0]).is_err(), "older releases reject it");
        assert!(Feature { unit: time.unit, ..plain.clone() }.check(1).is_err(), "no other type has one");
        for feature in [plain, narrow, both, time] {
            let bytes = feature.to_bytes();
            assert_eq!(Feature::from_bytes(&bytes), Ok(feature.clone()));
            assert_eq!(feature.check(1), Ok(()));
            (0..bytes.len()).for_each(|cut| assert!(Feature::from_bytes(&bytes[..cut]).is_err()));
        }
    }

    #[test]
    fn a_default_is_quantized_like_a_value_and_rejected_if_out_of_range() {
        let ty = FeatureType::FixedArray { items: 2 };
        let with = |storage, values: [f32; 2]| Feature {
            storage: Some(storage),
            default: Some(values.iter().flat_map(|value| value.to_le_bytes()).collect()),
            ..Feature::new("x", ty)
        };
        let read = with(Storage::Int8Scaled, [127.0, 2.4]).default_as_read().unwrap();
        assert_eq!(read, [127_f32.to_le_bytes(), 2_f32.to_le_bytes()].concat());
        let (half, int8) = (Storage::Float16, Storage::Int8Scaled);
        assert_eq!(with(half, [f32::NAN, 65_504.0]).check(1), Ok(()));
        for (feature, wanted) in [
            (with(half, [0.0, 65_505.0]), "a default is invalid (item 1 is 65505.0, but float16 only stores"),
            (with(int8, [f32::NAN, 0.0]), "a default is invalid (item 0 is NaN, but int8_scaled only stores"),
        ] {
            let message = feature.check(1).unwrap_err().to_string();
            assert!(message.contains(wanted), "{message}");
        }
    }
}
