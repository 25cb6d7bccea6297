//! What a training set's profile needs from the cluster and its protocol.

use pyo3::prelude::*;
use stoa_protocol::sample::{SAMPLE_ROWS_MAX, category_hash};

use crate::error::of_admin;
use crate::group::Group;

#[pyfunction]
pub fn category_hashes(texts: Vec<String>) -> Vec<u32> {
    texts.iter().map(|text| category_hash(text)).collect()
}

/// The stored rows, and the served and expired rows of a sample. `None` if a partition is unavailable.
#[pyfunction]
pub fn online_rows(py: Python<'_>, group: &Group, feature: u16) -> PyResult<Option<(u64, u32, u32)>> {
    let (Group { group, engine, .. }, features) = (group, [feature]);
    let rows = if group.definition().ttl.is_some() { SAMPLE_ROWS_MAX } else { 0 };
    let sample = engine.wait(py, group.client().sample(group.definition(), &features, rows))?.map_err(of_admin)?;
    let sums =
        sample.parts.iter().fold((0, 0, 0), |sum, of| (sum.0 + of.stored, sum.1 + of.sampled, sum.2 + of.expired));
    Ok(sample.partitions_missing.is_empty().then_some(sums))
}
