//! Offline-only and unfilled feature groups.

use pyo3::prelude::*;
use stoa_protocol::about::Subject;

use crate::connection::Connection;
use crate::error::{invalid, of_admin, of_scan};
use crate::group::Group;
use crate::keys::Keys;
use crate::records::view_name;

/// The state of a feature group that serves no reads, and the error message of a read.
#[pyfunction]
pub fn unserved(py: Python<'_>, group: &Group) -> PyResult<Option<(&'static str, String)>> {
    let name = group.group.definition().full_name();
    let found = group.engine.wait(py, group.group.client().unserved(&name))?.map_err(of_admin)?;
    Ok(found.map(|why| (why.name(), why.explain(&name))))
}

/// The names of a view's feature groups that serve no reads. If there are any, the caller may read the whole view.
#[pyfunction]
pub fn unserved_in_view(py: Python<'_>, connection: &Connection, view: &str) -> PyResult<Vec<String>> {
    let call = connection.client.unserved_groups(Some(Subject::View(view_name(view)?)));
    Ok(connection.engine.wait(py, call)?.map_err(of_admin)?.iter().map(|(name, _)| name.to_string()).collect())
}

#[pyfunction]
pub fn finish_refill(py: Python<'_>, group: &Group) -> PyResult<()> {
    let Group { group, engine, .. } = group;
    let end = engine.wait(py, group.client().committed_position(group.definition()))?.map_err(of_scan)?;
    engine.wait(py, group.client().finish_refill(&end))?.map_err(of_admin)?;
    // A node that has not confirmed only refuses reads for longer.
    engine.wait(py, stoa_definitions::confirm_nodes(group.client())).map(drop)
}

#[pyfunction]
pub fn delete_batches(group: &Group, keys: Keys<'_>, event_time: i64) -> PyResult<Vec<Vec<u8>>> {
    let batches = group.group.delete_batches(&group.key_values(&keys)?, event_time).map_err(invalid)?;
    Ok(batches.iter().map(|batch| batch.bytes().to_vec()).collect())
}
