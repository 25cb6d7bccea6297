//! Errors of the client as the exceptions of `stoa.errors`.

use pyo3::prelude::*;
use stoa_client::{ReadError, WriteError};
use stoa_protocol::ErrorClass;

pub fn invalid(message: impl ToString) -> PyErr {
    exception("InvalidInput", message)
}

pub fn of_read(error: ReadError) -> PyErr {
    match error {
        ReadError::Overloaded { .. } => exception("Overloaded", error),
        _ => of_class(error.class(), error),
    }
}

pub fn of_write(error: WriteError) -> PyErr {
    match error {
        WriteError::Overloaded { .. } => exception("Overloaded", error),
        _ => of_class(error.class(), error),
    }
}

pub fn of_class(class: ErrorClass, message: impl ToString) -> PyErr {
    if class == ErrorClass::Reject { invalid(message) } else { exception("Unavailable", message) }
}

/// Of this class, unless the message has the code of a node, which says more.
fn exception(class: &str, message: impl ToString) -> PyErr {
    Python::attach(|py| {
        let errors = py.import("stoa.errors")?;
        errors.call_method1("_from_message", (message.to_string(), errors.getattr(class)?)).map(PyErr::from_value)
    })
    .unwrap_or_else(|error| error)
}
