//! Converts list columns.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, LargeListArray};
use arrow_schema::Field;
use stoa_protocol::types::FeatureType;

use super::{IncompatibleType, RowErrors, Source, convert, widen};

/// Converts the items of each list. A null or invalid item makes its row invalid.
pub(super) fn lists(source: &Source, item: FeatureType, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    let lists = widen::lists(&source.array)?;
    let mut item_errors = RowErrors::new(lists.values().len());
    let items = convert(&Source::plain(lists.values().clone()), item, &mut item_errors)?;
    if items.logical_null_count() > 0 {
        for row in (0..lists.len()).filter(|row| lists.is_valid(*row)) {
            let ends = lists.value_offsets();
            let items_of = ends[row] as usize..ends[row + 1] as usize;
            if let Some(why) = first_error(items_of, &items, &item_errors) {
                errors.record(row, &why);
            }
        }
    }
    let field = Arc::new(Field::new_list_field(items.data_type().clone(), true));
    Ok(Arc::new(LargeListArray::new(field, lists.offsets().clone(), items, lists.nulls().cloned())))
}

fn first_error(mut range: Range<usize>, items: &ArrayRef, errors: &RowErrors) -> Option<String> {
    let first = range.start;
    let bad = range.find(|at| items.is_null(*at))?;
    let why = errors.of(bad).unwrap_or("array items cannot be null");
    Some(format!("item {}: {why}", bad - first + 1))
}
