//! The erasure lists at a history destination. The package reads the files, because only it supports AWS profiles.

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use stoa_erasure::BackupError;

use crate::connection::Connection;
use crate::error::{invalid, of_admin, of_chain, of_write};

#[pyclass(frozen)]
pub struct RecordedErasures(stoa_erasure::RecordedErasures);

#[pymethods]
impl RecordedErasures {
    #[new]
    fn new(py: Python<'_>, connection: &Connection, files: Vec<(String, PyBackedBytes)>) -> PyResult<Self> {
        let files = files.into_iter().map(|(path, content)| (path, content.to_vec())).collect();
        let decode = stoa_erasure::decode_records(connection.client.map().cluster, files);
        connection.engine.wait(py, decode)?.map(Self).map_err(of_chain)
    }

    fn is_damaged(&self) -> bool {
        !self.0.damage.is_empty()
    }

    /// Reapplies the lost records of the lists that cover a feature group. Returns a warning if there were any.
    fn reapply(&self, py: Python<'_>, connection: &Connection, group: &str, option: &str) -> PyResult<Option<String>> {
        let (client, engine) = (&*connection.client, &connection.engine);
        let group = engine.wait(py, client.group(group))?.map_err(of_write)?.definition().clone();
        let lost = engine.wait(py, self.0.lost(client, |list| list.scope.covers(&group)))?.map_err(of_backup)?;
        engine.wait(py, lost.reapply_before_copy(client, option))?.map_err(of_backup)
    }
}

fn of_backup(error: BackupError) -> PyErr {
    match error {
        BackupError::Catalog(error) => of_admin(error),
        BackupError::Group { source, .. } => of_write(source),
        other => invalid(other),
    }
}
