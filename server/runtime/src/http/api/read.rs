//! Reads of views and feature groups.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::value::to_raw_value;
use stoa_client::plan::{GroupPlan, ViewPlan};
use stoa_client::{ConfirmBy, OnStale, ReadLevel, ReadOptions, Rows, ValueStatus, ViewAnswer};
use stoa_env::{Clock, RealClock};
use stoa_protocol::ErrorCode;
use stoa_protocol::limits::READ_ROWS_MAX;
use utoipa::ToSchema;

use super::arrow::{self, ARROW};
use super::json::{Layout, ReadAnswer};
use super::lookup::{NamePath, OpenView};
use super::parse::{self, Inputs, Keys, set_inputs};
use super::read_size::Encoding;
use crate::http::admission::ResponseWriter;
use crate::http::auth::{ApiCaller, retry_on_catalog_change};
use crate::http::body::RequestBody;
use crate::http::extract::{UrlPath, UrlQuery, accepts, decode_token};
use crate::http::problem::Problem;

/// The default deadline. It is generous because callers that set none are usually interactive.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(1);
/// The number of values in one response, counting each item of an embedding: 4,096 rows of 512.
pub const VALUES_MAX: usize = 2 << 20;
/// Values that one read fetches, including hidden features: 4,096 rows with two embeddings of 2,048 items.
const FETCHED_VALUES_MAX: usize = 16 << 20;
/// The total size of strings and lists in one response. A repeated key is fetched once, but its row is sent every time.
const VARIABLE_BYTES_MAX: usize = 32 << 20;
/// The header of an Arrow response that stands for `time_us`.
const READ_TIME: &str = "stoa-read-time-us";

/// The rows to read (up to 4,096), specified by `keys` or `rows`. Every key column is required. A key may be null: the
/// feature groups that need it are `not_found`, and the others are read.
#[derive(Deserialize, ToSchema, Default)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"keys": {"product_id": [1, 2, 3]}})))]
pub struct ReadRequest {
    /// For each key column, a list with one value per row, or a single value for all rows.
    #[schema(value_type = Option<BTreeMap<String, Value>>)]
    pub(super) keys: Option<Keys>,
    /// One object of key columns per row.
    #[schema(value_type = Option<Vec<BTreeMap<String, Value>>>)]
    pub(super) rows: Option<Vec<Keys>>,
    /// For each request input of the view, a list with one value per row, or a single value for all rows.
    #[schema(value_type = Option<BTreeMap<String, Value>>)]
    pub(super) inputs: Option<Inputs>,
    #[serde(default)]
    layout: Layout,
    /// Whether the response must reflect all writes acknowledged before the request. Otherwise the nearest replica
    /// serves the read.
    #[serde(default)]
    linearizable: bool,
    /// Values that may lag by more than this have the status `stale`.
    #[serde(default, deserialize_with = "parse::integer")]
    #[schema(maximum = 4294967295_u32, format = Int64)]
    max_staleness_ms: Option<u32>,
    /// Try other replicas instead of returning stale values. The status is `unavailable` if none is fresh enough.
    #[serde(default)]
    refuse_stale: bool,
    /// The `position` of a write that the response must reflect.
    at_least: Option<String>,
}

/// The request headers of a read.
#[derive(Clone, Copy)]
pub(super) struct ReadHeaders {
    format: ResponseFormat,
    /// `Stoa-Preview: true`: the caller is not listed as a reader.
    is_preview: bool,
}

/// The response format, selected by the `Accept` header.
#[derive(Clone, Copy)]
enum ResponseFormat {
    Json,
    Arrow,
}

impl<S: Sync> FromRequestParts<S> for ReadHeaders {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        let is_preview = match parts.headers.get("stoa-preview").map(HeaderValue::as_bytes) {
            None | Some(b"false") => false,
            Some(b"true") => true,
            Some(_) => return Err(Problem::malformed("Stoa-Preview must be true or false")),
        };
        let is_arrow = accepts(&parts.headers, header::ACCEPT, ARROW);
        Ok(Self { format: if is_arrow { ResponseFormat::Arrow } else { ResponseFormat::Json }, is_preview })
    }
}

