//! What a caller logs besides the answer of a read.

use stoa_protocol::limits::KEY_COLUMN_BYTES_MAX;
use stoa_protocol::{KeyValue, Value};

use crate::read::answer::ViewAnswer;
use crate::read::rows::Rows;

/// One request, for [`Logger::log`](crate::Logger::log).
///
/// ```
/// # use stoa_client::LogEntry;
/// let entry = LogEntry::new("request-81").model("ranker@3").prediction("score", [0.2, 0.9, 0.5]).shown([1, 2]);
/// ```
#[derive(Debug, Clone)]
pub struct LogEntry<'a> {
    pub(super) request_id: &'a str,
    pub(super) model: Option<&'a str>,
    pub(super) predictions: Vec<(&'a str, Vec<Value>)>,
    pub(super) keys: Vec<(&'a str, Option<KeyValue>)>,
    pub(super) shown: Option<Vec<usize>>,
    pub(super) first_position: usize,
}

impl<'a> LogEntry<'a> {
    /// A request with this ID, of 1 to 1,024 bytes. Outcomes are joined to the log by it.
    pub fn new(request_id: &'a str) -> Self {
        Self { request_id, model: None, predictions: Vec::new(), keys: Vec::new(), shown: None, first_position: 0 }
    }

    /// Names the model that made the predictions.
    #[must_use]
    pub fn model(self, model: &'a str) -> Self {
        Self { model: Some(model), ..self }
    }

    /// Sets a Float64 prediction: one value for each row of the answer, or one for all. One that is not set is null.
    #[must_use]
    pub fn prediction(self, name: &'a str, values: impl IntoIterator<Item = impl Into<f64>>) -> Self {
        self.prediction_values(name, values.into_iter().map(|value| Value::Float64(value.into())))
    }

    /// As [`Self::prediction`], for any type.
    #[must_use]
    pub fn prediction_values(mut self, name: &'a str, values: impl IntoIterator<Item = Value>) -> Self {
        self.predictions.push((name, values.into_iter().collect()));
        self
    }

    /// Sets a key column of the `entities` in the view's `logging`. Each is required, because an erasure finds the rows
    /// by it. Pass `None` if the request has no such key, as for a guest.
    #[must_use]
    pub fn key(mut self, name: &'a str, value: Option<KeyValue>) -> Self {
        self.keys.push((name, value));
        self
    }

    /// Logs only these rows of the answer, with positions in this order.
    #[must_use]
    pub fn shown(self, rows: impl IntoIterator<Item = usize>) -> Self {
        Self { shown: Some(rows.into_iter().collect()), ..self }
    }

    /// Numbers the rows from this position instead of 0, for a request that takes several reads.
    #[must_use]
    pub fn starting_at(self, first_position: usize) -> Self {
        Self { first_position, ..self }
    }

    /// Checks that it fits an answer. This also applies outside the sample, so that a mistake shows at once.
    pub(super) fn check(&self, rows: &Rows, answer: &ViewAnswer) -> Result<(), String> {
        let (count, id_bytes) = (answer.rows(), self.request_id.len());
        if !(1..=KEY_COLUMN_BYTES_MAX).contains(&id_bytes) {
            return Err(format!("the request ID has {id_bytes} bytes; it must have 1 to {KEY_COLUMN_BYTES_MAX}"));
        }
        if rows.len() != count {
            return Err(format!("got {} keys for an answer of {count} rows", rows.len()));
        }
        if let Some(row) = self.shown.iter().flatten().find(|row| **row >= count) {
            return Err(format!("row {row} was shown, but the answer has {count} rows"));
        }
        if i32::try_from(self.first_position.saturating_add(self.shown.as_ref().map_or(count, Vec::len))).is_err() {
            return Err(format!("position {} is too large", self.first_position));
        }
        match self.predictions.iter().find(|(_, values)| ![1, count].contains(&values.len())) {
            Some((name, values)) => Err(format!(
                "prediction {name:.64} has {} values; pass one for each of the answer's {count} rows",
                values.len()
            )),
            None => Ok(()),
        }
    }
}
