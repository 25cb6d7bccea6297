//! Blocking and asyncio reads of a view.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use stoa_client::{OnStale, ReadError, ReadLevel, ReadOptions, Rows, RowsError};
use stoa_env::RealTransport;
use stoa_protocol::limits::READ_ROWS_MAX;
use stoa_protocol::{KeyColumn, KeyType};

use crate::answer::Answer;
use crate::completions::CompletionQueue;
use crate::definition::ViewDefinition;
use crate::engine::{Engine, ProcessLocal};
use crate::error::{invalid, of_read};
use crate::keys::{KeyReader, Keys};
use crate::on_demand::input_values;
use crate::own_writes::OwnWrites;

/// The staleness bound in seconds, and the client's own writes that it is there to include.
type Freshness = (Option<f64>, OwnWrites);

/// The values of each request input, and the value of `now()` if the caller sets it.
type Inputs<'py> = Option<(Vec<Bound<'py, PyList>>, Option<i64>)>;

#[pyclass(frozen)]
pub struct View {
    pub view: ProcessLocal<stoa_client::View<RealTransport>>,
    pub engine: ProcessLocal<Arc<Engine>>,
}

#[pymethods]
impl View {
    /// Fetched from the cluster, so that it has the current TTLs and types.
    fn definition(&self, py: Python<'_>) -> PyResult<ViewDefinition> {
        ViewDefinition::of(&self.engine.wait(py, self.view.fetch_tagged_definition())?.map_err(of_read)?)
    }

    /// The warning, if the view is deprecated.
    fn deprecation(&self) -> Option<String> {
        self.view.deprecation().map(|notice| format!("view {} is {notice}", self.view.plan().name))
    }

    fn keys(&self) -> Vec<(&str, String)> {
        self.view.plan().keys.iter().map(|key| (key.name.as_str(), key.ty.to_string())).collect()
    }

    fn features(&self) -> Vec<(&str, String)> {
        self.view.columns().map(|column| (column.name.as_str(), column.ty.to_string())).collect()
    }

    fn inputs(&self) -> Vec<(&str, String)> {
        self.view.inputs().iter().map(|input| (input.name.as_str(), input.ty.to_string())).collect()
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

    #[pyo3(signature = (keys, timeout, freshness, inputs=None))]
    fn get(
        &self,
        py: Python<'_>,
        keys: Keys<'_>,
        timeout: f64,
        freshness: Freshness,
        inputs: Inputs<'_>,
    ) -> PyResult<Answer> {
        let (parts, options) = (self.parts(&keys, inputs)?, options(timeout, freshness.0)?);
        self.engine.wait(py, read(&self.view, parts, options, freshness.1))?.map_err(of_read)
    }

    /// Gives the number under which the completion queue will have the answer.
    #[pyo3(signature = (keys, timeout, freshness, completions, inputs=None))]
    fn begin(
        &self,
        keys: Keys<'_>,
        timeout: f64,
        freshness: Freshness,
        completions: &CompletionQueue,
        inputs: Inputs<'_>,
    ) -> PyResult<u64> {
        let (view, parts, options) = (self.view.clone(), self.parts(&keys, inputs)?, options(timeout, freshness.0)?);
        Ok(completions.expect(&self.engine, async move { read(&view, parts, options, freshness.1).await }))
    }
}

impl View {
    /// Splits the keys into multi-gets. Returns at least one, so that an empty result still has its columns.
    fn parts(&self, keys: &Keys<'_>, inputs: Inputs<'_>) -> PyResult<Vec<Rows>> {
        let columns = &self.view.plan().keys;
        let names: Vec<&str> = columns.iter().map(|key| key.name.as_str()).collect();
        let rows = keys.first().map_or(0, |list| list.len());
        let (mut parts, mut key) = (vec![Rows::new(&names); rows.div_ceil(READ_ROWS_MAX).max(1)], Vec::new());
        let mut reader = KeyReader::new(columns, keys);
        for row in 0..rows {
            key.clear();
            reader.put_nullable(row, &mut key)?;
            parts[row / READ_ROWS_MAX].push_nullable(&key).map_err(invalid)?;
        }
        let Some((inputs, now_us)) = inputs else { return Ok(parts) };
        for (input, given) in self.view.inputs().iter().zip(inputs) {
            if ![1, rows].contains(&given.len()) {
                return Err(invalid(format!("input {} has {} values for {rows} rows", input.name, given.len())));
            }
            let values = input_values(input, &given)?;
            for (at, part) in parts.iter_mut().enumerate() {
                let own = if values.len() == 1 { &values[..] } else { &values[at * READ_ROWS_MAX..][..part.len()] };
                part.set_input(&input.name, own.iter().cloned());
            }
        }
        if let Some(now_us) = now_us {
            parts.iter_mut().for_each(|part| part.set_now(now_us));
        }
        Ok(parts)
    }
}

async fn read(
    view: &stoa_client::View<RealTransport>,
    parts: Vec<Rows>,
    options: ReadOptions,
    own_writes: OwnWrites,
) -> Result<Answer, ReadError> {
    let mut answers = Vec::with_capacity(parts.len());
    for rows in &parts {
        let mut answer = own_writes.read(view, rows, &options).await;
        if let Err(ReadError::Rows(RowsError::Key { row, .. } | RowsError::KeyTooLong { row, .. })) = &mut answer {
            *row += answers.len() * READ_ROWS_MAX;
        }
        answers.push(answer?);
    }
    Ok(Answer { parts: answers, keys: parts })
}

fn options(timeout: f64, max_age: Option<f64>) -> PyResult<ReadOptions> {
    // The package refuses an incomplete answer itself, unless its caller has passed `partial=True`.
    let options = ReadOptions { deadline: seconds("timeout", timeout)?, partial: true, ..ReadOptions::default() };
    Ok(match max_age.map(|age| seconds("max_age", age)).transpose()? {
        Some(Duration::ZERO) => options.linearizable(),
        max_staleness => options.at_level(ReadLevel::Local { max_staleness, on_stale: OnStale::Serve }),
    })
}

pub fn seconds(name: &str, given: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(given)
        .map_err(|_| invalid(format!("{name} is {given}; expected a duration in seconds")))
}
