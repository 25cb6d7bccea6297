//! Builders that collect individual rows into columns.

use stoa_protocol::value::{Value, ValueError};
use stoa_protocol::{FeatureType, RowColumns, Slices, ValueColumn, Width};

/// Collects the values of one feature.
#[derive(Debug)]
pub(crate) struct ColumnBuilder {
    ty: FeatureType,
    /// `None` for values of variable width.
    width: Option<usize>,
    valid: Vec<bool>,
    has_nulls: bool,
    /// The offsets of variable-width values, starting with 0.
    ends: Vec<usize>,
    bytes: Vec<u8>,
}

impl ColumnBuilder {
    pub fn new(ty: FeatureType) -> Self {
        let width = match ty.width() {
            Width::Fixed(width) => Some(width),
            Width::Variable => None,
        };
        Self { ty, width, valid: Vec::new(), has_nulls: false, ends: vec![0], bytes: Vec::new() }
    }

    /// The type of the values.
    pub fn ty(&self) -> FeatureType {
        self.ty
    }

    /// Appends an encoded value.
    #[inline]
    pub fn push(&mut self, bytes: &[u8]) {
        debug_assert!(self.width.is_none_or(|width| width == bytes.len()), "{} bytes of {}", bytes.len(), self.ty);
        self.bytes.extend_from_slice(bytes);
        self.end(true);
    }

    /// Appends a null.
    pub fn push_null(&mut self) {
        self.bytes.resize(self.bytes.len() + self.width.unwrap_or(0), 0);
        self.has_nulls = true;
        self.end(false);
    }

    /// Encodes and appends a value. On a type error, nothing is appended.
    pub fn push_value(&mut self, value: &Value) -> Result<(), ValueError> {
        if *value == Value::Null {
            self.push_null();
            return Ok(());
        }
        value.encode(self.ty, &mut self.bytes)?;
        self.end(true);
        Ok(())
    }

    fn end(&mut self, is_valid: bool) {
        self.valid.push(is_valid);
        if self.width.is_none() {
            self.ends.push(self.bytes.len());
        }
    }

    /// Keeps only the first `rows` rows.
    fn truncate(&mut self, rows: usize) {
        self.valid.truncate(rows);
        match self.width {
            Some(width) => self.bytes.truncate(rows * width),
            None => {
                self.ends.truncate(rows + 1);
                self.bytes.truncate(self.ends[self.ends.len() - 1]);
            }
        }
    }

    pub fn finish(self) -> ValueColumn {
        let valid = self.has_nulls.then_some(self.valid);
        match self.width {
            Some(_) => ValueColumn::fixed(self.ty, valid, self.bytes),
            None => ValueColumn::variable(self.ty, valid, Slices::new(self.ends, self.bytes)),
        }
    }
}

/// Collects rows. Callers append the key, event time and values of a row, and then commit it with [`Self::end_row`].
#[derive(Debug)]
pub(crate) struct RowsBuilder {
    pub lines: Vec<u64>,
    pub keys: Vec<u8>,
    key_ends: Vec<usize>,
    pub event_times: Vec<i64>,
    pub columns: Vec<ColumnBuilder>,
}

impl RowsBuilder {
    /// Creates a builder for features of these types.
    pub fn new(types: impl Iterator<Item = FeatureType>) -> Self {
        let columns = types.map(ColumnBuilder::new).collect();
        Self { lines: Vec::new(), keys: Vec::new(), key_ends: vec![0], event_times: Vec::new(), columns }
    }

    /// Commits the current row, which must be complete.
    pub fn end_row(&mut self, line: u64) {
        self.lines.push(line);
        self.key_ends.push(self.keys.len());
        debug_assert_eq!(self.event_times.len(), self.lines.len());
    }

    /// Discards the incomplete current row.
    pub fn discard_row(&mut self) {
        let rows = self.lines.len();
        self.keys.truncate(self.key_ends[rows]);
        self.event_times.truncate(rows);
        self.columns.iter_mut().for_each(|column| column.truncate(rows));
    }

    /// Returns the line numbers and the rows.
    pub fn finish(self) -> (Vec<u64>, RowColumns) {
        let keys = Slices::new(self.key_ends, self.keys);
        let columns = self.columns.into_iter().map(ColumnBuilder::finish).collect();
        (self.lines, RowColumns { keys, event_times: self.event_times, columns })
    }
}
