//! Runs an erasure in this process.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pyo3::exceptions::{PyKeyboardInterrupt, PySystemExit};
use pyo3::prelude::*;
use stoa_client::Client;
use stoa_env::RealTransport;
use stoa_erasure::{ErasureError, HistoryJob, HistoryResult, Purge, ReceiptFile, Request, Status};
use stoa_protocol::KeyValue;
use stoa_protocol::erasure_status::{ErasureId, ErasureQuery};
use tokio::sync::oneshot;

use crate::connection::Connection;
use crate::engine::{Engine, ProcessLocal};
use crate::error::{invalid, of_admin, of_chain, of_erasure};
use crate::frame::with_frame;

#[pyclass]
pub struct Erasure {
    erasure: ProcessLocal<stoa_erasure::Erasure<RealTransport>>,
    engine: ProcessLocal<Arc<Engine>>,
    keys: Vec<Vec<KeyValue>>,
}

/// The fields of [`Request`] that are set.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive", from_item_all)]
struct Options {
    include: Vec<String>,
    exclude: Vec<String>,
    #[pyo3(default)]
    exclude_history: Vec<String>,
    #[pyo3(default)]
    history: Vec<String>,
    #[pyo3(default)]
    backups: Vec<String>,
    backup_key_file: Option<PathBuf>,
}

#[pymethods]
impl Erasure {
    #[new]
    fn new(py: Python<'_>, connection: &Connection, entity: &str, options: Options) -> PyResult<Self> {
        let mut request = Request::new(entity);
        request.include = options.include;
        request.exclude = options.exclude;
        request.exclude_history = options.exclude_history;
        request.history = options.history;
        request.backups = options.backups;
        request.backup_key_file = options.backup_key_file;
        let Connection { client, engine } = connection;
        let erasure =
            engine.wait(py, stoa_erasure::Erasure::prepare((**client).clone(), request))?.map_err(of_erasure)?;
        Ok(Self { erasure: erasure.into(), engine: Arc::clone(engine).into(), keys: Vec::new() })
    }

    fn key_columns(&self) -> Vec<(String, String)> {
        self.erasure.plan().scope.columns.iter().map(|column| (column.name.clone(), column.ty.to_string())).collect()
    }

    fn groups(&self) -> Vec<String> {
        self.erasure.plan().groups.clone()
    }

    fn read_file(&mut self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.keys = py.detach(|| self.erasure.keys_of_file(&path, &[])).map_err(of_erasure)?;
        Ok(())
    }

    fn read_batch(&mut self, py: Python<'_>, batch: &Bound<'_, PyAny>) -> PyResult<()> {
        self.keys = with_frame(batch, |frame| py.detach(|| self.erasure.keys_of_frame(frame)).map_err(of_erasure))?;
        Ok(())
    }

    /// Erases the keys that were read. `history` takes the job and yields its results. These and the receipt are JSON.
    fn run(
        &self,
        py: Python<'_>,
        history: &Bound<'_, PyAny>,
        path: Option<PathBuf>,
        purge: Option<PurgeOptions<'_>>,
    ) -> PyResult<String> {
        let file = path.map(|path| ReceiptFile::create(Some(&path))).transpose().map_err(of_chain)?;
        // `history` uses the connection, so it cannot be called from inside the runtime.
        let ((send_job, job), (send_results, results)) = (oneshot::channel(), oneshot::channel());
        let mut run = self.erasure.run(&self.keys, |job| async {
            _ = send_job.send(job);
            results.await.expect("the erasure is not polled again without results")
        });
        let until_history = async {
            tokio::select! {
                biased;
                receipt = &mut run => Ok(receipt),
                Ok(job) = job => Err(job),
            }
        };
        let receipt = match self.engine.wait(py, until_history)? {
            Ok(receipt) => receipt,
            Err(job) => {
                _ = send_results.send(erase_history(history, &job)?);
                self.engine.wait(py, run)?
            }
        };
        let mut receipt = receipt.map_err(of_erasure)?;
        let path = py.detach(|| file.map(|file| file.save(&receipt)).transpose()).map_err(of_chain)?;
        if let Some(options) = purge {
            receipt.add_purge(options.run(&self.engine, self.erasure.client(), receipt.id)?);
            let save = |path: PathBuf| ReceiptFile::create(Some(&path))?.save(&receipt);
            py.detach(|| path.map(save).transpose()).map_err(of_chain)?;
        }
        serde_json::to_string(&receipt).map_err(invalid)
    }

