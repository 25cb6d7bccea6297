//! The S3 settings for history tables.

use std::collections::BTreeMap;
use std::ffi::OsString;

use pyo3::prelude::*;

use crate::error::invalid;

/// The `storage_options` for deltalake, from these environment variables.
#[pyfunction]
pub fn s3_options(variables: Vec<(OsString, OsString)>) -> PyResult<BTreeMap<&'static str, String>> {
    let variables =
        variables.into_iter().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    stoa_storage::s3_options(variables).map_err(invalid)
}
