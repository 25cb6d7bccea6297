//! The online store's side of a refill: scans the stored events and bulk-writes the missing ones.

use std::sync::Arc;

use numpy::PyReadonlyArray1;
use pyo3::prelude::*;
use stoa_client::{ChunkBuilder, Scan, ScanError};
use stoa_env::RealTransport;
use stoa_load::{Events, LoadFailure, Replay};
use stoa_protocol::RowOp;
use tokio::task::AbortHandle;

use crate::engine::{Engine, ProcessLocal};
use crate::error::{invalid, of_scan};
use crate::frame::with_frame;
use crate::group::Group;
use crate::history::{Chunk, chunks};

/// Enough to make Python's cost for each chunk negligible.
const READ_BYTES: usize = 8 << 20;

/// A scan that returns each stored value with its own event time and sequence, and tombstones.
#[pyclass]
pub struct StoredEvents {
    scan: ProcessLocal<Scan<RealTransport>>,
    engine: ProcessLocal<Arc<Engine>>,
}

#[pymethods]
impl StoredEvents {
    #[new]
    fn new(py: Python<'_>, group: &Group) -> PyResult<Self> {
        let (definition, name) = (group.group.definition(), group.group.definition().full_name());
        let scan = group.engine.wait(py, group.group.client().scan_stored(&name))?.map_err(of_scan)?;
        if scan.definition().id != definition.id {
            return Err(invalid(format!("{name} was recreated during the refill; run it again")));
        }
        Ok(Self { scan: scan.into(), engine: group.engine.clone().into() })
    }

    /// Empty at the end.
    fn read<'py>(&mut self, py: Python<'py>) -> PyResult<Vec<Chunk<'py>>> {
        let scan = &mut *self.scan;
        let read = async {
            let (mut builder, mut bytes) = (ChunkBuilder::new(0), 0);
            while bytes < READ_BYTES
                && let Some(page) = scan.next().await?
            {
                for batch in page.rows.to_batches(scan.definition(), page.time_us)? {
                    builder.push(scan.definition(), &batch, None)?;
                    bytes += batch.bytes().len();
                }
            }
            Ok::<_, ScanError>(builder.take(scan.definition()))
        };
        Ok(chunks(py, self.engine.wait(py, read)?.map_err(of_scan)?))
    }
}

/// Writes in the background between calls, until `finish` or `close`.
#[pyclass]
pub struct EventWriter {
    replay: ProcessLocal<Option<Replay<RealTransport>>>,
    engine: ProcessLocal<Arc<Engine>>,
    /// A task that never ends, so that the keeper thread drives the connection.
    driver: ProcessLocal<AbortHandle>,
}

#[pymethods]
impl EventWriter {
    #[new]
    fn new(py: Python<'_>, group: &Group) -> PyResult<Self> {
        let replay = group.engine.wait(py, Replay::start(&group.group))?.map_err(invalid)?;
        let driver = group.engine.spawn(std::future::pending());
        Ok(Self { replay: Some(replay).into(), engine: group.engine.clone().into(), driver: driver.into() })
    }

    /// Returns false if a write has failed; `finish` then says why. See [`Events`] for the arguments.
    fn write(
        &mut self,
        batch: &Bound<'_, PyAny>,
        features: Vec<u16>,
        sequences: PyReadonlyArray1<'_, u64>,
        deletes: bool,
    ) -> PyResult<bool> {
        let (py, replay) = (batch.py(), self.replay.as_mut().ok_or_else(closed)?);
        let (sequences, op) = (sequences.as_slice()?, if deletes { RowOp::Delete } else { RowOp::Upsert });
        let batches = with_frame(batch, |frame| {
            let events = Events { frame, features: &features, sequences, op };
            py.detach(|| replay.batches_of(events)).map_err(|failure| match failure {
                LoadFailure::BadRows(report) => {
                    invalid(format!("the feature group cannot store a row of the history: {}", report.bad[0].reason))
                }
                other => invalid(other),
            })
        })?;
        self.engine.wait(py, replay.send(batches))
    }

    /// Waits for all writes, and returns the first failure and a note for the user.
    fn finish(&mut self, py: Python<'_>) -> PyResult<(Option<String>, Option<String>)> {
        let replay = self.replay.take().ok_or_else(closed)?;
        Ok(self.engine.wait(py, replay.finish())?.map_or_else(|error| (Some(error), None), |note| (None, note)))
    }

    /// Abandons the writes that have not been sent.
    fn close(&mut self) {
        *self.replay = None;
        self.driver.abort();
    }
}

fn closed() -> PyErr {
    invalid("the writer is closed")
}
