//! The logger of a view.

use std::sync::{Mutex, PoisonError};

use numpy::PyReadonlyArray1;
use pyo3::prelude::*;
use pyo3::types::PyList;
use stoa_client::{LogCounts, LogEntry, LogError, LogOptions};
use stoa_env::RealTransport;
use stoa_protocol::limits::READ_ROWS_MAX;
use stoa_protocol::on_demand::RequestInput;
use stoa_protocol::{Feature, KeyValue, Value};
use tokio::task::AbortHandle;

use crate::answer::Answer;
use crate::engine::ProcessLocal;
use crate::error::{invalid, of_read, of_write};
use crate::on_demand::input_values;
use crate::view::{View, seconds};

/// The logged, dropped and skipped rows, and the last error.
type Counts = (u64, u64, u64, Option<String>);

/// Columns by name. Each is a list, or an array of Float64.
type Columns<'py> = Vec<(String, Bound<'py, PyAny>)>;

/// It keeps its connection's background thread running, so that connection should serve no reads.
#[pyclass(frozen)]
pub struct Logger {
    view: Py<View>,
    logger: ProcessLocal<stoa_client::Logger<RealTransport>>,
    /// The log's columns, as of the last time that one was unknown.
    columns: Mutex<Vec<Feature>>,
    _driver: ProcessLocal<Driver>,
}

struct Driver(AbortHandle);

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[pymethods]
impl Logger {
    #[new]
    fn new(py: Python<'_>, view: Py<View>, max_bytes: usize, timeout: f64) -> PyResult<Self> {
        let (View { view: opened, engine }, mut options) = (view.get(), LogOptions::default());
        (options.bytes_max, options.deadline) = (max_bytes, seconds("timeout", timeout)?);
        let logger = engine.wait(py, opened.logger(options))?.map_err(of_log)?.into();
        let driver = Driver(engine.spawn(std::future::pending())).into();
        Ok(Self { logger, columns: Mutex::default(), _driver: driver, view })
    }

    /// The names and types of the prediction columns.
    fn predictions(&self) -> Vec<(String, String)> {
        self.logger.logging().predictions.into_iter().map(|of| (of.name, of.ty.to_string())).collect()
    }

    /// The type of a column of the log.
    fn type_of(&self, name: &str) -> Option<String> {
        self.column(name).map(|column| column.ty.to_string())
    }

    /// Returns whether the rows were buffered. It keeps the GIL, because a switch would cost more.
    fn log(
        &self,
        answer: &Answer,
        request: (String, Option<String>),
        predictions: Columns<'_>,
        keys: Columns<'_>,
        shown: Option<Vec<usize>>,
    ) -> PyResult<bool> {
        let mut entry = LogEntry::new(&request.0);
        if let Some(model) = &request.1 {
            entry = entry.model(model);
        }
        for (name, given) in &keys {
            entry = entry.key(name, self.values(name, given)?.pop().and_then(key_of));
        }
        let values = predictions.iter().map(|(name, given)| Ok((name.as_str(), self.values(name, given)?)));
        let predictions = values.collect::<PyResult<Vec<_>>>()?;
        if let ([part], [keys]) = (&answer.parts[..], &answer.keys[..]) {
            let entry =
                predictions.into_iter().fold(entry, |entry, (name, values)| entry.prediction_values(name, values));
            let entry = if let Some(shown) = shown { entry.shown(shown) } else { entry };
            return self.logger.log(keys, part, &entry).map_err(of_log);
        }
        self.log_parts(answer, &entry, &predictions, shown)
    }

    fn flush(&self, py: Python<'_>) -> PyResult<Counts> {
        self.view.get().engine.wait(py, self.logger.flush()).map(counts)
    }

    fn counts(&self) -> Counts {
        counts(self.logger.counts())
    }
}

impl Logger {
    fn column(&self, name: &str) -> Option<RequestInput> {
        let mut columns = self.columns.lock().unwrap_or_else(PoisonError::into_inner);
        if !columns.iter().any(|column| column.name == name) {
            *columns = self.logger.log_definition().features;
        }
        columns.iter().find(|column| column.name == name).map(|of| RequestInput { name: name.into(), ty: of.ty })
    }

    fn values(&self, name: &str, given: &Bound<'_, PyAny>) -> PyResult<Vec<Value>> {
        let Ok(list) = given.cast::<PyList>() else {
            let numbers = given.extract::<PyReadonlyArray1<'_, f64>>()?;
            return Ok(numbers.as_array().iter().map(|number| Value::Float64(*number)).collect());
        };
        // The logger refuses an unknown name, and lists the known ones.
        self.column(name).map_or(Ok(Vec::new()), |column| input_values(&column, list))
    }

    /// Logs an answer of several multi-gets.
    fn log_parts(
        &self,
        answer: &Answer,
        entry: &LogEntry<'_>,
        predictions: &[(&str, Vec<Value>)],
        shown: Option<Vec<usize>>,
    ) -> PyResult<bool> {
        let count = answer.keys.iter().map(stoa_client::Rows::len).sum();
        if let Some((name, values)) = predictions.iter().find(|(_, values)| ![1, count].contains(&values.len())) {
            return Err(invalid(format!("prediction {name} has {} values for {count} rows", values.len())));
        }
        let shown = shown.unwrap_or_else(|| (0..count).collect());
        if let Some(row) = shown.iter().find(|row| **row >= count) {
            return Err(invalid(format!("row {row} was shown, but the answer has {count} rows")));
        }
        let (mut position, mut is_buffered) = (0, true);
        for run in shown.chunk_by(|one, next| one / READ_ROWS_MAX == next / READ_ROWS_MAX) {
            let at = run[0] / READ_ROWS_MAX;
            let mut entry = entry.clone().starting_at(position).shown(run.iter().map(|row| row % READ_ROWS_MAX));
            for (name, values) in predictions {
                let own = values.chunks(READ_ROWS_MAX).nth(at).filter(|_| values.len() > 1).unwrap_or(values);
                entry = entry.prediction_values(name, own.iter().cloned());
            }
            is_buffered &= self.logger.log(&answer.keys[at], &answer.parts[at], &entry).map_err(of_log)?;
            position += run.len();
        }
        Ok(is_buffered)
    }
}

fn counts(LogCounts { logged, dropped, skipped, error, .. }: LogCounts) -> Counts {
    (logged, dropped, skipped, error)
}

fn key_of(value: Value) -> Option<KeyValue> {
    match value {
        Value::Bool(value) => Some(KeyValue::Bool(value)),
        Value::Int(number) => Some(KeyValue::Int(number)),
        Value::Date(days) => Some(KeyValue::Date(days)),
        Value::Timestamp(us) => Some(KeyValue::Timestamp(us)),
        Value::String(text) => Some(KeyValue::String(text)),
        Value::Binary(bytes) => Some(KeyValue::Binary(bytes)),
        _ => None,
    }
}

fn of_log(error: LogError) -> PyErr {
    match error {
        LogError::View(error) => of_read(error),
        LogError::Log(error) => of_write(error),
        other => invalid(other),
    }
}
