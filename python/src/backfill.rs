//! The rows of a backfill: frames as row batches, and row batches as rows of a history table.

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use stoa_client::{ChunkBuilder, ErasureFilter};
use stoa_load::{Conversion, LoadFailure};
use stoa_protocol::RowBatch;

use crate::error::{invalid, of_admin};
use crate::frame::with_frame;
use crate::group::Group;
use crate::history::{Chunk, chunks};
use crate::load::{Observed, Options, Outcome};

/// Converts a frame like `Group.write`. Calls `start` with its fingerprints and row count, then `emit` with each batch.
#[pyfunction]
pub fn convert_frame(
    group: &Group,
    batch: &Bound<'_, PyAny>,
    options: &Bound<'_, PyAny>,
    start: &Bound<'_, PyAny>,
    emit: Py<PyAny>,
) -> PyResult<Outcome> {
    let (py, options, observed) = (batch.py(), Options::of(options)?, Observed::default());
    let checker = (!options.is_copy).then(|| stoa_load::load_checker(&group.group, options.replace));
    let (group, request, is_copy) = (group.group.definition(), options.request()?, options.is_copy);
    with_frame(batch, |frame| {
        let opened = py.detach(|| {
            let mut conversion = Conversion::of_frame(frame, group, &request)?;
            conversion.set_checker(checker.unwrap_or_default());
            if is_copy {
                conversion.set_sequence();
            }
            Ok::<_, LoadFailure>((conversion.fingerprints()?, conversion))
        });
        let ([dated, undated], conversion) = match opened {
            Ok(opened) => opened,
            Err(failure) => return Ok(observed.outcome(Err(failure), &options)),
        };
        start.call1((dated, undated, conversion.rows_total()))?;
        let mut emitted = Ok(());
        let result = py.detach(|| {
            conversion.run(&observed, |batch| {
                emitted = Python::attach(|py| emit.call1(py, (PyBytes::new(py, batch.bytes()),)).map(drop));
                emitted.is_ok()
            })
        });
        emitted.map(|()| observed.outcome(result, &options))
    })
}

/// Numbers the rows of a backfill, and leaves out those that were erased before it was created.
#[pyclass]
pub struct BackfillRows {
    group: Py<Group>,
    erasures: ErasureFilter,
    builder: ChunkBuilder,
}

#[pymethods]
impl BackfillRows {
    #[new]
    fn new(py: Python<'_>, group: Py<Group>, first_order: i64) -> PyResult<Self> {
        let Group { group: opened, engine, .. } = group.get();
        let erasures = engine.wait(py, opened.client().erasure_filter(opened.definition()))?.map_err(of_admin)?;
        Ok(Self { group, erasures, builder: ChunkBuilder::new(first_order) })
    }

    /// The batch must be of the feature group, and not of a newer schema version.
    fn convert<'py>(&mut self, py: Python<'py>, batch: Vec<u8>) -> PyResult<Vec<Chunk<'py>>> {
        let group = self.group.get().group.definition();
        let batch = RowBatch::parse(batch.into()).map_err(invalid)?;
        if batch.group() != group.id || batch.schema_version() > group.schema_version {
            return Err(invalid(format!("{} changed during the backfill; run it again", group.full_name())));
        }
        let push = || self.erasures.retain(batch, None).map_or(Ok(()), |kept| self.builder.push(group, &kept, None));
        py.detach(push).map_err(invalid)?;
        Ok(chunks(py, self.builder.take(group)))
    }
}
