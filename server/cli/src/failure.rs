//! Tells a calling program what kind of error ended a command, so that it need not parse the message.

use serde_json::json;
use stoa_client::{AdminError, CallError, ConnectError, ReadError, ScanError, WriteError};
use stoa_definitions::ConsequenceJson;
use stoa_erasure::ErasureError;
use stoa_load::LoadFailure;
use stoa_protocol::{ErrorClass, ErrorCode};
use stoa_runtime::statistics::StatisticsError;

use crate::common::accept::refusal_in;
use crate::common::load_error::FailedLoad;

/// Writes the message and its classification as JSON to the file that `STOA_ERROR_FILE` names, if any.
pub(crate) fn report(error: &anyhow::Error) {
    let Some(path) = std::env::var_os("STOA_ERROR_FILE") else { return };
    let (class, code) = error.chain().find_map(classify).unwrap_or((ErrorClass::Reject, None));
    let code = code.map(|code| format!("{code:?}"));
    let refusal = refusal_in(error).map(ConsequenceJson::of_refusal);
    let report = json!({
        "unavailable": class != ErrorClass::Reject, "code": code, "message": format!("{error:#}"), "refusal": refusal,
    });
    if let Err(error) = std::fs::write(path, report.to_string()) {
        tracing::warn!(%error, "cannot write STOA_ERROR_FILE");
    }
}

fn classify(error: &(dyn std::error::Error + 'static)) -> Option<(ErrorClass, Option<ErrorCode>)> {
    let of_call = |call: &CallError| call.refusal().map(|body| body.code);
    let (class, code) = if let Some(load) = error.downcast_ref::<FailedLoad>() {
        classify(&load.failure).map(|(class, code)| (class, code.or(load.code)))?
    } else if error.is::<crate::rows::load::table::TableUnavailable>() {
        (ErrorClass::Retry, None)
    } else if let Some(ErasureError::Cluster(error)) = error.downcast_ref() {
        classify(error)?
    } else if let Some(ErasureError::Group(error)) = error.downcast_ref() {
        classify(error)?
    } else if let Some(StatisticsError::Request(error)) = error.downcast_ref() {
        classify(error)?
    } else if let Some(error) = error.downcast_ref::<LoadFailure>() {
        match error {
            LoadFailure::Group(error) | LoadFailure::Session(error) => return classify(error),
            LoadFailure::Write { .. } => (ErrorClass::Retry, None),
            LoadFailure::File(_)
            | LoadFailure::BadRows(_)
            | LoadFailure::Unaccepted(_)
            | LoadFailure::Interrupted { .. } => (ErrorClass::Reject, None),
        }
    } else if let Some(error) = error.downcast_ref::<ConnectError>() {
        match error {
            ConnectError::NotReached { last, .. } | ConnectError::Refused(last) => (ErrorClass::Retry, of_call(last)),
            _ => (ErrorClass::Retry, None),
        }
    } else if let Some(error) = error.downcast_ref::<AdminError>() {
        match error {
            AdminError::Rejected { error: last, .. } | AdminError::NotDone { last, .. } => {
                (error.class(), of_call(last))
            }
            _ => (error.class(), None),
        }
    } else if let Some(error) = error.downcast_ref::<ScanError>() {
        (error.class(), error.code())
    } else if let Some(error) = error.downcast_ref::<ReadError>() {
        match error {
            ReadError::Rejected { error: body, .. } => (error.class(), Some(body.code)),
            ReadError::Unreachable { last, .. } => (error.class(), of_call(last)),
            _ => (error.class(), None),
        }
    } else {
        match error.downcast_ref::<WriteError>()? {
            WriteError::Group { error: body, .. } => (body.code.class(), Some(body.code)),
            error => (error.class(), error.code()),
        }
    };
    Some((code.map_or(class, ErrorCode::class), code))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::ErrorBody;

    use super::*;

    #[test]
    fn errors_are_classified_by_type_and_not_by_text() {
        let of = |error: anyhow::Error| error.context("context").chain().find_map(classify);
        let error = ErrorBody::new(ErrorCode::NotFound, "(Overloaded 1001)");
        let missing = LoadFailure::Group(WriteError::Group { group: "g".into(), error });
        assert_eq!(of(missing.into()), Some((ErrorClass::Reject, Some(ErrorCode::NotFound))));
        assert_eq!(of(ConnectError::NoSeeds.into()), Some((ErrorClass::Retry, None)));
        assert_eq!(of(anyhow::anyhow!("connecting to (Forbidden 3010)")), None);
    }
}
