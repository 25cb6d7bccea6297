//! The rows of one logged request, which are copied column by column.

use std::borrow::Borrow;
use std::ops::Range;

use stoa_protocol::batch::ColumnAppender;
use stoa_protocol::expression::OutputColumn;
use stoa_protocol::key::{encode_key, encode_number};
use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::widen::widen;
use stoa_protocol::{FeatureType, KeyType, KeyValue, RowBatchBuilder, Value, Width};

use super::entry::LogEntry;
use crate::read::answer::{Column, ValueStatus, ViewAnswer};
use crate::read::group_rows::GroupRows;

/// A validated entry with its answer. Each `push` method adds the next column of the log.
pub(super) struct Request<'a> {
    answer: &'a ViewAnswer,
    /// The rows of the answer that are logged. All other indexes of rows are positions in this list.
    rows: Vec<usize>,
    /// The keys of the rows in the log. Each has `key_bytes`.
    keys: Vec<u8>,
    key_bytes: usize,
    columns: Vec<LogColumn<'a>>,
    /// By group of the answer.
    located: Vec<Option<GroupRows<'a>>>,
    /// The values that are not in the answer, as ranges of `bytes`.
    encoded: Vec<Option<Range<usize>>>,
    bytes: Vec<u8>,
}

struct LogColumn<'a> {
    cells: Cells<'a>,
    width: Width,
    /// Its group in the answer, if it has one.
    group: Option<usize>,
}

