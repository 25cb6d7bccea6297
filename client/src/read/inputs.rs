//! Request inputs: the values that a caller supplies with a read, from which on-demand features are computed.

use stoa_protocol::calendar::DAY_US;
use stoa_protocol::expression::Vector;
use stoa_protocol::on_demand::{INPUT_STRING_BYTES_MAX, RequestInput};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureType, KeyColumn, KeyType, KeyValue, Value};

use crate::read::rows::Rows;

/// What a caller has set for on-demand features.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inputs {
    columns: Vec<(String, Vec<Value>)>,
    pub now_us: Option<i64>,
}

impl Rows {
    /// Sets a request input of the view's on-demand features: one value per row, or a single value for all rows.
    /// A read fails unless every input of the view is set. [`Value::Null`] is allowed.
    ///
    /// ```
    /// # use stoa_client::Rows;
    /// # use stoa_protocol::Value;
    /// let mut rows = Rows::new(&["product_id"]);
    /// rows.set_input("budget", [Value::Float64(25.0)]);
    /// ```
    pub fn set_input(&mut self, name: &str, values: impl IntoIterator<Item = Value>) {
        let columns = &mut self.inputs.get_or_insert_default().columns;
        columns.retain(|(known, _)| known != name);
        columns.push((name.to_owned(), values.into_iter().collect()));
    }

    /// Sets the value of `now()` in expressions, in microseconds since 1970. The default is the client's wall clock.
    /// It does not affect which stored values are read.
    pub fn set_now(&mut self, now_us: i64) {
        self.inputs.get_or_insert_default().now_us = Some(now_us);
    }

    /// The values that were set for an input.
    pub(crate) fn input(&self, name: &str) -> Option<&[Value]> {
        self.inputs.as_ref()?.columns.iter().find(|(known, _)| known == name).map(|(_, values)| &values[..])
    }

    /// The values of a key column, which the read has validated.
    pub(crate) fn key_vector(&self, key: &KeyColumn) -> Vector<'_> {
        let column = self.columns().iter().position(|name| *name == key.name);
        let (rows, value) = (0..self.len(), |row| self.get(row, column?));
        let text = |row| if let KeyValue::String(text) = value(row)? { Some(text.as_bytes()) } else { None };
        let integer = |row| match *value(row)? {
            KeyValue::Int(number) | KeyValue::Timestamp(number) => Some(number),
            KeyValue::Date(days) => DAY_US.checked_mul(days.into()),
            _ => None,
        };
        match key.ty {
            KeyType::Bool => Vector::Bool(rows.map(|row| Some(*value(row)? == KeyValue::Bool(true))).collect()),
            KeyType::String => Vector::Bytes(rows.map(text).collect()),
            _ => Vector::Int(rows.map(integer).collect()),
        }
    }

    /// Validates the inputs and returns them in the order of `wanted`.
    pub(crate) fn input_columns(&self, wanted: &[RequestInput]) -> Result<Vec<InputColumn>, ErrorBody> {
        let given = self.inputs.as_ref().map_or(&[][..], |inputs| &inputs.columns);
        given.iter().try_for_each(|(name, _)| find_input(wanted, name).map(drop))?;
        let column = |input: &RequestInput| match given.iter().find(|(name, _)| *name == input.name) {
            Some((_, values)) => InputColumn::new(input, values, self.len()),
            None => Err(wrong_inputs(&format!("input {} is missing", input.name), wanted)),
        };
        wanted.iter().map(column).collect()
    }
}

/// Finds one of a view's inputs by name.
///
/// # Errors
/// `BadRequest`, listing the inputs.
pub fn find_input<'a>(inputs: &'a [RequestInput], name: &str) -> Result<&'a RequestInput, ErrorBody> {
    let found = inputs.iter().find(|input| input.name == name);
    found.ok_or_else(|| wrong_inputs(&format!("unknown input {name:.64}"), inputs))
}

fn wrong_inputs(problem: &str, inputs: &[RequestInput]) -> ErrorBody {
    let names: Vec<_> = inputs.iter().map(|input| format!("{} {}", input.name, input.ty)).collect();
    let names = if names.is_empty() { "no inputs".into() } else { names.join(", ") };
    ErrorBody::new(ErrorCode::BadRequest, format!("{problem}; the view takes {names}"))
}

/// The validated values of one input.
pub struct InputColumn {
    ty: FeatureType,
    rows: usize,
    bytes: Vec<u8>,
    values: Vec<Option<std::ops::Range<usize>>>,
}

impl InputColumn {
    /// Encodes one value per row, or a single value for all rows.
    ///
    /// # Errors
    /// `BadValue`, if the count, a type or a size is wrong.
    pub fn new(input: &RequestInput, values: &[Value], rows: usize) -> Result<Self, ErrorBody> {
        let bad = |why: String| ErrorBody::new(ErrorCode::BadValue, format!("input {}: {why:.200}", input.name));
        if values.len() != 1 && values.len() != rows {
            return Err(bad(format!("got {} values for {rows} rows; specify one value, or one per row", values.len())));
        }
        let mut column = Self { ty: input.ty, rows, bytes: Vec::new(), values: Vec::with_capacity(values.len()) };
        for value in values {
            let start = column.bytes.len();
            match value {
                Value::Null => {}
                Value::String(text) if text.len() > INPUT_STRING_BYTES_MAX => {
                    return Err(bad(format!(
                        "a value has {} bytes; the limit is {INPUT_STRING_BYTES_MAX}",
                        text.len()
                    )));
                }
                Value::FixedArray(items) if input.ty.width() != stoa_protocol::Width::Fixed(4 * items.len()) => {
                    return Err(bad(format!("an array of {} items is not a value of type {}", items.len(), input.ty)));
                }
                Value::Array(items) if items.contains(&Value::Null) => {
                    return Err(bad("an array cannot contain null".into()));
                }
                _ => value.encode(input.ty, &mut column.bytes).map_err(|error| bad(error.to_string()))?,
            }
            column.values.push((*value != Value::Null).then_some(start..column.bytes.len()));
        }
        Ok(column)
    }

    /// The value of each row.
    pub fn vector(&self) -> Vector<'_> {
        let mut values = self.values.iter().map(|range| range.clone().map(|range| &self.bytes[range]));
        match self.values.len() {
            1 => Vector::repeat(self.ty, values.next().flatten(), self.rows),
            _ => Vector::decode(self.ty, values),
        }
    }
}
