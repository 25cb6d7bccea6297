//! Errors with the codes, reasons and statuses of RonDB. The messages are Stoa's.

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use stoa_protocol::ErrorCode;

use crate::http::api::lookup::NamePath;
use crate::http::auth::ApiCaller;
use crate::http::problem::Problem;

pub(super) enum RondbError {
    /// A malformed request, reported as plain text.
    Form(String),
    Coded(Reason, String),
    /// An error of the HTTP server or the cluster.
    Problem(Problem),
}

#[derive(Clone, Copy)]
pub(super) enum Reason {
    NoView,
    NoStore,
    NoGroup,
    Layout,
    KeyType,
    PassedType,
    NoFeature,
    Key,
    Passed,
    Read,
    NoKey,
    NotShared,
    Input,
    Complex,
    Rate,
}

impl Reason {
    pub fn of(self, message: impl ToString) -> RondbError {
        RondbError::Coded(self, message.to_string())
    }

    /// Converts the error from opening a view or feature group. `self` is the reason if the project exists but the
    /// object does not.
    pub fn open_error(self, caller: &ApiCaller, path: &NamePath, mut problem: Problem) -> RondbError {
        let (NamePath { project, name }, message) = (path, &mut problem.error.message);
        match problem.error.code {
            ErrorCode::NotFound | ErrorCode::BadRequest => {
                return caller.node().state().catalog.project(project).map_or(Self::NoStore, |_| self).of(message);
            }
            ErrorCode::Forbidden => {
                *message = format!("not authorized to access {project}/{}: {message}", name.replace('@', "_"))
            }
            _ => {}
        }
        problem.into()
    }

    fn to_response(self, message: &str) -> Response {
        let (status, code, reason) = match self {
            Self::NoView => (400, 1, "Feature view does not exist."),
            Self::NoStore => (400, 2, "Feature store does not exist."),
            Self::NoGroup => (400, 3, "Feature group does not exist."),
            Self::Layout => (400, 6, "Reading feature view failed."),
            Self::KeyType => (415, 10, "Wrong data type."),
            Self::PassedType => (400, 10, "Wrong data type."),
            Self::NoFeature => (400, 11, "Feature does not exist."),
            Self::Key => (400, 12, "Incorrect primary key."),
            Self::Passed => (400, 13, "Incorrect passed feature."),
            Self::Read => (500, 14, "Reading from db failed."),
            Self::NoKey => (400, 15, "No primary key is given."),
            Self::NotShared => (401, 17, "Accessing unshared feature store failed"),
            Self::Input => (400, 18, "Reading from db failed."),
            Self::Complex => (500, 19, "Deserialising complex feature failed."),
            Self::Rate => (429, 20, "Rate limit exceeded."),
        };
        let body = serde_json::json!({"code": code, "reason": reason, "message": message});
        (StatusCode::from_u16(status).expect("it has three digits"), Json(body)).into_response()
    }
}

impl From<Problem> for RondbError {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl IntoResponse for RondbError {
    fn into_response(self) -> Response {
        let (message, own) = match self {
            Self::Form(message) => return (StatusCode::BAD_REQUEST, message).into_response(),
            Self::Coded(reason, message) => return reason.to_response(&message),
            Self::Problem(problem) => (problem.error.message.clone(), problem.into_response()),
        };
        let reason = match own.status().as_u16() {
            401 | 403 => Reason::NotShared,
            404 => Reason::NoGroup,
            429 => Reason::Rate,
            500.. => Reason::Read,
            _ => Reason::Input,
        };
        let mut response = reason.to_response(&message);
        for name in [header::RETRY_AFTER, header::CONNECTION] {
            response.headers_mut().extend(own.headers().get(&name).map(|value| (name, value.clone())));
        }
        response
    }
}
