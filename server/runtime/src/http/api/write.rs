//! Writes and deletes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequest, FromRequestParts, Request};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use stoa_client::{BatchResult, Group, WriteError, WriteRow, WriterOptions};
use stoa_env::{Clock, RealClock};
use stoa_protocol::checks::CheckResults;
use stoa_protocol::limits::{BATCH_ROWS_MAX, EVENT_FUTURE_US_MAX, READ_ROWS_MAX};
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::{ErrorCode, Feature, FeatureGroup, FeatureType, KeyColumn, Position, Value};
use utoipa::ToSchema;

use super::ApiResult;
use super::lookup::NamePath;
use super::parse::{self, Keys};
use super::write_plan::{PIECE_BYTES_MAX, PIECE_BYTES_MIN, Piece, WritePlan};
use crate::http::admission::Work;
use crate::http::auth::ApiCaller;
use crate::http::body::{CappedList, RequestBody, check_items};
use crate::http::context::Expansion;
use crate::http::extract::{UrlPath, encode_token};
use crate::http::node_handle::ProxyTransport;
use crate::http::problem::Problem;
use crate::operator::checks::CheckResult;

/// The default deadline, which outlasts an election.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// A key is in the parsed rows, the rows to write, the batch and the request.
const DELETE_KEY_COPIES: usize = 5;

type Row<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"rows": [{"product_id": 4, "title": "Wool scarf", "price": "24.90"}]})))]
pub struct WriteRequest<'a> {
    /// Up to 16,384 objects with the same fields: the key columns, the feature group's event time column if it has one,
    /// and any of its features.
    #[serde(borrow)]
    #[schema(value_type = Vec<BTreeMap<String, Value>>)]
    rows: CappedList<&'a RawValue, BATCH_ROWS_MAX>,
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
    /// For a delete with `at`, the indexes of the rows that stay because they are dated in the future. If the caller may not
    /// read, it has those in `older`. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    future_rows: Option<Vec<u32>>,
    /// The latest event time of those rows, if it is known. As `at`, it deletes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    future_time: Option<String>,
    /// Pass as `at_least` in a read that must reflect this write.
    position: String,
    /// The checks with `mostly` or `on_failure: warn` that some of the written rows failed. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<CheckResult>>,
}

/// The extractors of a write, delete or log request, with errors that let a client try another node.
pub(super) struct Input(pub ApiCaller, pub NamePath, pub RequestBody);

impl<S: Send + Sync> FromRequest<S> for Input {
    type Rejection = Problem;

    async fn from_request(request: Request, server: &S) -> Result<Self, Problem> {
        let (mut parts, body) = request.into_parts();
        let caller = ApiCaller::from_request_parts(&mut parts, server).await.map_err(with_outcome)?;
        let UrlPath(path) = UrlPath::<NamePath>::from_request_parts(&mut parts, server).await.map_err(with_outcome)?;
        let payload =
            RequestBody::from_request(Request::from_parts(parts, body), server).await.map_err(with_outcome)?;
        // The responses of nodes are small, and a lack of memory for one must not fail a committed write.
        caller.context.set_expansion(Expansion::None);
        Ok(Self(caller, path, payload))
    }
}

/// [`Outcome`] sets the outcome once rows have been sent, so any other error wrote nothing.
fn with_outcome(mut problem: Problem) -> Problem {
    problem.may_have_written.get_or_insert(false);
    problem
}

/// Write rows
///
/// The newest event time wins. Omitted features are unchanged. If any row is invalid, no rows are written. After a
/// cluster error, some rows may have been written, unless `may_have_written` is false. Resend the request only if its
/// rows have their own event times and, for aggregates, the feature group has an `event_id`.
#[utoipa::path(post, path = "/v1/groups/{project}/{name}/write", tag = "rows", params(NamePath), request_body = WriteRequest,
    responses((status = 200, description = "Written", body = Written)))]
pub(super) async fn write_rows(input: Input) -> ApiResult<Written> {
    write(input).await.map_err(with_outcome)
}

