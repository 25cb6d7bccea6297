//! Infers the type of a column of Parquet or Arrow data. Values matter only where the Arrow type leaves a choice.

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampNanosecondType;
use arrow_array::{Array, ArrayRef};
use arrow_schema::{DataType, Field, TimeUnit};
use stoa_protocol::limits::FIXED_ARRAY_ITEMS_MAX;
use stoa_protocol::types::FeatureType;

use super::input::Column;
use crate::convert::{RowErrors, Source, UUID_EXTENSION, convert, widen};
use crate::value_format::{Guess, Lengths, untyped};

#[derive(Default)]
pub(super) struct ArrayInference {
    /// `None` while all arrays were of the null type.
    ty: Option<FeatureType>,
    note: Option<&'static str>,
    has_values: bool,
    has_nulls: bool,
    exceeds_int64: bool,
    items: Option<Box<Self>>,
    lengths: Lengths,
}

impl ArrayInference {
    pub fn observe(&mut self, field: &Field, array: &ArrayRef) {
        use {DataType as D, FeatureType as F};
        let nulls = array.logical_null_count();
        self.has_values |= nulls < array.len();
        self.has_nulls |= nulls > 0;
        if matches!(array.data_type(), D::UInt64 | D::Decimal128(_, ..=0) | D::Decimal256(_, ..=0)) {
            self.exceeds_int64 |= !fits(array, F::Int64);
        }
        let ty = match array.data_type() {
            D::Null => return,
            D::Boolean => F::Bool,
            D::Int8 => F::Int8,
            D::Int16 | D::UInt8 => F::Int16,
            D::Int32 | D::UInt16 => F::Int32,
            D::UInt64 if self.exceeds_int64 => F::Decimal128 { scale: 0 },
            D::Int64 | D::UInt32 | D::UInt64 => F::Int64,
            D::Float16 | D::Float32 => F::Float32,
            D::Float64 => F::Float64,
            D::Decimal32(_, scale) | D::Decimal64(_, scale) | D::Decimal128(_, scale) | D::Decimal256(_, scale) => {
                let decimal = F::Decimal128 { scale: (*scale).clamp(0, 38) as u8 };
                if fits(array, decimal) { decimal } else { F::Json }
            }
            D::Date32 | D::Date64 => F::Date,
            D::Timestamp(unit, _) => {
                let nanoseconds = || array.as_primitive::<TimestampNanosecondType>().iter().flatten();
                if *unit == TimeUnit::Nanosecond && nanoseconds().any(|time| time % 1_000 != 0) {
                    self.note = Some("a Timestamp drops its nanoseconds");
                }
                F::Timestamp
            }
            D::LargeUtf8 => F::String,
            D::FixedSizeBinary(16) if field.extension_type_name() == Some(UUID_EXTENSION) => F::String,
            D::LargeBinary | D::FixedSizeBinary(_) => F::Binary,
            D::List(_) | D::LargeList(_) | D::FixedSizeList(..) => self.observe_lists(array),
            _ => F::Json,
        };
        self.ty = Some(self.ty.map_or(ty, |before| wider(before, ty)));
    }

    pub fn finish(&self, name: String) -> Column {
        let ((ty, note), &Self { has_values, has_nulls, exceeds_int64, .. }) = (self.guess(), self);
        Column { name, ty, note, has_values, has_nulls, exceeds_int64 }
    }

    /// Returns Json for lists whose type depends on all their items.
    fn observe_lists(&mut self, array: &ArrayRef) -> FeatureType {
        let lists = widen::lists(array).expect("it has a list type");
        let (field, items) = (Field::new_list_field(lists.value_type(), true), self.items.get_or_insert_default());
        items.observe(&field, &lists.values().slice(0, 0));
        for list in lists.iter().flatten() {
            self.lengths.observe(list.len());
            items.observe(&field, &list);
        }
        match (array.data_type(), items.ty) {
            (DataType::FixedSizeList(_, length), Some(FeatureType::Float32))
                if !items.has_nulls && (1..=FIXED_ARRAY_ITEMS_MAX).contains(&(*length as usize)) =>
            {
                FeatureType::FixedArray { items: *length as u16 }
            }
            _ => FeatureType::Json,
        }
    }

    fn guess(&self) -> Guess {
        let as_json = |why: &str| (FeatureType::Json, Some(format!("stored as Json, because {why}")));
        match (self.ty, &self.items) {
            (None, _) => untyped(),
            (Some(FeatureType::Json), Some(items)) if items.has_nulls => as_json("an Array cannot have null items"),
            (Some(FeatureType::Json), Some(items)) => {
                let (item, of_items) = items.guess();
                let Ok(FeatureType::Array(item)) = FeatureType::parse(&format!("Array<{item}>")) else {
                    return as_json("no Array type holds its items");
                };
                let (ty, note) = self.lengths.guess(item);
                let empty = items.ty.is_none().then(|| format!("its lists are empty, so {ty} is a guess"));
                (ty, note.or(empty).or(of_items))
            }
            (Some(FeatureType::Json), None) => as_json("no other type holds its values"),
            (Some(ty), _) => (ty, self.note.map(str::to_owned)),
        }
    }
}

fn fits(array: &ArrayRef, ty: FeatureType) -> bool {
    let mut errors = RowErrors::new(array.len());
    convert(&Source::plain(array.clone()), ty, &mut errors).is_ok() && errors.is_empty()
}

/// The type for a column whose files disagree. If there is none, the trial reports the file that does not fit.
fn wider(one: FeatureType, other: FeatureType) -> FeatureType {
    use FeatureType as F;
    let rank = |ty: &F| match ty {
        F::Bool | F::Date => 0,
        F::Int8 => 1,
        F::Int16 => 2,
        F::Int32 => 3,
        F::Int64 => 4,
        F::Decimal128 { scale } => 5 + scale,
        F::Json => u8::MAX,
        _ => 100,
    };
    match std::cmp::max_by_key(other, one, rank) {
        F::Float32 if one != other => F::Float64,
        widest => widest,
    }
}
