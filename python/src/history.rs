//! The archiver's source of rows.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use stoa_env::RealTransport;
use stoa_protocol::Wire;

use crate::arrow::{NamedBuffers, named_buffers};
use crate::definition::GroupDefinition;
use crate::engine::{Engine, ProcessLocal};
use crate::error::{invalid, of_history};

/// The positions of the supplied features, and the rows.
pub type Chunk<'py> = (Vec<u16>, NamedBuffers<'py>);

/// Partition, first and last index.
type Gap = (u64, u64, u64);

pub fn chunks(py: Python<'_>, chunks: Vec<stoa_client::Chunk>) -> Vec<Chunk<'_>> {
    chunks.into_iter().map(|chunk| (chunk.supplied, named_buffers(py, chunk.rows))).collect()
}

#[pyclass]
pub struct HistoryReader {
    pub reader: ProcessLocal<stoa_client::HistoryReader<RealTransport>>,
    pub engine: ProcessLocal<Arc<Engine>>,
}

#[pymethods]
impl HistoryReader {
    fn read<'py>(&mut self, py: Python<'py>, timeout: f64, bytes_max: usize) -> PyResult<(Vec<Chunk<'py>>, Vec<Gap>)> {
        let wait = Duration::try_from_secs_f64(timeout);
        let wait = wait.map_err(|_| invalid(format!("timeout is {timeout}; expected 0 or more seconds")))?;
        let (rows, gaps) = self.engine.wait(py, self.reader.read(wait, bytes_max))?.map_err(of_history)?;
        Ok((chunks(py, rows), gaps.iter().map(|gap| (gap.partition.0, gap.first.0, gap.last.0)).collect()))
    }

    fn position(&self) -> Vec<u8> {
        self.reader.position().to_bytes()
    }

    fn next_order(&self) -> i64 {
        self.reader.next_order()
    }

    fn definition(&self) -> GroupDefinition {
        GroupDefinition::of(self.reader.definition())
    }

    fn restrict(&mut self, since_us: Option<i64>, until_us: Option<i64>, skip_copies: bool) {
        self.reader.restrict_to(since_us.unwrap_or(i64::MIN)..until_us.unwrap_or(i64::MAX));
        if skip_copies {
            self.reader.skip_copies();
        }
    }

    fn start_baseline(&mut self, py: Python<'_>) -> PyResult<()> {
        self.engine.wait(py, self.reader.start_baseline())?.map_err(of_history)
    }

    fn in_baseline(&self) -> bool {
        self.reader.in_baseline()
    }

    fn set_barrier(&mut self, py: Python<'_>) -> PyResult<()> {
        self.engine.wait(py, self.reader.set_barrier())?.map_err(of_history)
    }

    fn passed_barrier(&self) -> bool {
        self.reader.passed_barrier()
    }
}