/// A large write is validated piece by piece, and then parsed again and sent piece by piece.
async fn write(Input(caller, path, payload): Input) -> ApiResult<Written> {
    let (group, context) = (caller.writable_group(&path).await?, &caller.context);
    let json = payload.json_with_raw_parts::<WriteRequest>().await?.rows.into_vec("rows")?;
    json.iter().try_for_each(|row| check_items(row.get()))?;
    let now_us = cluster_time_us(&caller).await?;
    context.admit(Work::cpu(json.first().map_or(0, |row| 10 * row.get().len()))).await?;
    let first = json.first().map_or(Ok(Row::new()), |row| parse_row(0, row))?;
    let features = features_of(&group, &first)?;
    let (target, names) = (open(&caller, &group), Vec::from_iter(features.iter().map(|(name, _)| *name)));
    let partitions = caller.node().state().map.set(group.set).map_or(1, |set| set.partitions.len());
    let checks = target.checker().checks().all.len();
    let plan = WritePlan::new(features.iter().map(|(_, feature)| *feature), partitions, checks);
    let divide = |memory_max| plan.pieces(json.iter().map(|row| row.get().len()), memory_max);
    let mut pieces = divide(PIECE_BYTES_MIN);
    if pieces.len() > 1 {
        pieces = divide((context.tenant()?.memory_max() as usize / 2).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX));
    }
    context.admit(Work::memory(pieces.iter().map(|piece| piece.memory).max().unwrap_or(0))).await?;

    let parser = Parser { caller: &caller, group: &group, plan: &plan, json: &json, first: &first, features, now_us };
    let writer = || Ok::<_, Problem>(target.writer(&names, options(&caller)?)?);
    let send = async |piece: &Piece, rows: &[WriteRow]| {
        context.admit(plan.build(piece)).await?;
        let writer = writer()?;
        // For errors that end the request from outside this handler. Earlier pieces were written in full.
        context.set_may_have_written((piece.rows.start > 0).then_some(true));
        Ok::<_, Problem>(writer.write_rows(rows).await?)
    };
    let mut outcome = Outcome::default();
    if let [piece] = &pieces[..] {
        let (rows, mut results) = (parser.parse(piece.rows.clone()).await?, CheckResults::default());
        if checks > 0 {
            context.admit(plan.check(piece)).await?;
            results = writer()?.check_rows(&rows).await?;
        }
        outcome.add(&group, 0, send(piece, &rows).await)?;
        return Ok(outcome.finish(results));
    }
    let validator = writer()?;
    let mut validation = validator.validation();
    for piece in &pieces {
        let rows = parser.parse(piece.rows.clone()).await?;
        context.admit(plan.check(piece)).await?;
        validation.add(&rows)?;
    }
    let results = validation.finish().await?;
    for piece in &pieces {
        let sent = async { send(piece, &parser.parse(piece.rows.clone()).await?).await };
        outcome.add(&group, piece.rows.start as u32, sent.await)?;
    }
    Ok(outcome.finish(results))
}

/// Parses the rows of one write.
struct Parser<'a> {
    caller: &'a ApiCaller,
    group: &'a FeatureGroup,
    plan: &'a WritePlan,
    json: &'a [&'a RawValue],
    first: &'a Row<'a>,
    features: Vec<(&'a str, &'a Feature)>,
    now_us: i64,
}

impl Parser<'_> {
    async fn parse(&self, range: Range<usize>) -> Result<Vec<WriteRow>, Problem> {
        let (first, mut rows) = (self.first, Vec::with_capacity(range.len()));
        for at in range {
            self.caller.context.admit(self.plan.parse(self.json[at].get().len())).await?;
            let row = parse_row(at, self.json[at])?;
            if !row.keys().eq(first.keys())
                && let Some(name) =
                    row.keys().chain(first.keys()).find(|name| row.contains_key(*name) != first.contains_key(*name))
            {
                return Err(Problem::invalid(format!(
                    "only one of rows 0 and {at} has {name}; use null for a missing value, or send the rows in \
                     separate requests"
                )));
            }
            rows.push(row_of(self.group, &self.features, (at, &row), self.now_us)?);
        }
        Ok(rows)
    }
}

fn parse_row(at: usize, json: &RawValue) -> Result<Row<'_>, Problem> {
    serde_json::from_str(json.get()).map_err(|_| Problem::malformed(format!("row {at} is not an object")))
}

/// Delete rows
///
/// Without `at`, the request fails with `Conflict` if a row stays because it is dated in the future. The other rows are
/// deleted.
#[utoipa::path(post, path = "/v1/groups/{project}/{name}/delete", tag = "rows", params(NamePath), request_body = DeleteRequest,
    responses((status = 200, description = "Deleted", body = Written)))]
pub(super) async fn delete_rows(input: Input) -> ApiResult<Written> {
    delete(input).await.map_err(with_outcome)
}

