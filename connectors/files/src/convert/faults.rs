//! What does not fit in some rows.

use arrow_array::types::ArrowPrimitiveType;
use arrow_array::{Array, ArrowNativeTypeOp, PrimitiveArray};

/// Why rows, or items of lists, are bad: the first reason of each.
#[derive(Debug, Clone)]
pub(crate) struct Faults {
    /// Empty as long as there is none.
    reasons: Vec<Option<String>>,
    len: usize,
    /// Stands before each reason.
    place: String,
}

impl Faults {
    /// For so many rows.
    pub fn new(len: usize) -> Self {
        Self { reasons: Vec::new(), len, place: String::new() }
    }

    /// What is noted from here on is in this column.
    pub fn begin(&mut self, place: String) {
        self.place = place;
    }

    /// Notes why a row is bad, unless it was before.
    #[cold]
    pub fn note(&mut self, row: usize, why: &str) {
        self.reasons.resize(self.len, None);
        if self.reasons[row].is_none() {
            self.reasons[row] = Some(format!("{}{why}", self.place));
        }
    }

    /// Why a row is bad.
    pub fn of(&self, row: usize) -> Option<&str> {
        self.reasons.get(row)?.as_deref()
    }

    /// Whether no row is bad.
    pub fn is_empty(&self) -> bool {
        self.reasons.is_empty()
    }

    /// For how many rows these are.
    pub fn len(&self) -> usize {
        self.len
    }
}

/// Takes each value of an array through `fit`: a value, null, or why there is none.
pub(super) fn map<S: ArrowPrimitiveType, T: ArrowPrimitiveType>(
    source: &PrimitiveArray<S>,
    faults: &mut Faults,
    fit: impl Fn(S::Native) -> Result<Option<T::Native>, String>,
) -> PrimitiveArray<T> {
    // What lies under a null is looked at as well, and then passed over: nearly always it is 0, which fits, and the loop has no branch
    // for it.
    let mut lost: Vec<(usize, Option<String>)> = Vec::new();
    let values = source.values().iter().enumerate().map(|(row, value)| match fit(*value) {
        Ok(Some(value)) => value,
        other => {
            lost.push((row, other.err()));
            T::Native::ZERO
        }
    });
    let values: Vec<T::Native> = values.collect();
    lost.retain(|(row, _)| source.is_valid(*row));
    if lost.is_empty() {
        return PrimitiveArray::new(values.into(), source.nulls().cloned());
    }
    let mut there: Vec<bool> = (0..values.len()).map(|row| source.is_valid(row)).collect();
    for (row, why) in lost {
        there[row] = false;
        why.iter().for_each(|why| faults.note(row, why));
    }
    PrimitiveArray::new(values.into(), Some(there.into()))
}
