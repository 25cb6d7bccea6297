//! Imports a pyarrow record batch without copying it.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::ffi::{FFI_ArrowArray, FFI_ArrowSchema, from_ffi};
use arrow_array::{RecordBatch, RecordBatchOptions, StructArray};
use arrow_data::ArrayData;
use arrow_schema::{ArrowError, Schema};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyCapsule, PyFloat, PyInt, PyList};
use stoa_load::Frame;

use crate::error::invalid;

/// Calls `work` with the rows of `batch`, and returns once no other thread uses them.
///
/// Freeing memory that numpy owns takes the GIL, which the loader's threads must never do: it aborts a process whose
/// interpreter is shutting down. So this thread keeps the last reference.
pub fn with_frame<R>(batch: &Bound<'_, PyAny>, work: impl FnOnce(Frame) -> PyResult<R>) -> PyResult<R> {
    let py = batch.py();
    let data = import(batch)?;
    // Getting the GIL back can take much longer than validating a small frame.
    let frame =
        if data.len() <= stoa_load::FRAME_ROWS_DIRECT_MAX { frame_of(&data) } else { py.detach(|| frame_of(&data)) };
    let result = work(frame.map_err(unusable)?);
    while is_shared(&data) {
        py.detach(|| std::thread::sleep(Duration::from_micros(200)));
    }
    result
}

/// The values as an Arrow buffer, if all are floats or all are 64-bit integers. pyarrow takes several times as long.
#[pyfunction]
pub fn pack_numbers<'py>(values: &Bound<'py, PyList>) -> Option<Bound<'py, PyBytes>> {
    let are_floats = values.iter().next()?.is_exact_instance_of::<PyFloat>();
    let mut bytes = Vec::with_capacity(values.len() * 8);
    for value in values {
        bytes.extend(match are_floats {
            true => value.cast_exact::<PyFloat>().ok()?.value().to_ne_bytes(),
            false => value.cast_exact::<PyInt>().ok()?.extract::<i64>().ok()?.to_ne_bytes(),
        });
    }
    Some(PyBytes::new(values.py(), &bytes))
}

/// The form in which the loader compares column names.
#[pyfunction]
pub fn normalized_name(name: &Bound<'_, PyAny>) -> PyResult<String> {
    Ok(stoa_files::normalized_name(&name.str()?.to_string_lossy()))
}

#[allow(unsafe_code)] // the Arrow C data interface consists of raw pointers
fn import(batch: &Bound<'_, PyAny>) -> PyResult<ArrayData> {
    let capsules = batch.call_method0("__arrow_c_array__")?;
    let (schema, array): (Bound<'_, PyCapsule>, Bound<'_, PyCapsule>) = capsules.extract()?;
    let schema = schema.pointer_checked(Some(c"arrow_schema"))?.cast::<FFI_ArrowSchema>();
    let array = array.pointer_checked(Some(c"arrow_array"))?.cast::<FFI_ArrowArray>();
    // SAFETY: by the Arrow PyCapsule interface, capsules with these names point to these structures, and `capsules` keeps
    // both alive. `from_raw` moves the array out and marks the original as released.
    unsafe { from_ffi(FFI_ArrowArray::from_raw(array.as_ptr()), schema.as_ref()) }.map_err(unusable)
}

fn frame_of(data: &ArrayData) -> Result<Frame, ArrowError> {
    data.validate_full()?;
    let (fields, columns, _) = StructArray::from(data.clone()).into_parts();
    let rows = RecordBatchOptions::new().with_row_count(Some(data.len()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &rows).map(Frame::new)
}

fn is_shared(data: &ArrayData) -> bool {
    let mut buffers = data.buffers().iter().chain(data.nulls().map(|nulls| nulls.buffer()));
    buffers.any(|buffer| !buffer.is_empty() && buffer.strong_count() > 1) || data.child_data().iter().any(is_shared)
}

fn unusable(error: ArrowError) -> PyErr {
    invalid(format!("the frame is not valid Arrow data: {error}"))
}
