//! The values of one entry, by column.

use stoa_protocol::widen::{widen, widens};
use stoa_protocol::{ErrorCode, Feature, FeatureType, Value};

use crate::http::api::json::Status;
use crate::http::problem::Problem;

/// An answer, from either kind of body.
pub struct Served {
    pub time_us: i64,
    pub index: Index,
    /// In the order of the view.
    pub columns: Vec<ServedColumn>,
    /// The predictions that are not in the entry's JSON.
    pub predictions: Vec<(String, Vec<f64>)>,
}

pub struct ServedColumn {
    pub ty: FeatureType,
    pub values: Vec<Value>,
    pub statuses: Vec<Status>,
}

/// What a list of values has one value for.
#[derive(Clone, Copy)]
pub enum Index {
    AnswerRow,
    LoggedRow,
}

impl Index {
    /// The place in the list of the logged row `at`, which is `row` of the answer.
    pub fn of(self, (at, row): (usize, usize)) -> usize {
        match self {
            Self::AnswerRow => row,
            Self::LoggedRow => at,
        }
    }
}

/// Valid values for a column of the log, with their encoded sizes. A single value applies to all rows.
pub struct Cells {
    values: Vec<(Value, usize)>,
    index: Index,
}

impl Cells {
    /// Checks values of type `ty`, and widens them to the type of the column.
    pub fn new(column: &Feature, ty: FeatureType, values: Vec<Value>, index: Index) -> Result<Self, Problem> {
        let bad = |why: String| Problem::new(ErrorCode::BadValue, format!("{}: {why:.200}", column.name));
        // Arrow has one type for both.
        let is_same = ty == column.ty || (ty, column.ty) == (FeatureType::String, FeatureType::Json);
        if !is_same && !widens(ty, column.ty) {
            return Err(bad(format!("the type is {ty}, but the log has it as {}", column.ty)));
        }
        let mut bytes = Vec::new();
        let check = |value: Value| {
            bytes.clear();
            value.encode(ty, &mut bytes)?;
            match is_same || value == Value::Null {
                true => Ok((value, bytes.len())),
                false => Value::decode(column.ty, &widen(ty, column.ty, &bytes)).map(|wide| (wide, size_of::<u64>())),
            }
        };
        let values = values.into_iter().map(check).collect::<Result<_, _>>();
        Ok(Self { values: values.map_err(|error| bad(error.to_string()))?, index })
    }

    /// The value and size for a logged row, which is given as in [`Index::of`].
    pub fn get(&self, row: (usize, usize)) -> &(Value, usize) {
        &self.values[if self.values.len() == 1 { 0 } else { self.index.of(row) }]
    }
}
