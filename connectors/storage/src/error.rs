//! Storage errors, and the classification of S3 failures.

use std::error::Error;
use std::io::{self, ErrorKind};

use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};

/// A failed operation. The message names the object and the cause, and never contains a credential.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {object}: {cause}")]
pub struct StorageError {
    action: &'static str,
    object: String,
    cause: io::Error,
}

impl StorageError {
    /// The cause alone, for callers that name the object themselves.
    pub fn into_cause(self) -> io::Error {
        self.cause
    }

    pub(crate) fn new(action: &'static str, object: String, cause: io::Error) -> Self {
        let cause = match cause.kind() {
            kind @ ErrorKind::StorageFull => io::Error::new(kind, "the disk is full"),
            _ => cause,
        };
        Self { action, object, cause }
    }

    pub(crate) fn invalid(object: &str, cause: &str) -> Self {
        Self::new("open", object.to_owned(), io::Error::new(ErrorKind::InvalidInput, cause))
    }
}

/// Whether the same request may succeed later.
pub(crate) fn is_transient(error: &object_store::Error) -> bool {
    match (status(error), find::<HttpError>(error)) {
        (Some(400), _) => field(error, "Code") == Some("RequestTimeout"),
        (Some(status), _) => matches!(status, 408 | 409 | 429 | 500 | 502..=504),
        (None, Some(http)) => http.kind() != HttpErrorKind::InvalidRequest && find::<rustls::Error>(error).is_none(),
        (None, None) => false,
    }
}

/// Whether the object is missing, as opposed to its bucket.
pub(crate) fn is_missing(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. }) && field(error, "Code") != Some("NoSuchBucket")
}

/// The HTTP status of the response, if there was one.
pub(crate) fn status(error: &object_store::Error) -> Option<u16> {
    Some(find::<RetryError>(error)?.status()?.as_u16())
}

/// The cause in plain words. Response bodies can echo session tokens, so only their error code is shown.
pub(crate) fn explain(error: &object_store::Error, endpoint: &str) -> io::Error {
    const WRONG_REGION: &str = "the bucket is in another region; set AWS_REGION";
    let Some(status) = status(error) else {
        let cause = root_cause(error);
        return io::Error::other(if find::<rustls::Error>(error).is_some() {
            format!("TLS with {endpoint} failed: {cause}; check the URL, or set AWS_CA_BUNDLE for a private CA")
        } else if find::<HttpError>(error).is_some() {
            format!("{endpoint} is unreachable: {cause}")
        } else if find::<RetryError>(error).is_some() {
            // The only other failure without a status is a redirect without a target.
            WRONG_REGION.to_owned()
        } else {
            cause
        });
    };
    let code = field(error, "Code").unwrap_or_default();
    let cause = match (status, code) {
        (_, "NoSuchBucket") => "the bucket does not exist",
        (_, "InvalidAccessKeyId") => "wrong credentials; check AWS_ACCESS_KEY_ID",
        (_, "SignatureDoesNotMatch") => "wrong credentials; check AWS_SECRET_ACCESS_KEY",
        (_, "ExpiredToken" | "InvalidToken") => "the session token is invalid or has expired",
        (_, "RequestTimeTooSkewed") => "the clock of this machine differs too much from the server's",
        (_, "InvalidObjectState") => "the object is archived; restore it in the bucket first",
        (400, _)
            if code == "MissingContentMD5"
                || field(error, "Message").is_some_and(|text| text.contains("Object Lock")) =>
        {
            "the bucket requires a checksum for Object Lock; set AWS_CHECKSUM_ALGORITHM=sha256"
        }
        (301, _) | (_, "AuthorizationHeaderMalformed") => WRONG_REGION,
        (507, _) | (_, "QuotaExceeded") => "the storage is full",
        (401 | 403, _) => "access denied; check the credentials and their permissions",
        (501, _) => "the server does not support this request",
        (500.., _) => "the server failed",
        _ => "the request was rejected",
    };
    let kind = if matches!(status, 401 | 403) { ErrorKind::PermissionDenied } else { ErrorKind::Other };
    let response = format!("HTTP {status} {code}");
    io::Error::new(kind, format!("{cause} ({} from {endpoint})", response.trim_end()))
}

/// The message of the innermost error.
pub(crate) fn root_cause(error: &object_store::Error) -> String {
    chain(error).last().map(ToString::to_string).unwrap_or_default()
}

/// An element of the XML error response.
fn field<'a>(error: &'a object_store::Error, name: &str) -> Option<&'a str> {
    let (_, rest) = find::<RetryError>(error)?.body()?.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}

fn find<T: Error + 'static>(error: &object_store::Error) -> Option<&T> {
    chain(error).find_map(|error| error.downcast_ref())
}

fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        // `source` of an I/O error skips the error that it wraps.
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    })
}