async fn delete(Input(caller, path, payload): Input) -> ApiResult<Written> {
    let (group, context) = (caller.writable_group(&path).await?, &caller.context);
    let request: DeleteRequest = payload.json().await?;
    let (columns, by_columns, by_rows) = (&group.entity.keys, request.keys.as_ref(), request.rows.as_deref());
    let Work { memory, cpu_ns } = parse::keys_work(columns, by_columns, by_rows, READ_ROWS_MAX);
    context.admit(Work { memory: DELETE_KEY_COPIES * memory, cpu_ns: DELETE_KEY_COPIES * cpu_ns }).await?;
    let keys = parse::rows(&group.full_name(), columns, by_columns, by_rows)?;
    let key = |row| Vec::from_iter((0..keys.columns().len()).map(|column| keys.value(row, column).clone()));
    let target = open(&caller, &group);
    let canonical: Result<Vec<_>, _> = (0..keys.len()).map(|row| target.key(&key(row))).collect();
    // The write reports an invalid key, and needs most of the time.
    let stored = target.stored_rows(&canonical.unwrap_or_default(), context.time_left(DEADLINE_DEFAULT)? / 4).await;
    let now_us = cluster_time_us(&caller).await?;
    // Writers date their events by wall clocks, which can be ahead of cluster time.
    let wall_us =
        Some(RealClock.wall().0).filter(|us| group.event_time.is_some() && *us < now_us + EVENT_FUTURE_US_MAX);
    let latest_us = wall_us.unwrap_or(now_us).max(now_us);
    let event_time = request.at.map_or(Ok(latest_us), |at| event_time(&group, 0, "at", at, now_us))?;
    let rows: Vec<_> =
        (0..keys.len()).map(|row| WriteRow { key: key(row), event_time, sequence: 0, values: None }).collect();
    let (writer, mut outcome) = (target.writer(&[], options(&caller)?)?, Outcome::default());
    let results = writer.check_rows(&rows).await?;
    context.set_may_have_written(None);
    outcome.add(&group, 0, writer.write_rows(&rows).await.map_err(Problem::from))?;
    let older = outcome.older.iter().map(|row| *row as usize).collect();
    let mut written = outcome.finish(results);
    if let Some(kept) = stored.kept_rows(latest_us.max(event_time), &older) {
        if request.at.is_none() {
            let mut problem = Problem::new(ErrorCode::Conflict, kept.to_string());
            problem.may_have_written = Some(true);
            return Err(problem);
        }
        written.0.future_rows = Some(kept.rows.iter().map(|row| *row as u32).collect());
        written.0.future_time = kept.event_time_us.map(stoa_protocol::text::timestamp);
    }
    Ok(written)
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

fn open(caller: &ApiCaller, group: &FeatureGroup) -> Group<ProxyTransport> {
    let checks = caller.node().state().catalog.visible_checks(&caller.who, group);
    caller.client.group_of(group.clone()).with_checks(&checks)
}

fn options(caller: &ApiCaller) -> Result<WriterOptions, Problem> {
    Ok(WriterOptions { deadline: caller.context.time_left(DEADLINE_DEFAULT)?, ..WriterOptions::default() })
}

/// The results of the pieces that have been sent.
#[derive(Default)]
struct Outcome {
    written: usize,
    is_unknown: bool,
    applied: u32,
    older: Vec<u32>,
    position: Position,
}

impl Outcome {
    /// Adds the piece that starts at `first_row`. An error says what became of all rows so far.
    fn add(
        &mut self,
        group: &FeatureGroup,
        first_row: u32,
        sent: Result<Vec<BatchResult>, Problem>,
    ) -> Result<(), Problem> {
        let batches = sent.map_err(|problem| self.explain(group, problem))?;
        self.written += batches.iter().filter(|of| of.result.is_ok()).map(|of| of.rows.len()).sum::<usize>();
        self.is_unknown |= batches.iter().any(|of| of.result.as_ref().is_err_and(WriteError::may_have_happened));
        for batch in batches {
            let answer = batch.result.map_err(|error| self.explain(group, error.into()))?;
            self.applied += answer.applied;
            self.older.extend(answer.older.iter().filter_map(|at| Some(first_row + batch.rows.get(*at as usize)?)));
            self.position.raise(PartitionPosition {
                set: group.set,
                incarnation: answer.incarnation,
                partition: batch.partition,
                index: answer.index,
            });
        }
        Ok(())
    }

    fn explain(&self, group: &FeatureGroup, mut problem: Problem) -> Problem {
        let written = self.written;
        problem.error.message.extend((written > 0).then(|| format!("; {written} other rows were written")));
        problem.may_have_written = Some(written > 0 || self.is_unknown);
        if problem.may_have_written == Some(true) && group.has_aggregates() && !group.has_event_id() {
            problem.error.message.push_str(". Do not resend the request: without an event_id, events can count twice");
        }
        problem
    }

    fn finish(mut self, checks: CheckResults) -> Json<Written> {
        let failed = Vec::from_iter(checks.all.into_iter().filter(|result| result.failed > 0));
        self.older.sort_unstable();
        Json(Written {
            applied: self.applied,
            older: self.older,
            future_rows: None,
            future_time: None,
            position: encode_token(&self.position),
            warnings: (!failed.is_empty()).then(|| CheckResult::all(&failed)),
        })
    }
}
