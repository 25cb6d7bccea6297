//! Collects the conversion errors of individual rows.

use arrow_array::types::ArrowPrimitiveType;
use arrow_array::{Array, ArrowNativeTypeOp, PrimitiveArray};

/// The first error of each row, or of each list item.
#[derive(Debug, Clone)]
pub(crate) struct RowErrors {
    /// Stays empty until the first error, to avoid an allocation.
    reasons: Vec<Option<String>>,
    len: usize,
    /// The prefix of each new error, which names the current column.
    prefix: String,
}

impl RowErrors {
    /// Creates an empty collection for `len` rows.
    pub fn new(len: usize) -> Self {
        Self { reasons: Vec::new(), len, prefix: String::new() }
    }

    /// Sets the prefix for the following errors.
    pub fn set_prefix(&mut self, prefix: String) {
        self.prefix = prefix;
    }

    /// Records an error, unless the row already has one.
    #[cold]
    pub fn record(&mut self, row: usize, why: &str) {
        self.reasons.resize(self.len, None);
        if self.reasons[row].is_none() {
            self.reasons[row] = Some(format!("{}{why}", self.prefix));
        }
    }

    /// The error of a row, if any.
    pub fn of(&self, row: usize) -> Option<&str> {
        self.reasons.get(row)?.as_deref()
    }

    /// Whether all rows are valid.
    pub fn is_empty(&self) -> bool {
        self.reasons.is_empty()
    }

    /// The number of rows, valid or not.
    pub fn len(&self) -> usize {
        self.len
    }
}

/// Converts each value with `fit`, which returns a value, null or an error.
pub(super) fn map<S: ArrowPrimitiveType, T: ArrowPrimitiveType>(
    source: &PrimitiveArray<S>,
    errors: &mut RowErrors,
    fit: impl Fn(S::Native) -> Result<Option<T::Native>, String>,
) -> PrimitiveArray<T> {
    // The slots of nulls are converted too, and the result is discarded. They almost always hold 0, which converts
    // without error, and this keeps a branch out of the loop.
    let mut rejected: Vec<(usize, Option<String>)> = Vec::new();
    let values = source.values().iter().enumerate().map(|(row, value)| match fit(*value) {
        Ok(Some(value)) => value,
        other => {
            rejected.push((row, other.err()));
            T::Native::ZERO
        }
    });
    let values: Vec<T::Native> = values.collect();
    rejected.retain(|(row, _)| source.is_valid(*row));
    if rejected.is_empty() {
        return PrimitiveArray::new(values.into(), source.nulls().cloned());
    }
    let mut valid_rows: Vec<bool> = (0..values.len()).map(|row| source.is_valid(row)).collect();
    for (row, why) in rejected {
        valid_rows[row] = false;
        why.iter().for_each(|why| errors.record(row, why));
    }
    PrimitiveArray::new(values.into(), Some(valid_rows.into()))
}
