//! Maps client errors to the exceptions in `stoa.errors`.

use pyo3::prelude::*;
use stoa_client::{AdminError, CallError, ChangesError, ConnectError, HistoryError, ReadError, ScanError, WriteError};
use stoa_definitions::ConsequenceJson;
use stoa_erasure::ErasureError;
use stoa_load::LoadFailure;
use stoa_protocol::consequence::{Accepted, ConsequenceKind, Unaccepted};
use stoa_protocol::{ErrorClass, ErrorCode};

pub fn invalid(message: impl ToString) -> PyErr {
    exception("InvalidInput", None, message)
}

pub fn of_connect(error: ConnectError) -> PyErr {
    let code = match &error {
        ConnectError::NotReached { last, .. } | ConnectError::Refused(last) => code_of(last),
        _ => None,
    };
    of_class(error.class(), code, error)
}

pub fn of_read(error: ReadError) -> PyErr {
    let code = match &error {
        ReadError::Overloaded { .. } => return exception("Overloaded", None, error),
        _ => error.code(),
    };
    of_class(error.class(), code, error)
}

pub fn of_write(error: WriteError) -> PyErr {
    let code = match &error {
        WriteError::Overloaded { .. } => return exception("Overloaded", None, error),
        WriteError::Group { error, .. } => Some(error.code),
        _ => error.code(),
    };
    of_class(error.class(), code, error)
}

pub fn of_load(failure: LoadFailure) -> PyErr {
    if let LoadFailure::Unaccepted(refusal) = &failure {
        return of_refusal(refusal);
    }
    let arguments = (failure.to_string(), matches!(failure, LoadFailure::File(_) | LoadFailure::BadRows(_)));
    Python::attach(|py| py.import("stoa.errors")?.call_method1("_from_load", arguments).map(PyErr::from_value))
        .unwrap_or_else(|error| error)
}

pub fn of_scan(error: ScanError) -> PyErr {
    of_class(error.class(), error.code(), error)
}

pub fn of_admin(error: AdminError) -> PyErr {
    match error {
        AdminError::Unaccepted(refusal) => of_refusal(&refusal),
        other => of_scan(other.into()),
    }
}

fn of_refusal(refusal: &Unaccepted) -> PyErr {
    let arguments = (ConsequenceJson::of_refusal(refusal).to_string(),);
    Python::attach(|py| {
        let fields = py.import("json")?.call_method1("loads", arguments)?;
        py.import("stoa.errors")?.call_method1("_from_refusal", (fields,)).map(PyErr::from_value)
    })
    .unwrap_or_else(|error| error)
}

/// The kinds in an `accept=` argument.
pub fn accepted(names: &[String]) -> PyResult<Accepted> {
    names.iter().map(|name| name.parse::<ConsequenceKind>().map_err(invalid)).collect()
}

pub fn of_changes(error: ChangesError) -> PyErr {
    match error {
        ChangesError::Group(error) => of_admin(error),
        ChangesError::Position(_) => invalid(error),
        ChangesError::Rejected(ref call) => of_class(ErrorClass::Reject, code_of(call), &error),
        ChangesError::Unavailable(_) => exception("Unavailable", None, error),
        ChangesError::Unserved(message) => of_scan(ScanError::Unserved(message)),
    }
}

pub fn of_history(error: HistoryError) -> PyErr {
    match error {
        HistoryError::Changes(error) => of_changes(error),
        HistoryError::Scan(error) => of_scan(error),
        HistoryError::NoBarrier => exception("Unavailable", None, error),
        HistoryError::Recreated(error) => of_class(ErrorClass::Reject, Some(error.code), error.message),
        _ => invalid(error),
    }
}

pub fn of_erasure(error: ErasureError) -> PyErr {
    match error {
        ErasureError::Cluster(error) => of_admin(error),
        ErasureError::Group(error) => of_write(error),
        ErasureError::Unknown(_) => of_class(ErrorClass::Reject, Some(ErrorCode::NotFound), error.to_string()),
        other => of_chain(other.into()),
    }
}

/// Maps an error chain to an input error, unless one of its causes is a failed request.
pub fn of_chain(error: anyhow::Error) -> PyErr {
    let message = format!("{error:#}");
    match error.chain().find_map(|cause| cause.downcast_ref::<AdminError>()).cloned() {
        Some(AdminError::Unaccepted(refusal)) => of_refusal(&refusal),
        Some(cause) => {
            let cause = ScanError::from(cause);
            of_class(cause.class(), cause.code(), message)
        }
        None => invalid(message),
    }
}

fn code_of(call: &CallError) -> Option<ErrorCode> {
    call.refusal().map(|body| body.code)
}

fn of_class(class: ErrorClass, code: Option<ErrorCode>, message: impl ToString) -> PyErr {
    let is_invalid = code.map_or(class, ErrorCode::class) == ErrorClass::Reject;
    exception(if is_invalid { "InvalidInput" } else { "Unavailable" }, code, message)
}

/// An exception of this class, unless the code has a more specific one.
pub fn exception(class: &str, code: Option<ErrorCode>, message: impl ToString) -> PyErr {
    Python::attach(|py| {
        let errors = py.import("stoa.errors")?;
        let arguments = (message.to_string(), code.map(|code| format!("{code:?}")), errors.getattr(class)?);
        errors.call_method1("_from_code", arguments).map(PyErr::from_value)
    })
    .unwrap_or_else(|error| error)
}
