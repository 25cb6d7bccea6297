//! Recognizes variants, which Parquet and Arrow store as a struct that holds the encoding of one value.
//!
//! The struct's fields identify it, because pyarrow drops Parquet's annotation and some writers never set it.

use arrow_schema::{DataType, Fields};

/// Whether a struct with these fields is a variant, shredded or not.
pub(super) fn is_variant(fields: &Fields) -> bool {
    let is_part = |name: &str, ty: &DataType| match name {
        "metadata" => is_binary(ty),
        "value" => is_binary(ty) || ty.is_null(),
        _ => name == "typed_value",
    };
    fields.len() > 1
        && fields.find("metadata").is_some()
        && fields.iter().all(|field| is_part(field.name(), field.data_type()))
}

/// Whether a type is a variant, or has one at any depth.
pub(crate) fn has_variant(ty: &DataType) -> bool {
    use DataType as D;
    match ty {
        D::Struct(fields) => is_variant(fields) || fields.iter().any(|field| has_variant(field.data_type())),
        D::List(item) | D::LargeList(item) | D::FixedSizeList(item, _) | D::Map(item, _) => {
            has_variant(item.data_type())
        }
        D::Dictionary(_, values) => has_variant(values),
        _ => false,
    }
}

fn is_binary(ty: &DataType) -> bool {
    match ty {
        DataType::Dictionary(_, values) => is_binary(values),
        _ => matches!(ty, DataType::Binary | DataType::LargeBinary | DataType::BinaryView),
    }
}
