//! Infers a feature group from a frame.

use pyo3::prelude::*;
use stoa_files::{InferInput, InferOptions};
use stoa_protocol::FeatureType;

use crate::error::invalid;
use crate::frame::with_frame;
use crate::load::Options;

/// The options of `stoa infer`.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive", from_item_all)]
pub struct Given {
    name: Option<String>,
    project: Option<String>,
    entity: Option<String>,
    key: Vec<String>,
    event_time: Option<String>,
}

/// Returns what `stoa infer --json` would print.
#[pyfunction]
pub fn infer_frame(
    batch: &Bound<'_, PyAny>,
    given: Given,
    types: Vec<[String; 2]>,
    options: &Bound<'_, PyAny>,
) -> PyResult<String> {
    let (mut known, load) = (InferOptions::default(), Options::reading(options)?);
    (known.name, known.project, known.entity) = (given.name, given.project, given.entity);
    (known.keys, known.event_time) = (given.key, given.event_time);
    for [name, ty] in types {
        known.types.push((name, FeatureType::parse(&ty).map_err(invalid)?));
    }
    with_frame(batch, |frame| {
        let infer = || stoa_files::infer(InferInput::Frame(&frame), "the frame".as_ref(), &known, &load);
        Ok(batch.py().detach(infer).map_err(invalid)?.to_json().to_string())
    })
}