    /// Returns the number of erasures lifted, and the problems.
    fn lift(&self, py: Python<'_>) -> PyResult<(u64, Vec<String>)> {
        let lifted = self.engine.wait(py, self.erasure.lift(&self.keys))?.map_err(of_erasure)?;
        Ok((lifted.count, lifted.problems))
    }
}

/// The timeout in seconds, a function that erases the pending history tables within a number of seconds, and the
/// included and excluded entities.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct PurgeOptions<'py>(u32, Bound<'py, PyAny>, Vec<String>, Vec<String>);

impl PurgeOptions<'_> {
    fn run(
        &self,
        engine: &Engine,
        client: &Client<RealTransport>,
        id: Option<ErasureId>,
    ) -> PyResult<Result<Vec<Status>, ErasureError>> {
        let (timeout, sweep) = (Duration::from_secs(self.0.into()), &self.1);
        let (included, excluded) = (&self.2, &self.3);
        let start = async {
            stoa_erasure::decide(client, id, included, excluded).await?;
            Purge::start(client.clone(), id, timeout).await
        };
        let mut purge = match engine.wait(sweep.py(), start)? {
            Ok(purge) => purge,
            Err(error) => return Ok(Err(error)),
        };
        loop {
            if let Some(result) = engine.wait(sweep.py(), purge.wait())?.transpose() {
                return Ok(result);
            }
            sweep.call1((purge.time_left().as_secs_f64(),))?;
        }
    }
}

/// Purges one erasure or all pending ones, and returns their states as JSON.
#[pyfunction]
pub fn purge_erasures(connection: &Connection, id: Option<&str>, options: PurgeOptions<'_>) -> PyResult<String> {
    let statuses = options.run(&connection.engine, &connection.client, parse_id(id)?)?.map_err(of_erasure)?;
    serde_json::to_string(&statuses).map_err(invalid)
}

/// One erasure or a page of them, as a JSON list.
#[pyfunction]
pub fn erasure_statuses(
    py: Python<'_>,
    connection: &Connection,
    id: Option<&str>,
    pending_only: bool,
    before: Option<&str>,
) -> PyResult<String> {
    let (client, engine, mut query) = (&*connection.client, &connection.engine, ErasureQuery::default());
    (query.pending_only, query.before) = (pending_only, parse_id(before)?);
    let statuses = match parse_id(id)? {
        Some(id) => vec![engine.wait(py, Status::get(client, id))?.map_err(of_erasure)?],
        None => engine.wait(py, Status::list(client, &query))?.map_err(of_admin)?,
    };
    serde_json::to_string(&statuses).map_err(invalid)
}

fn parse_id(id: Option<&str>) -> PyResult<Option<ErasureId>> {
    id.map(str::parse).transpose().map_err(invalid)
}

/// An exception becomes a problem in the receipt, unless it is meant to end the program.
fn erase_history(history: &Bound<'_, PyAny>, job: &HistoryJob) -> PyResult<Vec<HistoryResult>> {
    let (py, mut results) = (history.py(), Vec::new());
    let mut collect = || {
        for result in history.call1((serde_json::to_string(job).map_err(invalid)?,))?.try_iter()? {
            results.push(serde_json::from_str(&result?.extract::<String>()?).map_err(invalid)?);
        }
        PyResult::Ok(())
    };
    if let Err(error) = collect() {
        if error.is_instance_of::<PyKeyboardInterrupt>(py) || error.is_instance_of::<PySystemExit>(py) {
            return Err(error);
        }
        results.push(HistoryResult::aborted(error));
    }
    Ok(results)
}