/// Read rows of a view
///
/// Values not received by the deadline have the status `unavailable`. Send `Accept:
/// application/vnd.apache.arrow.stream` for an Arrow response.
#[utoipa::path(post, path = "/v1/views/{project}/{name}/read", tag = "rows", params(NamePath), request_body = ReadRequest,
    responses((status = 200, description = "The values", content((ReadAnswer = "application/json"), ("application/vnd.apache.arrow.stream")))))]
pub(super) async fn read_view(
    mut caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
    headers: ReadHeaders,
    payload: RequestBody,
) -> Result<Response, Problem> {
    retry_on_catalog_change!(caller, async {
        read(&caller, &*caller.open_view(&path).await?, payload.json().await?, headers).await
    })
}

/// Read one row of a view
///
/// Pass the key columns and any request inputs as query parameters, as in `?product_id=1`. Proxies log URLs, so send
/// keys that identify people in a request body instead. `_null` sets the text that stands for a null key, as in
/// `?product_id=1&customer_id=-&_null=-`.
#[utoipa::path(get, path = "/v1/views/{project}/{name}/row", tag = "rows",
    params(NamePath, ("keys" = BTreeMap<String, String>, Query, style = Form, explode, description = "A value for each key column.")),
    responses((status = 200, description = "The values", body = ReadAnswer)))]
pub(super) async fn read_row(
    mut caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
    UrlQuery(given): UrlQuery<Vec<(String, String)>>,
    headers: ReadHeaders,
) -> Result<Response, Problem> {
    retry_on_catalog_change!(caller, row(&caller, &path, &given, headers))
}

async fn row(
    caller: &ApiCaller,
    path: &NamePath,
    given: &[(String, String)],
    headers: ReadHeaders,
) -> Result<Response, Problem> {
    let (open, mut keys) = (caller.open_view(path).await?, Keys::new());
    for (column, value) in given {
        if keys.insert(column.clone(), value.as_str().into()).is_some() {
            return Err(Problem::invalid(format!(
                "{column} is specified twice; to read multiple rows, POST to …/read"
            )));
        }
    }
    let inputs = open.view.inputs().iter().filter_map(|input| keys.remove_entry(&input.name));
    let inputs =
        Some(inputs.map(|(name, text)| (name, to_raw_value(&text).expect("a string is valid JSON"))).collect());
    // No column name starts with an underscore.
    if let Some(marker) = keys.remove("_null") {
        keys.values_mut().filter(|key| **key == marker).for_each(|key| *key = serde_json::Value::Null);
    }
    let request = ReadRequest { keys: Some(keys), inputs, ..Default::default() };
    read(caller, &open, request, ReadHeaders { format: ResponseFormat::Json, ..headers }).await
}

/// Read rows of a feature group
///
/// Returns all features that the caller may read, for inspection. Models should read views, whose columns never change.
#[utoipa::path(post, path = "/v1/groups/{project}/{name}/read", tag = "rows", params(NamePath), request_body = ReadRequest,
    responses((status = 200, description = "The values", content((ReadAnswer = "application/json"), ("application/vnd.apache.arrow.stream")))))]
pub(super) async fn read_group(
    mut caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
    headers: ReadHeaders,
    payload: RequestBody,
) -> Result<Response, Problem> {
    retry_on_catalog_change!(caller, async {
        read(&caller, &caller.open_group(&path).await?, payload.json().await?, headers).await
    })
}

