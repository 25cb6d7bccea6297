//! Writes and deletes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequest, FromRequestParts, Request};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use stoa_client::{WriteError, WriteRow, WriterOptions};
use stoa_env::{Clock, RealClock};
use stoa_protocol::limits::{BATCH_ROWS_MAX, EVENT_FUTURE_US_MAX};
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::{ErrorCode, Feature, FeatureGroup, FeatureType, KeyColumn, Position, Value};
use utoipa::ToSchema;

use super::ApiResult;
use super::lookup::NamePath;
use super::parse::{self, Keys};
use crate::http::ServerState;
use crate::http::auth::ApiCaller;
use crate::http::extract::{RequestBody, UrlPath, check_items, encode_token};
use crate::http::problem::Problem;
use crate::operator::checks::CheckResult;

/// The default deadline, which outlasts an election.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// The number of rows parsed before yielding to reads.
const ROWS_PER_YIELD: usize = 64;

type Row<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"rows": [{"product_id": 4, "title": "Wool scarf", "price": "24.90"}]})))]
pub struct WriteRequest<'a> {
    /// Up to 16,384 objects with the same fields: the key columns, the feature group's event time column if it has one,
    /// and any of its features.
    #[serde(borrow)]
    #[schema(value_type = Vec<BTreeMap<String, Value>>)]
    rows: Vec<&'a RawValue>,
}

/// The rows to delete, specified by `keys` or `rows` as in a read.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"keys": {"product_id": [4]}})))]
pub struct DeleteRequest<'a> {
    #[schema(value_type = Option<BTreeMap<String, Value>>)]
    keys: Option<Keys>,
    #[schema(value_type = Option<Vec<BTreeMap<String, Value>>>)]
    rows: Option<Vec<Keys>>,
    /// The event time of the delete, such as `2026-12-24T17:05:00Z`. Default: now. Newer values are kept.
    #[serde(borrow)]
    #[schema(value_type = Option<String>)]
    at: Option<&'a RawValue>,
}

/// All rows are durable in at least two zones.
#[derive(Serialize, ToSchema)]
pub struct Written {
    /// Number of rows applied.
    applied: u32,
    /// Indexes of the rows that were ignored because a newer event, or one with the same event ID, exists.
    older: Vec<u32>,
    /// Pass as `at_least` in a read that must reflect this write.
    position: String,
    /// The checks with `mostly` or `on_failure: warn` that some of the written rows failed. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<CheckResult>>,
}

/// The extractors of a write or delete, with errors that let a client try another node.
pub(super) struct Input(ApiCaller, NamePath, RequestBody);

impl FromRequest<Arc<ServerState>> for Input {
    type Rejection = Problem;

    async fn from_request(request: Request, server: &Arc<ServerState>) -> Result<Self, Problem> {
        let (mut parts, body) = request.into_parts();
        let caller = ApiCaller::from_request_parts(&mut parts, server).await.map_err(with_outcome)?;
        let UrlPath(path) = UrlPath::<NamePath>::from_request_parts(&mut parts, server).await.map_err(with_outcome)?;
        let payload =
            RequestBody::from_request(Request::from_parts(parts, body), server).await.map_err(with_outcome)?;
        Ok(Self(caller, path, payload))
    }
}

/// [`send`] sets the outcome once rows have been sent, so any other error wrote nothing.
fn with_outcome(mut problem: Problem) -> Problem {
    problem.may_have_written.get_or_insert(false);
    problem
}

/// Write rows
///
/// The newest event time wins. Omitted features are unchanged. If any row is invalid, no rows are written. After a
/// cluster error, some rows may have been written; resend all of them. Aggregates count a resent row again,
/// unless the feature group has an `event_id`.
#[utoipa::path(post, path = "/v1/groups/{project}/{name}/write", tag = "rows", params(NamePath), request_body = WriteRequest,
    responses((status = 200, description = "Written", body = Written)))]
