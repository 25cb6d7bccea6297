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

use std::io::Write;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};
use stoa_client::plan::ViewPlan;
use stoa_client::{ReadOptions, Rows, ValueStatus, ViewAnswer};
use stoa_protocol::access::KEY_MARK;
use stoa_protocol::{ErrorCode, FeatureType};

use super::api::lookup::OpenView;
use super::api::read::{DEADLINE_DEFAULT, VALUES_MAX, check_size};
use super::auth::{ApiCaller, retry_on_catalog_change};
use super::extract::{RequestBody, UrlPath};
use super::problem::Problem;
use super::{ServerState, health};
use error::{Reason, RondbError};

/// The size limit of a response. A repeated key is fetched once, but its row is sent every time.
const ANSWER_BYTES_MAX: usize = 32 << 20;

pub(super) fn routes() -> Router<Arc<ServerState>> {
    Router::new()
        .route("/0.1.0/ping", get(async || ()))
        .route("/0.1.0/health", get(health))
        .route(
            "/0.1.0/feature_store",
            post(async |mut incoming: RondbRequest| retry_on_catalog_change!(incoming.caller, vectors::one(&incoming))),
        )
        .route(
            "/0.1.0/batch_feature_store",
            post(async |mut incoming: RondbRequest| {
                retry_on_catalog_change!(incoming.caller, vectors::many(&incoming))
            }),
        )
        .route(
            "/0.1.0/{database}/{table}/pk-read",
            post(async |UrlPath((database, table)): UrlPath<(String, String)>, mut incoming: RondbRequest| {
                retry_on_catalog_change!(incoming.caller, tables::one(&database, &table, &incoming))
            }),
        )
        .route(
            "/0.1.0/batch",
            post(async |mut incoming: RondbRequest| retry_on_catalog_change!(incoming.caller, tables::many(&incoming))),
        )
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
        if let Some(key) = parts.headers.remove("x-api-key") {
            parts.headers.insert(header::AUTHORIZATION, as_bearer(key.to_str().unwrap_or_default())?);
        }
        let has_key = parts.headers.contains_key(header::AUTHORIZATION);
        let caller =
            ApiCaller::from_request_parts(&mut parts, server).await.map_err(|problem| match problem.error.code {
                ErrorCode::Forbidden if !has_key => {
                    RondbError::Form("missing X-API-KEY; create an API key with `stoa key create`".into())
                }
                _ => problem.into(),
            })?;
        Ok(Self { caller, payload: RequestBody::from_request(Request::from_parts(parts, body), server).await? })
    }
}

impl RondbRequest {
    fn json<'a, V: Deserialize<'a>>(&'a self) -> Result<V, RondbError> {
        self.payload
            .json()
            .map_err(|problem| RondbError::Form(format!("Error:Field validation: {}", problem.error.message)))
    }

    /// Fails unless the read is complete. These clients would mistake the nulls of an unavailable partition for missing
    /// rows.
    async fn read(&self, open: &OpenView, rows: &Rows) -> Result<ViewAnswer, RondbError> {
        let options =
            ReadOptions { deadline: self.caller.context.time_left(DEADLINE_DEFAULT)?, ..ReadOptions::default() };
        let answer = self.caller.get(&open.view, rows, &options).await?;
        match answer.failure() {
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
fn check_values<'a>(reads: impl IntoIterator<Item = (&'a ViewPlan, usize)>) -> Result<(), Problem> {
    let items = |ty| if let FeatureType::FixedArray { items } = ty { usize::from(items) } else { 1 };
    let width = |plan: &ViewPlan| plan.columns.iter().map(|column| items(column.ty)).sum::<usize>();
    check_size("values", reads.into_iter().map(|(plan, rows)| rows * width(plan)).sum(), VALUES_MAX)
}

/// An expired row counts as found if its feature group still serves the last values.
fn is_found(answer: &ViewAnswer, row: usize, group: usize) -> bool {
    match answer.status(row, group) {
        ValueStatus::Present => true,
        ValueStatus::NotFound => false,
        _ => answer.columns().any(|column| column.group() == group && column.value(row).is_some()),
    }
}

fn respond(status: StatusCode, body: &impl Serialize) -> Result<Response, RondbError> {
    let mut out = Bounded(Vec::new());
    serde_json::to_writer(&mut out, body).map_err(|error| match error.is_io() {
        true => Problem::new(ErrorCode::TooLarge, error).into(),
        false => Reason::Complex.of(error),
    })?;
    Ok((status, [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], out.0).into_response())
}

struct Bounded(Vec<u8>);

impl Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.0.len() + bytes.len() > ANSWER_BYTES_MAX {
            return Err(std::io::Error::other(format!(
                "the response exceeds {ANSWER_BYTES_MAX} bytes; request fewer rows"
            )));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
