//! Error responses in the format of RFC 9457, with the protocol's error codes.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use stoa_client::{AdminError, ReadError, RowsError, WriteError};
use stoa_definitions::ConsequenceJson;
use stoa_protocol::{DecodeError, ErrorBody, ErrorClass, ErrorCode};
use utoipa::ToSchema;

pub(super) const PROBLEM_JSON: &str = "application/problem+json";

#[derive(Debug, Clone)]
pub(super) struct Problem {
    pub status: StatusCode,
    pub error: ErrorBody,
    pub may_have_written: Option<bool>,
    pub consequences: Option<Box<[ConsequenceJson]>>,
}

/// Problem details (RFC 9457).
#[derive(Serialize, ToSchema)]
#[schema(as = Problem)]
pub(super) struct ProblemDetails {
    /// `urn:stoa:error:` followed by the error code.
    r#type: String,
    title: &'static str,
    status: u16,
    /// A description of the error and how to fix it.
    detail: String,
    /// The name of Stoa's error code, such as `NotFound`.
    code: String,
    /// The numeric error code. Codes 3000 to 3999 are permanent; for all others, a retry later or on another node may
    /// succeed. Check `may_have_written` before you repeat a write.
    number: u16,
    /// How long to wait before retrying, or 0 if unknown.
    retry_after_ms: u32,
    /// For a write, delete or log request: whether any of its rows were, or may still be, applied. Unknown if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    may_have_written: Option<bool>,
    /// With the code `Unaccepted`: the consequences whose kinds are missing from `accept`.
    #[serde(skip_serializing_if = "Option::is_none")]
    consequences: Option<Vec<ConsequenceJson>>,
}

impl Problem {
    pub fn new(code: ErrorCode, message: impl ToString) -> Self {
        ErrorBody::new(code, message.to_string()).into()
    }

    /// Status 400, for a request that violates the OpenAPI schema. A well-formed request that does not match the
    /// catalog gets 422.
    pub fn malformed(message: impl ToString) -> Self {
        Self::invalid(message).with_status(StatusCode::BAD_REQUEST)
    }

    pub fn invalid(message: impl ToString) -> Self {
        Self::new(ErrorCode::BadRequest, message)
    }

    pub fn unauthenticated(message: impl ToString) -> Self {
        Self::new(ErrorCode::Forbidden, message).with_status(StatusCode::UNAUTHORIZED)
    }

    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Self { status, error: ErrorBody { code, message, retry_after_ms, .. }, may_have_written, consequences } =
            self;
        let details = ProblemDetails {
            r#type: format!("urn:stoa:error:{code:?}"),
            title: status.canonical_reason().unwrap_or_default(),
            status: status.as_u16(),
            detail: message,
            code: format!("{code:?}"),
            number: code.number(),
            retry_after_ms,
            may_have_written,
            consequences: consequences.map(Vec::from),
        };
        let mut response = (status, [(header::CONTENT_TYPE, PROBLEM_JSON)], axum::Json(details)).into_response();
        response.headers_mut().extend(match status.as_u16() {
            401 => Some((header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
            408 | 413 => Some((header::CONNECTION, HeaderValue::from_static("close"))),
            // HTTP libraries and proxies repeat a request that has this header, which could count an event twice.
            429 | 503 if may_have_written == Some(true) => None,
            429 | 503 => Some((header::RETRY_AFTER, retry_after_ms.div_ceil(1_000).max(1).into())),
            _ => None,
        });
        response
    }
}

impl From<ErrorBody> for Problem {
    fn from(error: ErrorBody) -> Self {
        let status = match error.code {
            ErrorCode::Forbidden => StatusCode::FORBIDDEN,
            ErrorCode::NotFound => StatusCode::NOT_FOUND,
            ErrorCode::Conflict | ErrorCode::SchemaMismatch | ErrorCode::Unaccepted => StatusCode::CONFLICT,
            ErrorCode::WrongCluster => StatusCode::MISDIRECTED_REQUEST,
            ErrorCode::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::QuotaExceeded => StatusCode::TOO_MANY_REQUESTS,
            _ if stoa_protocol::memory_quota::is_refusal(&error) => StatusCode::TOO_MANY_REQUESTS,
            ErrorCode::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            code if code.class() == ErrorClass::Reject => StatusCode::UNPROCESSABLE_ENTITY,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self { status, error, may_have_written: None, consequences: None }
    }
}

impl From<DecodeError> for Problem {
    fn from(error: DecodeError) -> Self {
        Self::invalid(error)
    }
}

impl From<RowsError> for Problem {
    fn from(error: RowsError) -> Self {
        let code = match error {
            RowsError::TooMany { .. } => ErrorCode::TooLarge,
            RowsError::Key { .. } | RowsError::KeyTooLong { .. } => ErrorCode::BadKey,
            RowsError::Value { .. } | RowsError::Storage { .. } => ErrorCode::BadValue,
            _ => ErrorCode::BadRequest,
        };
        Self::new(code, error)
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Rows(error) => error.into(),
            ReadError::Rejected { error, .. } => error.into(),
            ReadError::Unreachable { last, .. } => last.to_body().into(),
            ReadError::Overloaded { .. } => Self::new(ErrorCode::Overloaded, error),
            _ => Self::invalid(error),
        }
    }
}

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Rows(error) => error.into(),
            WriteError::Group { error, .. } => error.into(),
            WriteError::Rejected(last) | WriteError::NotTaken { last, .. } => last.to_body().into(),
            WriteError::OutcomeUnknown { .. } => Self::new(ErrorCode::OutcomeUnknown, error),
            WriteError::Overloaded { .. } => Self::new(ErrorCode::Overloaded, error),
            _ if error.class() == ErrorClass::Reject => Self::invalid(error),
            _ => Self::new(ErrorCode::NotReady, error),
        }
    }
}

impl From<AdminError> for Problem {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Rejected { error: last, .. } | AdminError::NotDone { last, .. } => last.to_body().into(),
            AdminError::Unaccepted(refusal) => {
                let message = format!("{}. If that is intended, pass accept={}", refusal.summary(), refusal.accept);
                let consequences = Some(ConsequenceJson::all(&refusal.consequences).into());
                Self { consequences, ..Self::new(ErrorCode::Unaccepted, message) }
            }
            AdminError::NoNode { .. } => Self::new(ErrorCode::NotFound, error),
            _ => Self::invalid(error),
        }
    }
}
