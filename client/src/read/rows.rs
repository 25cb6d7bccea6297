//! The entity keys of a read: named key columns, with one value per row in each.

use stoa_protocol::KeyValue;
use stoa_protocol::limits::READ_ROWS_MAX;

use crate::error::RowsError;
use crate::read::inputs::Inputs;

/// A table of entity keys with named columns. The names are those of the view's key columns, in any order.
///
/// ```
/// # use stoa_client::Rows;
/// let mut rows = Rows::new(&["household_id", "product_id"]);
/// rows.push(&[7.into(), 1001.into()])?;
/// rows.push(&[7.into(), 1002.into()])?;
/// assert_eq!(rows.len(), 2);
/// # Ok::<(), stoa_client::RowsError>(())
/// ```
#[derive(Debug, Clone, Default)]
pub struct Rows {
    columns: Vec<String>,
    /// In row-major order.
    values: Vec<KeyValue>,
    /// The null mask of `values`. It extends only to the last null, so it is empty if there are none.
    nulls: Vec<bool>,
    rows: usize,
    pub(crate) inputs: Option<Box<Inputs>>,
    pub(crate) is_preview: bool,
}

impl Rows {
    /// An empty list of rows with these columns.
    pub fn new(columns: &[&str]) -> Self {
        Self {
            columns: columns.iter().map(|name| (*name).to_owned()).collect(),
            values: Vec::new(),
            nulls: Vec::new(),
            rows: 0,
            inputs: None,
            is_preview: false,
        }
    }

    /// Like [`Rows::new`], with capacity for `rows` rows.
    pub fn with_capacity(columns: &[&str], rows: usize) -> Self {
        Self { values: Vec::with_capacity(columns.len() * rows.min(READ_ROWS_MAX)), ..Self::new(columns) }
    }

    /// Marks reads of these rows as made for a person to look at, so that the caller is not listed as a reader of the
    /// view. Permissions, quotas and auditing apply as usual.
    pub fn mark_as_preview(&mut self) {
        self.is_preview = true;
    }

    /// Adds a row with one value for each column, in the order of [`Rows::new`]. It fails beyond [`READ_ROWS_MAX`]
    /// rows. An empty string or binary value is a [null key](Self::push_nullable), whatever the type of its column.
    #[inline]
    pub fn push(&mut self, values: &[KeyValue]) -> Result<(), RowsError> {
        self.check_push(values.len())?;
        values.iter().for_each(|value| self.push_value(value));
        self.rows += 1;
        Ok(())
    }

    /// As [`Rows::push`], with `None` for an unknown key, such as the customer ID of a guest. The feature groups that
    /// need that key are `NotFound` in this row, and the others are read.
    #[inline]
    pub fn push_nullable(&mut self, values: &[Option<KeyValue>]) -> Result<(), RowsError> {
        self.check_push(values.len())?;
        for value in values {
            match value {
                Some(value) => self.push_value(value),
                None => self.push_null(KeyValue::String(String::new())),
            }
        }
        self.rows += 1;
        Ok(())
    }

    /// Whether any key is null.
    pub fn has_nulls(&self) -> bool {
        !self.nulls.is_empty()
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.rows
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// The names of the columns.
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// The values of one column, in row order.
    pub(crate) fn column(&self, column: usize) -> impl Iterator<Item = &KeyValue> {
        self.values.chunks_exact(self.columns.len()).map(move |row| &row[column])
    }

    /// The value of a row in a column, or `None` if it is null. Panics if an index is out of range.
    pub fn get(&self, row: usize, column: usize) -> Option<&KeyValue> {
        let value = self.value(row, column);
        (self.nulls.get(row * self.columns.len() + column) != Some(&true)).then_some(value)
    }

    /// As [`Rows::get`], but a null is an empty value, which is not a valid key of any type.
    pub fn value(&self, row: usize, column: usize) -> &KeyValue {
        assert!(column < self.columns.len(), "column {column} of {}", self.columns.len());
        &self.values[row * self.columns.len() + column]
    }

    #[inline(always)]
    fn push_value(&mut self, value: &KeyValue) {
        match value {
            // Most keys are integers, which are copied without a call to `clone`.
            KeyValue::Int(number) => self.values.push(KeyValue::Int(*number)),
            KeyValue::String(text) if text.is_empty() => self.push_null(value.clone()),
            KeyValue::Binary(bytes) if bytes.is_empty() => self.push_null(value.clone()),
            _ => self.values.push(value.clone()),
        }
    }

    #[cold]
    fn push_null(&mut self, empty: KeyValue) {
        self.nulls.resize(self.values.len(), false);
        self.nulls.push(true);
        self.values.push(empty);
    }

    #[inline(always)]
    fn check_push(&self, values: usize) -> Result<(), RowsError> {
        if values != self.columns.len() {
            return Err(RowsError::Count { row: self.rows, given: values, columns: self.columns.clone() });
        }
        if self.rows == READ_ROWS_MAX {
            return Err(RowsError::TooMany { rows: self.rows + 1 });
        }
        Ok(())
    }
}
