//! The read endpoints of RonDB's REST API under `/0.1.0`, which Hopsworks clients use. A feature store or database maps
//! to a project, and the table `name_1` to the feature group `name@1`.
//!
//! | File | Purpose |
//! |---|---|
//! | `vectors.rs`, `layout.rs` | Feature vectors of views, and their layout |
//! | `tables.rs` | Rows of feature groups |
//! | `values.rs`, `error.rs` | Keys, values, types and errors in RonDB's formats |

mod error;
mod layout;
mod tables;
mod values;
mod vectors;

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};
use stoa_client::plan::ViewPlan;
use stoa_client::{ReadOptions, Rows, ValueStatus, ViewAnswer};
use stoa_protocol::ErrorCode;
use stoa_protocol::access::KEY_MARK;
use stoa_protocol::cost::Cost;

use super::admission::Permission::{InAnyProject, Public};
use super::admission::{ResponseWriter, Routes, Work};
use super::api::lookup::OpenView;
use super::api::read::{DEADLINE_DEFAULT, VALUES_MAX, check_size};
use super::api::read_size::Encoding;
use super::auth::{ApiCaller, retry_on_catalog_change};
use super::body::RequestBody;
use super::extract::UrlPath;
use super::problem::Problem;
use super::{ServerState, health};
use error::{Reason, RondbError};

/// The size limit of a response. A repeated key is fetched once, but its row is sent every time.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// These requests name their view or feature group in the body, or in another form than [`Routes`] knows. Their
/// handlers check the permission for it when they open it.
pub(super) fn routes(routes: Routes) -> Routes {
    let vector = async |mut incoming: RondbRequest| retry_on_catalog_change!(incoming.caller, vectors::one(&incoming));
    let vectors =
        async |mut incoming: RondbRequest| retry_on_catalog_change!(incoming.caller, vectors::many(&incoming));
    let row = async |UrlPath((database, table)): UrlPath<(String, String)>, mut incoming: RondbRequest| {
        retry_on_catalog_change!(incoming.caller, tables::one(&database, &table, &incoming))
    };
    let rows = async |mut incoming: RondbRequest| retry_on_catalog_change!(incoming.caller, tables::many(&incoming));
    routes
        .route("/0.1.0/ping", get(async || ()), Public, Cost::Free)
        .route("/0.1.0/health", get(health), Public, Cost::Free)
        .route("/0.1.0/feature_store", post(vector), InAnyProject, Cost::Rows)
        .route("/0.1.0/batch_feature_store", post(vectors), InAnyProject, Cost::Rows)
        .route("/0.1.0/{database}/{table}/pk-read", post(row), InAnyProject, Cost::Rows)
        .route("/0.1.0/batch", post(rows), InAnyProject, Cost::Rows)
}

/// Whether a path is one of these routes.
pub(super) fn serves(path: &str) -> bool {
    path.starts_with("/0.1.0/")
}

/// On these routes, moves the API key in `X-API-KEY` to `Authorization`.
pub(super) fn adopt_api_key(parts: &mut Parts) -> Result<(), Box<Response>> {
    if serves(parts.uri.path())
        && let Some(key) = parts.headers.remove("x-api-key")
    {
        let bearer = as_bearer(key.to_str().unwrap_or_default()).map_err(IntoResponse::into_response)?;
        parts.headers.insert(header::AUTHORIZATION, bearer);
    }
    Ok(())
}

/// The response to a failed authentication.
pub(super) fn unauthenticated(problem: Problem, parts: &Parts) -> Response {
    match problem.error.code {
        ErrorCode::Forbidden if !parts.headers.contains_key(header::AUTHORIZATION) => {
            RondbError::Form("missing X-API-KEY; create an API key with `stoa key create`".into()).into_response()
        }
        _ => refuse(problem),
    }
}

/// An error in the format of these routes.
pub(super) fn refuse(problem: Problem) -> Response {
    RondbError::from(problem).into_response()
}

async fn health(State(server): State<Arc<ServerState>>, body: Body) -> (StatusCode, &'static str) {
    match health::ready(&server) {
        _ if !body.is_end_stream() => (StatusCode::BAD_REQUEST, "this request takes no body"),
        Ok(_) => (StatusCode::OK, "1"),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "0"),
    }
}

/// An authenticated request and its body.
struct RondbRequest {
    caller: ApiCaller,
    payload: RequestBody,
}

impl FromRequest<Arc<ServerState>> for RondbRequest {
    type Rejection = RondbError;

