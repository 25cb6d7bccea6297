//! Reads, for threads and for asyncio.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use stoa_client::{OnStale, ReadError, ReadLevel, ReadOptions, Rows, RowsError};
use stoa_env::RealTransport;
use stoa_protocol::limits::READ_ROWS_MAX;
use stoa_protocol::{KeyColumn, KeyType};

use crate::answer::Answer;
use crate::engine::{Engine, OfProcess};
use crate::error::{invalid, of_read};
use crate::mailbox::Mailbox;
use crate::values::{Keys, put_key};

#[pyclass(frozen)]
pub struct View {
    pub view: OfProcess<stoa_client::View<RealTransport>>,
    pub engine: OfProcess<Arc<Engine>>,
}

#[pymethods]
impl View {
    fn keys(&self) -> Vec<(&str, String)> {
        self.view.plan().keys.iter().map(|key| (key.name.as_str(), key.ty.to_string())).collect()
    }

    fn features(&self) -> Vec<(&str, String)> {
        self.view.plan().columns.iter().map(|column| (column.name.as_str(), column.ty.to_string())).collect()
    }

    /// The keys, if they are a dict of lists that need no conversion: the usual case, for which Python takes microseconds.
    fn ready_keys<'py>(&self, given: &Bound<'py, PyAny>) -> Option<Keys<'py>> {
        let given = given.cast_exact::<PyDict>().ok()?;
        let list = |key: &KeyColumn| match key.ty {
            KeyType::Date | KeyType::Timestamp => None,
            _ => given.get_item(&key.name).ok()??.cast_into_exact::<PyList>().ok(),
        };
        let lists: Keys = self.view.plan().keys.iter().map(list).collect::<Option<_>>()?;
        lists.iter().all(|list| list.len() == lists[0].len()).then_some(lists)
    }

    fn get(&self, py: Python<'_>, keys: Keys<'_>, timeout: f64, max_age: Option<f64>) -> PyResult<Answer> {
        self.engine.wait(py, read(&self.view, self.parts(&keys)?, options(timeout, max_age)?))?.map_err(of_read)
    }

    /// Gives the number under which the mailbox will have the answer.
    fn begin(&self, keys: Keys<'_>, timeout: f64, max_age: Option<f64>, mailbox: &Mailbox) -> PyResult<u64> {
        let (view, parts, options) = (self.view.clone(), self.parts(&keys)?, options(timeout, max_age)?);
        Ok(mailbox.expect(&self.engine, async move { read(&view, parts, options).await }))
    }
}

impl View {
    /// At least one, so that an answer without rows has its columns.
    fn parts(&self, keys: &Keys<'_>) -> PyResult<Vec<Rows>> {
        let columns = &self.view.plan().keys;
        let names: Vec<&str> = columns.iter().map(|key| key.name.as_str()).collect();
        let rows = keys.first().map_or(0, |list| list.len());
        let (mut parts, mut key) = (vec![Rows::new(&names); rows.div_ceil(READ_ROWS_MAX).max(1)], Vec::new());
        for row in 0..rows {
            key.clear();
            put_key(columns, keys, row, &mut key)?;
            parts[row / READ_ROWS_MAX].push(&key).map_err(invalid)?;
        }
        Ok(parts)
    }
}

async fn read(
    view: &stoa_client::View<RealTransport>,
    parts: Vec<Rows>,
    options: ReadOptions,
) -> Result<Answer, ReadError> {
    let mut answers = Vec::with_capacity(parts.len());
    for rows in &parts {
        let mut answer = view.get(rows, &options).await;
        if let Err(ReadError::Rows(RowsError::Key { row, .. } | RowsError::KeyTooLong { row, .. })) = &mut answer {
            *row += answers.len() * READ_ROWS_MAX;
        }
        answers.push(answer?);
    }
    Ok(Answer { parts: answers })
}

fn options(timeout: f64, max_age: Option<f64>) -> PyResult<ReadOptions> {
    let options = ReadOptions { deadline: seconds("timeout", timeout)?, ..ReadOptions::default() };
    Ok(match max_age.map(|age| seconds("max_age", age)).transpose()? {
        Some(Duration::ZERO) => options.linearizable(),
        max_staleness => options.at_level(ReadLevel::Local { max_staleness, on_stale: OnStale::Serve }),
    })
}

fn seconds(name: &str, given: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(given)
        .map_err(|_| invalid(format!("{name} is {given}; expected a duration in seconds")))
}