pub(super) async fn write_rows(input: Input) -> ApiResult<Written> {
    write(input).await.map_err(with_outcome)
}

async fn write(Input(caller, path, payload): Input) -> ApiResult<Written> {
    let (group, request): (_, WriteRequest) = (caller.group(&path).await?, payload.json_with_raw_parts()?);
    if request.rows.len() > BATCH_ROWS_MAX {
        return Err(Problem::new(
            ErrorCode::TooLarge,
            format!("the request has {} rows; the limit is {BATCH_ROWS_MAX}", request.rows.len()),
        ));
    }
    request.rows.iter().try_for_each(|row| check_items(row.get()))?;
    let parse = |at: usize| {
        serde_json::from_str::<Row>(request.rows[at].get())
            .map_err(|_| Problem::malformed(format!("row {at} is not an object")))
    };
    let first = if request.rows.is_empty() { Row::new() } else { parse(0)? };
    let (features, now_us) = (features_of(&group, &first)?, cluster_time_us(&caller).await?);
    let mut rows = Vec::with_capacity(request.rows.len());
    for at in 0..request.rows.len() {
        let row = parse(at)?;
        if !row.keys().eq(first.keys())
            && let Some(name) =
                row.keys().chain(first.keys()).find(|name| row.contains_key(*name) != first.contains_key(*name))
        {
            return Err(Problem::invalid(format!(
                "only one of rows 0 and {at} has {name}; use null for a missing value, or send the rows in separate \
                 requests"
            )));
        }
        rows.push(row_of(&group, &features, (at, &row), now_us)?);
        if rows.len().is_multiple_of(ROWS_PER_YIELD) {
            tokio::task::yield_now().await;
        }
    }
    let names: Vec<&str> = features.iter().map(|(name, _)| *name).collect();
    send(&caller, &group, &names, &rows).await
}

/// Delete rows
#[utoipa::path(post, path = "/v1/groups/{project}/{name}/delete", tag = "rows", params(NamePath), request_body = DeleteRequest,
    responses((status = 200, description = "Deleted", body = Written)))]
pub(super) async fn delete_rows(input: Input) -> ApiResult<Written> {
    delete(input).await.map_err(with_outcome)
}

async fn delete(Input(caller, path, payload): Input) -> ApiResult<Written> {
    let (group, request): (_, DeleteRequest) = (caller.group(&path).await?, payload.json()?);
    let keys = parse::rows(&group.full_name(), &group.entity.keys, request.keys.as_ref(), request.rows.as_deref())?;
    let now_us = cluster_time_us(&caller).await?;
    // Writers date their events by wall clocks, which can be ahead of cluster time.
    let wall_us =
        Some(RealClock.wall().0).filter(|us| group.event_time.is_some() && *us < now_us + EVENT_FUTURE_US_MAX);
    let event_time =
        request.at.map_or(Ok(wall_us.unwrap_or(now_us).max(now_us)), |at| event_time(&group, 0, "at", at, now_us))?;
    let key = |row| (0..keys.columns().len()).map(|column| keys.value(row, column).clone()).collect();
    let rows: Vec<_> =
        (0..keys.len()).map(|row| WriteRow { key: key(row), event_time, sequence: 0, values: None }).collect();
    send(&caller, &group, &[], &rows).await
}

async fn cluster_time_us(caller: &ApiCaller) -> Result<i64, Problem> {
    Ok(caller.node().host().wait_for_time(caller.context.time_left(DEADLINE_DEFAULT)? / 2).await?)
}