    async fn from_request(request: Request, server: &Arc<ServerState>) -> Result<Self, RondbError> {
        let (mut parts, body) = request.into_parts();
        let caller = ApiCaller::from_request_parts(&mut parts, server).await?;
        Ok(Self { caller, payload: RequestBody::from_request(Request::from_parts(parts, body), server).await? })
    }
}

impl RondbRequest {
    async fn json<'a, V: Deserialize<'a>>(&'a self) -> Result<V, RondbError> {
        self.payload.json().await.map_err(|problem| match problem.error.code {
            ErrorCode::Overloaded => problem.into(),
            _ => RondbError::Form(format!("Error:Field validation: {}", problem.error.message)),
        })
    }

    async fn admit(&self, work: Work) -> Result<(), Problem> {
        self.caller.context.admit(work).await
    }

    /// Admits the encoding of answers, and returns the buffer for it.
    async fn writer(
        &self,
        answers: &[(&OpenView, &ViewAnswer)],
        encoding: Encoding,
    ) -> Result<ResponseWriter<'_>, Problem> {
        let (context, mut bytes, mut cpu_ns) = (&self.caller.context, 0, 0);
        context.allow_late_response();
        for (open, answer) in answers {
            let (size, work) = open.size.response(context, answer, encoding).await?;
            (bytes, cpu_ns) = ((bytes + size.bytes).min(ANSWER_BYTES_MAX), cpu_ns + work.cpu_ns);
        }
        self.admit(Work { memory: bytes, cpu_ns }).await?;
        Ok(ResponseWriter::new(context, bytes, ANSWER_BYTES_MAX))
    }

    /// Admits the reads of these rows, which run concurrently.
    async fn admit_reads(&self, reads: &[(&OpenView, &Rows)]) -> Result<(), Problem> {
        let mut sum = Work::default();
        for (open, rows) in reads {
            let work = open.size.fetch(open.view.plan(), rows);
            sum = Work { memory: sum.memory + work.memory, cpu_ns: sum.cpu_ns + work.cpu_ns };
        }
        self.caller.context.admit_ahead(sum).await
    }

    /// Fails unless the read is complete and current. These clients would mistake the nulls of an unavailable partition
    /// for missing rows, and have no status for stale values.
    async fn read(&self, open: &OpenView, rows: &Rows) -> Result<ViewAnswer, RondbError> {
        let options =
            ReadOptions { deadline: self.caller.context.time_left(DEADLINE_DEFAULT)?, ..ReadOptions::default() };
        let answer = self.caller.get(open, rows, &options).await?;
        match answer.failure() {
            _ if answer.is_stale() => {
                Err(Reason::Read.of(format!("no replica with current rows of {} is reachable", open.view.plan().name)))
            }
            _ if answer.is_complete() => Ok(answer),
            Some(error) => Err(Problem::from(error.clone()).into()),
            None => Err(Reason::Read.of(format!("timed out reading some rows of {}", open.view.plan().name))),
        }
    }
}

fn as_bearer(key: &str) -> Result<HeaderValue, RondbError> {
    let native = || (key.starts_with(KEY_MARK) && !key.contains('.')).then(|| key.to_owned());
    match crate::api_key::of_hopsworks(key).or_else(native) {
        Some(key) => Ok(format!("Bearer {key}").try_into().expect("it came in a header")),
        None => Err(RondbError::Form(
            "X-API-KEY is not a valid API key; use one from `stoa key create` or `stoa key adopt`".into(),
        )),
    }
}

fn no_rows(plan: &ViewPlan) -> Rows {
    Rows::new(&plan.keys.iter().map(|key| key.name.as_str()).collect::<Vec<_>>())
}

/// Rejects a set of reads, each given with its row count, if their combined response is too large.
fn check_values<'a>(reads: impl IntoIterator<Item = (&'a OpenView, usize)>) -> Result<(), Problem> {
    check_size("values", reads.into_iter().map(|(open, rows)| rows * open.size.values).sum(), VALUES_MAX)
}

/// An expired row counts as found if its feature group still serves the last values.
fn is_found(answer: &ViewAnswer, row: usize, group: usize) -> bool {
    match answer.status(row, group) {
        ValueStatus::Present => true,
        ValueStatus::NotFound => false,
        _ => answer.columns().any(|column| column.group() == group && column.value(row).is_some()),
    }
}

fn respond(writer: ResponseWriter<'_>, status: StatusCode, body: &impl Serialize) -> Result<Response, RondbError> {
    Ok((status, writer.json(body)?.map_err(|error| Reason::Complex.of(error))?).into_response())
}
