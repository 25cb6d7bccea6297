//! A hash of a frame's names, types and values, by which a repeated write is recognized.
//!
//! It ignores what differs between copies of the same data: slice offsets, and the bytes behind nulls.

use arrow_array::cast::AsArray;
use arrow_array::{Array, GenericListArray, OffsetSizeTrait, RecordBatch};
use arrow_schema::DataType;
use xxhash_rust::xxh3::Xxh3Default;

pub(super) fn of(batch: &RecordBatch) -> u128 {
    let mut hash = Xxh3Default::new();
    for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        hash.update(format!("{:?} {}", field.name(), field.data_type()).as_bytes());
        add(column, &mut hash);
    }
    hash.digest128()
}

fn add(array: &dyn Array, hash: &mut Xxh3Default) {
    hash.update(&(array.len() as u64).to_le_bytes());
    let Some(nulls) = array.nulls().filter(|nulls| nulls.null_count() > 0) else {
        return add_values(array, hash);
    };
    let primitive = array.data_type().primitive_width().map(|width| (width, array.to_data()));
    for (start, end) in nulls.valid_slices() {
        [start, end].iter().for_each(|row| hash.update(&(*row as u64).to_le_bytes()));
        match &primitive {
            // Avoids an allocation for each run of the most common columns.
            Some((width, data)) => hash.update(&data.buffers()[0][start * width..end * width]),
            None => add_values(&array.slice(start, end - start), hash),
        }
    }
}

/// The array has no nulls at its top level.
fn add_values(array: &dyn Array, hash: &mut Xxh3Default) {
    match array.data_type() {
        DataType::Boolean => hash.update(&array.as_boolean().values().iter().map(u8::from).collect::<Vec<_>>()),
        DataType::LargeUtf8 => {
            let strings = array.as_string::<i64>();
            let range = add_lengths(strings.value_offsets(), hash);
            hash.update(&strings.value_data()[range]);
        }
        DataType::LargeBinary => {
            let bytes = array.as_binary::<i64>();
            let range = add_lengths(bytes.value_offsets(), hash);
            hash.update(&bytes.value_data()[range]);
        }
        DataType::FixedSizeBinary(_) => hash.update(array.as_fixed_size_binary().value_data()),
        DataType::List(_) => add_lists(array.as_list::<i32>(), hash),
        DataType::LargeList(_) => add_lists(array.as_list::<i64>(), hash),
        DataType::FixedSizeList(..) => add(array.as_fixed_size_list().values(), hash),
        DataType::Map(..) => {
            let range = add_lengths(array.as_map().value_offsets(), hash);
            add(&array.as_map().entries().slice(range.start, range.len()), hash);
        }
        DataType::Struct(_) => array.as_struct().columns().iter().for_each(|column| add(column, hash)),
        // Primitive arrays, whose one buffer is sliced with them. For other encodings this is merely stricter.
        _ => {
            let data = array.to_data();
            hash.update(&(data.offset() as u64).to_le_bytes());
            data.buffers().iter().for_each(|buffer| hash.update(buffer));
            data.child_data().iter().for_each(|child| add(&arrow_array::make_array(child.clone()), hash));
        }
    }
}

fn add_lists<O: OffsetSizeTrait>(lists: &GenericListArray<O>, hash: &mut Xxh3Default) {
    let range = add_lengths(lists.value_offsets(), hash);
    add(&lists.values().slice(range.start, range.len()), hash);
}

/// Returns the range that the offsets cover.
fn add_lengths<O: OffsetSizeTrait>(offsets: &[O], hash: &mut Xxh3Default) -> std::ops::Range<usize> {
    let lengths = offsets.windows(2).flat_map(|pair| ((pair[1] - pair[0]).as_usize() as u32).to_le_bytes());
    hash.update(&lengths.collect::<Vec<_>>());
    offsets[0].as_usize()..offsets[offsets.len() - 1].as_usize()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use arrow_array::types::Int32Type;
    use arrow_array::{ArrayRef, BooleanArray, Int32Array, LargeStringArray, ListArray, StructArray};

    use super::*;

    fn digest(array: ArrayRef) -> u128 {
        of(&RecordBatch::try_from_iter([("a", array)]).unwrap())
    }

    /// The same values in each kind of array.
    fn arrays(values: &[Option<i32>]) -> Vec<ArrayRef> {
        let numbers: ArrayRef = Arc::new(Int32Array::from(values.to_vec()));
        let values = || values.iter().copied();
        vec![
            Arc::new(values().map(|n| n.map(|n| n % 2 == 0)).collect::<BooleanArray>()),
            Arc::new(values().map(|n| n.map(|n| "x".repeat(n as usize))).collect::<LargeStringArray>()),
            Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(values().map(|n| n.map(|n| [Some(n), None])))),
            Arc::new(StructArray::try_from(vec![("n", numbers.clone())]).unwrap()),
            numbers,
        ]
    }

    #[test]
    fn equal_values_have_equal_digests_and_others_do_not() {
        let whole = arrays(&[Some(9), Some(1), None, Some(2), Some(9)]);
        for (whole, part) in whole.iter().zip(arrays(&[Some(1), None, Some(2)])) {
            assert_eq!(digest(whole.slice(1, 3)), digest(part), "{}", whole.data_type());
        }
        let behind_null = |hidden| Arc::new(Int32Array::new(vec![1, hidden].into(), Some(vec![true, false].into())));
        assert_eq!(digest(behind_null(5)), digest(behind_null(6)));

        let different = [[Some(1), Some(2)], [Some(2), Some(1)], [None, Some(1)], [Some(1), None], [None, None]];
        let digests: BTreeSet<u128> = different.iter().flat_map(|values| arrays(values)).map(digest).collect();
        assert_eq!(digests.len(), 25);
    }
}