#[derive(Clone, Copy)]
enum Cells<'a> {
    Stored(Column<'a>),
    Computed(&'a OutputColumn),
    /// One value for each row, from this index of [`Request::encoded`].
    Each(usize),
    /// One value for all rows, at this index of [`Request::encoded`].
    Same(usize),
    Null,
}

impl<'a> Request<'a> {
    /// The entry must have passed [`LogEntry::check`].
    pub fn new(answer: &'a ViewAnswer, entry: &LogEntry<'_>, columns: usize) -> Self {
        let rows = entry.shown.clone().unwrap_or_else(|| (0..answer.rows()).collect());
        let (mut id, checked) = (Vec::new(), "the entry was checked");
        encode_key(&[KeyType::String], &[KeyValue::String(entry.request_id.into())], &mut id).expect(checked);
        let position = |at: usize| encode_number(KeyType::Int32, (entry.first_position + at) as i64).expect(checked);
        let key_bytes = id.len() + position(0).len();
        let mut keys = Vec::with_capacity(rows.len() * key_bytes);
        for at in 0..rows.len() {
            keys.extend_from_slice(&id);
            keys.extend_from_slice(&position(at));
        }
        // Most logs encode a key and a prediction for each row.
        let (encoded, bytes) = (Vec::with_capacity(2 * rows.len() + 4), Vec::with_capacity(16 * rows.len() + 64));
        let located = answer.groups().map(|_| None).collect();
        Self { answer, rows, keys, key_bytes, columns: Vec::with_capacity(columns), located, encoded, bytes }
    }

    /// Adds a column of the answer. Its type must be `ty`, or widen to that.
    pub fn push_served(&mut self, column: Column<'a>, ty: FeatureType) {
        let group = column.group();
        let cells = if column.ty() != ty {
            let first = self.encoded.len();
            self.encoded.extend(self.rows.iter().map(|row| {
                let start = self.bytes.len();
                self.bytes.extend_from_slice(&widen(column.ty(), ty, column.value(*row)?));
                Some(start..self.bytes.len())
            }));
            Cells::Each(first)
        } else if let Some(values) = column.computed() {
            Cells::Computed(values)
        } else {
            self.located[group].get_or_insert_with(|| GroupRows::of_rows(self.answer, group, &self.rows));
            Cells::Stored(column)
        };
        self.columns.push(LogColumn { cells, width: ty.width(), group: Some(group) });
    }

    /// Adds a column with `value` of each logged row of the answer.
    pub fn push_each<V: Borrow<Value>>(&mut self, ty: FeatureType, value: impl Fn(usize) -> V) -> Result<(), String> {
        let first = self.encoded.len();
        for row in &self.rows {
            self.encoded.push(encode(value(*row).borrow(), ty, &mut self.bytes)?);
        }
        self.push(ty, Cells::Each(first));
        Ok(())
    }

    /// Adds a column from one value for each row of the answer, or one for all.
    pub fn push_list(&mut self, ty: FeatureType, values: &[Value]) -> Result<(), String> {
        match values {
            [only] => {
                self.encoded.push(encode(only, ty, &mut self.bytes)?);
                self.push(ty, Cells::Same(self.encoded.len() - 1));
                Ok(())
            }
            _ if values.len() != self.answer.rows() => Err(format!("got {} values", values.len())),
            _ => self.push_each(ty, |row| &values[row]),
        }
    }

    pub fn push_null(&mut self, ty: FeatureType) {
        self.push(ty, Cells::Null);
    }

    /// Sets the column at this index to the statuses of the others, which must all have been added.
    pub fn set_statuses(&mut self, column: usize) {
        let letter = |row: usize, group: usize| match self.answer.status(row, group) {
            ValueStatus::Present | ValueStatus::Null => b'-',
            ValueStatus::NotFound => b'n',
            ValueStatus::Expired => b'e',
            ValueStatus::Stale => b's',
            ValueStatus::Unavailable => b'u',
        };
        let (first, groups) = (self.encoded.len(), 0..self.located.len());
        self.encoded.extend(self.rows.iter().map(|row| {
            groups.clone().find(|group| letter(*row, *group) != b'-')?;
            let by_group = Vec::from_iter(groups.clone().map(|group| letter(*row, group)));
            let letters = self.columns.iter().map(|column| column.group.map_or(b'-', |at| by_group[at]));
            let (start, last) = (self.bytes.len(), letters.clone().rposition(|letter| letter != b'-')?);
            self.bytes.extend(letters.take(last + 1));
            Some(start..self.bytes.len())
        }));
        self.columns[column].cells = Cells::Each(first);
    }

    /// The size of each row's key and variable-width values, or `usize::MAX` if one of those is over the limit.
    pub fn variable_bytes(&self) -> Vec<usize> {
        let mut sizes = vec![self.key_bytes; self.rows.len()];
        for column in self.columns.iter().filter(|column| column.width == Width::Variable) {
            self.visit(column, AddSizes(&mut sizes));
        }
        sizes
    }

    /// Adds some of the rows to a batch with all columns of the log.
    pub fn append_to(&self, batch: &mut RowBatchBuilder, rows: Range<usize>, time_us: i64) {
        let keys = self.keys.chunks_exact(self.key_bytes).skip(rows.start).take(rows.len());
        batch.upsert_by_column(keys, time_us, |at, column| self.visit(&self.columns[at], Append(column, rows.start)));
    }

    fn push(&mut self, ty: FeatureType, cells: Cells<'a>) {
        self.columns.push(LogColumn { cells, width: ty.width(), group: None });
    }

    #[inline]
    fn visit(&self, LogColumn { cells, width, .. }: &LogColumn<'a>, visitor: impl Visitor) {
        let encoded = |at: usize| self.encoded[at].clone().map(|range| &self.bytes[range]);
        match *cells {
            Cells::Stored(column) => {
                let rows = self.located[column.group()].as_ref().expect("located when the column was added");
                if let Width::Fixed(width) = *width
                    && let Some(value) = rows.fixed(column, width)
                {
                    visitor.visit(value);
                } else if let Some(value) = rows.variable(column) {
                    visitor.visit(value);
                } else {
                    visitor.visit(|at| column.value(self.rows[at]));
                }
            }
            Cells::Computed(values) => visitor.visit(|at| values.value(self.rows[at])),
            Cells::Each(first) => visitor.visit(|at| encoded(first + at)),
            Cells::Same(at) => visitor.visit(|_| encoded(at)),
            Cells::Null => visitor.visit(|_| None),
        }
    }
}

/// A loop over the values of a column. It is a trait so that it is compiled for each kind of [`Cells`].
trait Visitor {
    fn visit<'v>(self, value: impl Fn(usize) -> Option<&'v [u8]>);
}

struct AddSizes<'a>(&'a mut [usize]);

/// With the index of the first row.
struct Append<'a>(ColumnAppender<'a>, usize);

impl Visitor for AddSizes<'_> {
    fn visit<'v>(self, value: impl Fn(usize) -> Option<&'v [u8]>) {
        for (at, size) in self.0.iter_mut().enumerate() {
            let bytes = value(at).map_or(0, <[u8]>::len);
            *size = if bytes > VALUE_BYTES_MAX { usize::MAX } else { size.saturating_add(bytes) };
        }
    }
}

impl Visitor for Append<'_> {
    #[inline]
    fn visit<'v>(self, value: impl Fn(usize) -> Option<&'v [u8]>) {
        let Self(column, first) = self;
        column.append(|at| value(first + at));
    }
}

fn encode(value: &Value, ty: FeatureType, out: &mut Vec<u8>) -> Result<Option<Range<usize>>, String> {
    if matches!(value, Value::Null) {
        return Ok(None);
    }
    let start = out.len();
    value.encode(ty, out).map_err(|error| format!("{error:.200}"))?;
    match out.len() - start {
        bytes if bytes > VALUE_BYTES_MAX => Err(format!("a value has {bytes} bytes; the limit is {VALUE_BYTES_MAX}")),
        _ => Ok(Some(start..out.len())),
    }
}
