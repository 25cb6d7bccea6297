//! Converts Arrow arrays to the column layout of row batches, and individual values to Arrow arrays.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    TimestampMicrosecondType,
};
use arrow_array::{Array, ArrayRef, BooleanArray, LargeBinaryArray, LargeListArray, LargeStringArray, PrimitiveArray};
use arrow_buffer::{Buffer, OffsetBuffer};
use arrow_schema::Field;
use bytes::Bytes;
use stoa_protocol::{FeatureType, ItemType, Slices, Value, ValueColumn};

use super::{RowErrors, target};

/// Converts the result of `convert` to the layout of a row batch. Null list items are omitted; their rows are already
/// invalid.
pub(crate) fn to_value_column(array: &ArrayRef, ty: FeatureType, errors: &mut RowErrors) -> ValueColumn {
    // Arrow buffers are reused as wire data, which is correct only on little-endian machines.
    const { assert!(cfg!(target_endian = "little")) };
    let valid = array.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| nulls.iter().collect());
    macro_rules! numbers {
        ($arrow:ty) => {
            ValueColumn::fixed(ty, valid, shared(array.as_primitive::<$arrow>().values().inner()))
        };
    }
    match ty {
        FeatureType::Bool => {
            let bytes: Vec<u8> = array.as_boolean().values().iter().map(u8::from).collect();
            ValueColumn::fixed(ty, valid, bytes)
        }
        FeatureType::Int8 => numbers!(Int8Type),
        FeatureType::Int16 => numbers!(Int16Type),
        FeatureType::Int32 => numbers!(Int32Type),
        FeatureType::Int64 => numbers!(Int64Type),
        FeatureType::Float32 => numbers!(Float32Type),
        FeatureType::Float64 => numbers!(Float64Type),
        FeatureType::Decimal128 { .. } => numbers!(Decimal128Type),
        FeatureType::Date => numbers!(Date32Type),
        FeatureType::Timestamp => numbers!(TimestampMicrosecondType),
        FeatureType::String | FeatureType::Json => {
            let texts = array.as_string::<i64>();
            ValueColumn::variable(ty, valid, Slices::new(usize_offsets(texts.offsets()), shared(texts.values())))
        }
        FeatureType::Binary => {
            let bytes = array.as_binary::<i64>();
            ValueColumn::variable(ty, valid, Slices::new(usize_offsets(bytes.offsets()), shared(bytes.values())))
        }
        FeatureType::Array(item) => {
            let lists = array.as_list::<i64>();
            let items =
                to_value_column(lists.values(), item.as_feature_type(), &mut RowErrors::new(lists.values().len()));
            let (mut ends, mut bytes) = (vec![0], Vec::new());
            for row in 0..lists.len() {
                let range = if lists.is_valid(row) { items_of(lists, row) } else { 0..0 };
                for value in range.filter_map(|at| items.get(at)) {
                    if item == ItemType::String {
                        bytes.extend_from_slice(&(value.len() as u32).to_le_bytes());
                    }
                    bytes.extend_from_slice(value);
                }
                ends.push(bytes.len());
            }
            ValueColumn::variable(ty, valid, Slices::new(ends, bytes))
        }
        FeatureType::FixedArray { items } => {
            const ITEM_BYTES: usize = 4;
            let (lists, items) = (array.as_list::<i64>(), usize::from(items));
            let values = lists.values().as_primitive::<Float32Type>().values().inner();
            let mut bytes = Vec::with_capacity(lists.len() * items * ITEM_BYTES);
            for row in 0..lists.len() {
                let range = items_of(lists, row);
                if lists.is_valid(row) && range.len() == items {
                    bytes.extend_from_slice(&values[range.start * ITEM_BYTES..range.end * ITEM_BYTES]);
                    continue;
                }
                if lists.is_valid(row) {
                    errors.record(row, &format!("found {} items, but {ty} requires {items}", range.len()));
                }
                bytes.resize(bytes.len() + items * ITEM_BYTES, 0);
            }
            ValueColumn::fixed(ty, valid, bytes)
        }
    }
}

fn items_of(lists: &LargeListArray, row: usize) -> Range<usize> {
    let ends = lists.value_offsets();
    ends[row] as usize..ends[row + 1] as usize
}

fn usize_offsets(offsets: &OffsetBuffer<i64>) -> Vec<usize> {
    offsets.iter().map(|offset| *offset as usize).collect()
}

/// Shares an Arrow buffer without copying it.
fn shared(buffer: &Buffer) -> Bytes {
    Bytes::from_owner(buffer.clone())
}

/// The value of a row of a converted column.
#[cfg(test)]
pub(crate) fn value(array: &ArrayRef, ty: FeatureType, row: usize) -> Value {
    to_value_column(array, ty, &mut RowErrors::new(array.len())).value(row)
}

/// Builds an Arrow array from values of type `ty`. All integers become Int64.
pub(super) fn column(ty: FeatureType, values: Vec<Value>) -> ArrayRef {
    macro_rules! primitive {
        ($arrow:ty, $variant:ident) => {
            Arc::new(
                values
                    .into_iter()
                    .map(|value| match value {
                        Value::$variant(value) => Some(value),
                        _ => None,
                    })
                    .collect::<PrimitiveArray<$arrow>>(),
            )
        };
    }
    match ty {
        FeatureType::Bool => {
            let bools = values.into_iter().map(|value| match value {
                Value::Bool(value) => Some(value),
                _ => None,
            });
            Arc::new(bools.collect::<BooleanArray>())
        }
        FeatureType::Int8 | FeatureType::Int16 | FeatureType::Int32 | FeatureType::Int64 => primitive!(Int64Type, Int),
        FeatureType::Float32 => primitive!(Float32Type, Float32),
        FeatureType::Float64 => primitive!(Float64Type, Float64),
        FeatureType::Decimal128 { scale } => {
            let decimals: PrimitiveArray<Decimal128Type> = values
                .into_iter()
                .map(|value| match value {
                    Value::Decimal128(value) => Some(value),
                    _ => None,
                })
                .collect();
            Arc::new(decimals.with_data_type(target(FeatureType::Decimal128 { scale })))
        }
        FeatureType::Date => primitive!(Date32Type, Date),
        FeatureType::Timestamp => primitive!(TimestampMicrosecondType, Timestamp),
        FeatureType::String | FeatureType::Json => {
            let texts = values.into_iter().map(|value| match value {
                Value::String(value) => Some(value),
                _ => None,
            });
            Arc::new(texts.collect::<LargeStringArray>())
        }
        FeatureType::Binary => {
            let bytes = values.into_iter().map(|value| match value {
                Value::Binary(value) => Some(value),
                _ => None,
            });
            Arc::new(bytes.collect::<LargeBinaryArray>())
        }
        FeatureType::Array(item) => lists(item.as_feature_type(), values),
        FeatureType::FixedArray { .. } => lists(FeatureType::Float32, values),
    }
}

fn lists(item: FeatureType, values: Vec<Value>) -> ArrayRef {
    let valid_rows: Vec<bool> = values.iter().map(|value| *value != Value::Null).collect();
    let mut ends = vec![0];
    let mut items = Vec::new();
    for value in values {
        match value {
            Value::Array(more) => items.extend(more),
            Value::FixedArray(more) => items.extend(more.into_iter().map(Value::Float32)),
            _ => {}
        }
        ends.push(items.len() as i64);
    }
    let items = column(item, items);
    let field = Arc::new(Field::new_list_field(items.data_type().clone(), true));
    Arc::new(LargeListArray::new(field, OffsetBuffer::new(ends.into()), items, Some(valid_rows.into())))
}
