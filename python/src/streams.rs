//! Scans and change streams.
//!
//! Ctrl-C is raised after a call has returned, and would discard its result. So `peek` returns the same item until
//! `advance` is called, and the cursor or position stays before it.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use stoa_client::arrow::ArrowBatch;
use stoa_client::{Change, ChangePosition, ScanCursor, ScanPage};
use stoa_env::RealTransport;
use stoa_protocol::Wire;

use crate::arrow::{NamedBuffers, named_buffers};
use crate::engine::{Engine, ProcessLocal};
use crate::error::{invalid, of_changes, of_scan};

#[pyclass]
pub struct Scan {
    scan: ProcessLocal<stoa_client::Scan<RealTransport>>,
    engine: ProcessLocal<Arc<Engine>>,
    /// The next page, and the cursor before it.
    peeked: Option<(ScanPage, ScanCursor)>,
}

impl Scan {
    pub fn new(scan: stoa_client::Scan<RealTransport>, engine: Arc<Engine>) -> Self {
        Self { scan: scan.into(), engine: engine.into(), peeked: None }
    }
}

#[pymethods]
impl Scan {
    fn empty<'py>(&self, py: Python<'py>) -> NamedBuffers<'py> {
        named_buffers(py, ArrowBatch::empty(self.scan.definition()))
    }

    fn peek<'py>(&mut self, py: Python<'py>) -> PyResult<Option<NamedBuffers<'py>>> {
        if self.peeked.is_none() {
            let before = self.scan.cursor().clone();
            self.peeked = self.engine.wait(py, self.scan.next())?.map_err(of_scan)?.map(|page| (page, before));
        }
        let Some((page, _)) = &self.peeked else { return Ok(None) };
        let batch = py.detach(|| ArrowBatch::of_page(self.scan.definition(), page)).map_err(invalid)?;
        Ok(Some(named_buffers(py, batch)))
    }

    fn advance(&mut self) {
        self.peeked = None;
    }

    fn skip_to(&mut self, hash: u64) {
        self.scan.skip_to(hash);
    }

    fn cursor(&self) -> Vec<u8> {
        self.peeked.as_ref().map_or(self.scan.cursor(), |(_, before)| before).to_bytes()
    }

    fn position(&self) -> Vec<u8> {
        self.scan.position().to_bytes()
    }
}

#[pyclass]
pub struct Changes {
    changes: ProcessLocal<stoa_client::Changes<RealTransport>>,
    engine: ProcessLocal<Arc<Engine>>,
    /// The next change, and the position before it.
    peeked: Option<(Change, Option<ChangePosition>)>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
enum Item<'py> {
    /// Partition, index, time and rows.
    Batch(u64, u64, i64, NamedBuffers<'py>),
    /// Partition, first and last index.
    Gap(u64, u64, u64),
}

impl Changes {
    pub fn new(changes: stoa_client::Changes<RealTransport>, engine: Arc<Engine>) -> Self {
        Self { changes: changes.into(), engine: engine.into(), peeked: None }
    }

    /// There is nowhere to resume from until a snapshot is complete.
    fn current(&self) -> Option<&ChangePosition> {
        (!self.changes.is_in_snapshot()).then(|| self.changes.position())
    }
}

#[pymethods]
impl Changes {
    fn peek<'py>(&mut self, py: Python<'py>, timeout: f64) -> PyResult<Option<Item<'py>>> {
        let wait = Duration::try_from_secs_f64(timeout);
        let wait = wait.map_err(|_| invalid(format!("timeout is {timeout}; expected 0 or more seconds")))?;
        if self.peeked.is_none() {
            let before = self.current().cloned();
            let change = self.engine.wait(py, self.changes.next(wait))?.map_err(of_changes)?;
            self.peeked = change.map(|change| (change, before));
        }
        Ok(match &self.peeked {
            None => None,
            Some((Change::Gap { partition, first, last }, _)) => Some(Item::Gap(partition.0, first.0, last.0)),
            Some((Change::Batch { partition, batch }, _)) => {
                let rows = py.detach(|| ArrowBatch::of_change(self.changes.definition(), &batch.rows));
                Some(Item::Batch(partition.0, batch.index.0, batch.stamp_us, named_buffers(py, rows.map_err(invalid)?)))
            }
        })
    }

    fn advance(&mut self) {
        self.peeked = None;
    }

    fn position(&self) -> Option<Vec<u8>> {
        self.peeked.as_ref().map_or(self.current(), |(_, before)| before.as_ref()).map(Wire::to_bytes)
    }
}