async fn read(
    caller: &ApiCaller,
    open: &OpenView,
    request: ReadRequest,
    headers: ReadHeaders,
) -> Result<Response, Problem> {
    let (plan, context) = (open.view.plan(), &caller.context);
    context.admit(parse::keys_work(&plan.keys, request.keys.as_ref(), request.rows.as_deref(), READ_ROWS_MAX)).await?;
    let mut rows = parse::nullable_rows(&plan.name, &plan.keys, request.keys.as_ref(), request.rows.as_deref())?;
    if let Some(inputs) = &request.inputs {
        set_inputs(&mut rows, open.view.inputs(), inputs)?;
    }
    if headers.is_preview {
        rows.mark_as_preview();
    }
    check_size("values", rows.len() * open.size.values, VALUES_MAX)?;
    check_size("values, counting hidden features", rows.len() * open.size.fetched_values, FETCHED_VALUES_MAX)?;
    context.admit_ahead(open.size.fetch(plan, &rows)).await?;
    let level = match request.linearizable {
        true => ReadLevel::Linearizable { by: ConfirmBy::ReadIndex },
        false => ReadLevel::Local {
            max_staleness: request.max_staleness_ms.map(|ms| Duration::from_millis(ms.into())),
            on_stale: if request.refuse_stale { OnStale::Refuse } else { OnStale::Serve },
        },
    };
    let (deadline, at_least) =
        (context.time_left(DEADLINE_DEFAULT)?, decode_token("at_least", request.at_least.as_deref())?);
    let time_us = open.is_logged.then(|| RealClock.wall().0);
    if let Some(now_us) = time_us.filter(|_| open.view.on_demand().is_some()) {
        rows.set_now(now_us);
    }
    let answer = caller.get(open, &rows, &ReadOptions { deadline, at_least, level, ..ReadOptions::default() }).await?;
    check_throttled(&answer, plan, &rows)?;
    context.allow_late_response();
    let encoding = match (headers.format, request.layout) {
        (ResponseFormat::Arrow, _) => Encoding::Arrow,
        (ResponseFormat::Json, Layout::Rows) => Encoding::JsonObjects,
        (ResponseFormat::Json, Layout::Columns) => Encoding::JsonLists,
    };
    let (size, work) = open.size.response(context, &answer, encoding).await?;
    check_size("bytes of strings and lists", size.variable_bytes, VARIABLE_BYTES_MAX)?;
    context.admit(work).await?;
    Ok(match headers.format {
        ResponseFormat::Json => ResponseWriter::new(context, size.bytes, usize::MAX)
            .json(&ReadAnswer::new(&answer, request.layout, time_us))?
            .expect("every value has a JSON encoding"),
        ResponseFormat::Arrow => {
            let stream = arrow::stream(plan, &open.schema, &answer);
            let mut response = ([(header::CONTENT_TYPE, HeaderValue::from_static(ARROW))], stream).into_response();
            if let Some(time_us) = time_us {
                response.headers_mut().insert(READ_TIME, HeaderValue::from(time_us));
            }
            response
        }
    })
}

/// Turns a quota or overload failure into an error response so that the caller backs off, unless there are values to
/// return.
fn check_throttled(answer: &ViewAnswer, plan: &ViewPlan, rows: &Rows) -> Result<(), Problem> {
    let lacks = |(at, group): (usize, &GroupPlan)| {
        let has_key =
            |row: &usize| plan.entities[group.entity].columns.iter().all(|key| rows.get(*row, *key).is_some());
        (0..rows.len()).filter(has_key).all(|row| answer.status(row, at) == ValueStatus::Unavailable)
    };
    // A feature group that supplied only hidden features has given the caller nothing.
    let is_hidden = |group| plan.columns.iter().all(|column| column.group != group);
    let is_empty = || {
        (0..plan.groups.len()).any(is_hidden)
            && answer.columns().all(|column| (0..rows.len()).all(|row| column.value(row).is_none()))
    };
    match answer.failure().filter(|error| matches!(error.code, ErrorCode::QuotaExceeded | ErrorCode::Overloaded)) {
        Some(error) if plan.groups.iter().enumerate().all(lacks) || is_empty() => Err(error.clone().into()),
        _ => Ok(()),
    }
}

pub fn check_size(what: &str, count: usize, max: usize) -> Result<(), Problem> {
    match count <= max {
        true => Ok(()),
        false => Err(Problem::new(
            ErrorCode::TooLarge,
            format!("the response would contain {count} {what}, exceeding the limit of {max}; request fewer rows"),
        )),
    }
}
