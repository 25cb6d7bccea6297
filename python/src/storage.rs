//! The parts of S3 access that deltalake lacks.

use std::collections::BTreeMap;
use std::ffi::OsString;

use pyo3::prelude::*;
use stoa_storage::Bucket;

use crate::engine::Engine;
use crate::error::{exception, invalid};

/// The `storage_options` for deltalake, from these environment variables.
#[pyfunction]
pub fn s3_options(variables: Vec<(OsString, OsString)>) -> PyResult<BTreeMap<&'static str, String>> {
    let variables =
        variables.into_iter().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    stoa_storage::s3_options(variables).map_err(invalid)
}

/// The names and sizes of the objects under an S3 URL that sort after `name`. Unusable settings are invalid input.
#[pyfunction]
pub fn list_after(py: Python<'_>, url: &str, name: &str) -> PyResult<Vec<(String, u64)>> {
    let (bucket, prefix) = Bucket::parse_url(url).map_err(invalid)?;
    let bucket = Bucket::open(bucket).map_err(invalid)?;
    let listed = Engine::start()?.wait(py, bucket.list_after(prefix, name))?;
    let objects = listed.map_err(|error| exception("Unavailable", None, error))?;
    Ok(objects.into_iter().map(|object| (object.name, object.bytes)).collect())
}
