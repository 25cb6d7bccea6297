//! A buffered writer for one definition of a feature group.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pyo3::prelude::*;
use stoa_client::{BufferError, BufferOptions, ChunkBuilder, FailedRows};
use stoa_env::RealTransport;
use stoa_protocol::RowBatch;

use crate::engine::ProcessLocal;
use crate::error::{exception, invalid, of_write};
use crate::group::Group;
use crate::history::{Chunk, chunks};
use crate::keys::Keys;
use crate::plain_rows::PlainRows;

/// The rows, their exception, and whether they may have been written.
type Failure<'py> = (Vec<Chunk<'py>>, PyErr, bool);

#[pyclass(frozen)]
pub struct RowWriter {
    #[pyo3(get)]
    group: Py<Group>,
    driven: ProcessLocal<Arc<Driven>>,
    plain: PlainRows,
    /// The catalog version as of which the definition was last looked up.
    checked_at: AtomicU64,
}

struct Driven {
    writer: stoa_client::RowWriter<RealTransport>,
    /// Whether the keeper thread is driving the connection for it.
    is_active: AtomicBool,
}

#[pymethods]
impl RowWriter {
    #[new]
    fn new(py: Python<'_>, group: Py<Group>, linger: f64, max_bytes: usize, timeout: f64) -> PyResult<Self> {
        let (Group { group: opened, engine, opened_at, .. }, mut options) = (group.get(), BufferOptions::default());
        (options.linger, options.bytes_max, options.deadline) = (seconds(linger)?, max_bytes, seconds(timeout)?);
        let writer = engine.wait(py, async { opened.row_writer(&[], options) })?.map_err(of_write)?;
        let driven = Arc::new(Driven { writer, is_active: AtomicBool::new(false) }).into();
        Ok(Self { plain: PlainRows::new(py, opened.definition())?, checked_at: opened_at.0.into(), driven, group })
    }

    /// Adds a row if that needs no waiting and no loader. It keeps the GIL, because a switch costs more than a row.
    fn try_write(&self, row: &Bound<'_, PyAny>) -> PyResult<bool> {
        let (group, mut raised) = (&*self.group.get().group, None);
        if !self.driven.is_owning_process()
            || group.client().catalog_version().0 != self.checked_at.load(Ordering::Relaxed)
        {
            return Ok(false);
        }
        let Some((features, row)) = self.plain.row(group, row, &mut raised) else {
            return raised.map_or(Ok(false), Err);
        };
        match self.driven.writer.try_write(&features, &row) {
            Ok(true) => self.drive(),
            // The loader has better messages, but a failed check would then be reported twice.
            Err(error @ BufferError::Rows(_)) if !group.checker().is_empty() => return Err(of_buffer(error)),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns false if the writer is closed.
    fn write_batches(&self, py: Python<'_>, batches: Vec<Vec<u8>>) -> PyResult<bool> {
        let batches = batches.into_iter().map(|bytes| RowBatch::parse(bytes.into()).map_err(invalid));
        let batches = batches.collect::<PyResult<Vec<_>>>()?;
        self.added(self.group.get().engine.wait(py, self.driven.writer.write_batches(&batches))?)
    }

    /// Adds deletes as of now. Returns false if the writer is closed.
    fn delete(&self, py: Python<'_>, keys: Keys<'_>) -> PyResult<bool> {
        let (group, keys) = (self.group.get(), self.group.get().key_values(&keys)?);
        self.added(group.engine.wait(py, self.driven.writer.delete(&keys))?)
    }

    /// True once after each change of the catalog.
    fn take_catalog_change(&self) -> bool {
        let version = self.group.get().group.client().catalog_version().0;
        self.checked_at.swap(version, Ordering::Relaxed) != version
    }

    fn flush(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<()> {
        let (limit, flush) = (timeout.map(seconds).transpose()?, self.driven.writer.flush());
        let flush = async {
            match limit {
                Some(limit) => stoa_env::timeout(limit, flush).await.ok(),
                None => Some(flush.await),
            }
        };
        let timed_out = || exception("Unavailable", None, "the flush timed out; the rows are still being written");
        self.group.get().engine.wait(py, flush)?.ok_or_else(timed_out)?.map_err(of_buffer)
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.group.get().engine.wait(py, self.driven.writer.close())?.map_err(of_buffer)
    }

    fn buffered_bytes(&self) -> usize {
        self.driven.writer.buffered_bytes()
    }

    fn take_failed<'py>(&self, py: Python<'py>) -> PyResult<Vec<Failure<'py>>> {
        let (group, failed) = (self.group.get().group.definition(), self.driven.writer.take_failed());
        let convert = |FailedRows { rows, error, .. }| {
            let (mut builder, may_be_written) = (ChunkBuilder::new(0), error.may_have_happened());
            builder.push(group, &rows, None).map_err(invalid)?;
            Ok((chunks(py, builder.take(group)), of_write(error), may_be_written))
        };
        failed.into_iter().map(convert).collect()
    }
}

impl RowWriter {
    fn added(&self, result: Result<(), BufferError>) -> PyResult<bool> {
        self.drive();
        if result == Err(BufferError::Closed) { Ok(false) } else { result.map(|()| true).map_err(of_buffer) }
    }

    /// Makes the keeper thread drive the connection until the buffer is empty. Doing so always would slow reads down.
    fn drive(&self) {
        if self.driven.is_active.swap(true, Ordering::SeqCst) {
            return;
        }
        let driven = Arc::clone(&self.driven);
        self.group.get().engine.spawn(async move {
            loop {
                driven.writer.wait_until_empty().await;
                driven.is_active.store(false, Ordering::SeqCst);
                // A row that arrived just before has not started another task.
                if driven.writer.buffered_bytes() == 0 || driven.is_active.swap(true, Ordering::SeqCst) {
                    return;
                }
                tokio::task::yield_now().await;
            }
        });
    }
}

fn seconds(given: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(given).map_err(|_| invalid(format!("{given} is not a valid number of seconds")))
}

fn of_buffer(error: BufferError) -> PyErr {
    match &error {
        BufferError::Rows(_) => invalid(error),
        BufferError::Failed { .. } => exception("BufferedWriteError", None, error),
        _ => exception("StoaError", None, error),
    }
}