/// The features that a row contains. An unknown column is an error.
fn features_of<'a>(group: &'a FeatureGroup, row: &'a Row) -> Result<Vec<(&'a str, &'a Feature)>, Problem> {
    let (places, mut features) = (group.places(), Vec::new());
    let others = || group.entity.keys.iter().map(|key| &key.name).chain(&group.event_time);
    for name in row.keys() {
        if let Some(place) = places.get(name.as_str()) {
            features.push((name.as_str(), &group.features[usize::from(*place)]));
        } else if !others().any(|other| other == name) {
            let known: Vec<&str> = others().map(String::as_str).chain(places.into_keys()).collect();
            return Err(Problem::invalid(format!(
                "{} has no column {name}; its columns are {}",
                group.full_name(),
                known.join(", ")
            )));
        }
    }
    Ok(features)
}

fn row_of(
    group: &FeatureGroup,
    features: &[(&str, &Feature)],
    (at, row): (usize, &Row),
    now_us: i64,
) -> Result<WriteRow, Problem> {
    let needed = |name: &str| {
        row.get(name).ok_or_else(|| {
            Problem::invalid(format!("row {at} is missing {name}, which {} requires", group.full_name()))
        })
    };
    let key = |column: &KeyColumn| {
        Ok(parse::key(at, column, &serde_json::from_str(needed(&column.name)?.get()).map_err(Problem::invalid)?)?)
    };
    let values =
        features.iter().map(|(name, feature)| parse::value(at, name, (feature.ty, feature.unit), needed(name)?));
    Ok(WriteRow {
        key: group.entity.keys.iter().map(key).collect::<Result<_, Problem>>()?,
        event_time: group
            .event_time
            .as_ref()
            .map_or(Ok(now_us), |name| event_time(group, at, name, needed(name)?, now_us))?,
        sequence: 0,
        values: Some(values.collect::<Result<_, _>>()?),
    })
}

fn event_time(group: &FeatureGroup, row: usize, name: &str, json: &RawValue, now_us: i64) -> Result<i64, Problem> {
    match parse::value(row, name, (FeatureType::Timestamp, group.event_time_unit), json)? {
        Value::Timestamp(us) if us <= now_us + EVENT_FUTURE_US_MAX => Ok(us),
        Value::Timestamp(_) => Err(Problem::new(
            ErrorCode::EventInFuture,
            format!("row {row}, {name}: {json} is in the future; a time without an offset is UTC"),
        )),
        _ => Err(Problem::new(ErrorCode::BadValue, format!("row {row}, {name}: an event time cannot be null"))),
    }
}

async fn send(caller: &ApiCaller, group: &FeatureGroup, features: &[&str], rows: &[WriteRow]) -> ApiResult<Written> {
    let options = WriterOptions { deadline: caller.context.time_left(DEADLINE_DEFAULT)?, ..WriterOptions::default() };
    let checks = caller.node().state().catalog.visible_checks(&caller.who, group);
    let writer = caller.client.group_of(group.clone()).with_checks(&checks).writer(features, options)?;
    let mut failed = writer.check_rows(rows).await?.all;
    failed.retain(|result| result.failed > 0);
    let batches = writer.write_rows(rows).await?;
    let written: usize = batches.iter().filter(|batch| batch.result.is_ok()).map(|batch| batch.rows.len()).sum();
    let is_unknown = batches.iter().any(|batch| batch.result.as_ref().is_err_and(WriteError::may_have_happened));
    let (mut applied, mut older, mut position) = (0, Vec::new(), Position::new());
    for batch in batches {
        let answer = batch.result.map_err(Problem::from).map_err(|mut problem| {
            problem.error.message.extend((written > 0).then(|| format!("; {written} other rows were written")));
            problem.may_have_written = Some(written > 0 || is_unknown);
            problem
        })?;
        applied += answer.applied;
        older.extend(answer.older.iter().filter_map(|at| batch.rows.get(*at as usize)));
        position.raise(PartitionPosition {
            set: group.set,
            incarnation: answer.incarnation,
            partition: batch.partition,
            index: answer.index,
        });
    }
    older.sort_unstable();
    Ok(Json(Written {
        applied,
        older,
        position: encode_token(&position),
        warnings: (!failed.is_empty()).then(|| CheckResult::all(&failed)),
    }))
}
