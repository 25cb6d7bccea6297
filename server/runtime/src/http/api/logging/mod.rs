//! Feature logging: callers send back the answers that they were served, and these become rows of the view's log.
//!
//! | File | Purpose |
//! |---|---|
//! | `entry.rs` | The JSON of one logged request |
//! | `binary.rs` | The binary body, which the Java client sends |
//! | `cells.rs` | The validated values of one column |
//! | `layout.rs` | Turns an entry into rows of the log |
//! | `setting.rs` | A view's `logging`, as its description has it |

mod binary;
mod cells;
mod entry;
mod layout;
mod setting;

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use stoa_client::{Group, WriteRow, WriterOptions};
use stoa_protocol::ErrorCode;
use stoa_protocol::logging::{Logging, log_name};
use utoipa::ToSchema;

use self::binary::{BinaryAnswer, BinaryBody};
use self::entry::LogEntry;
use self::layout::LogLayout;
pub(super) use self::setting::LoggingSetting;
use super::ApiResult;
use super::lookup::NamePath;
use super::write::Input;
use super::write_plan::{PIECE_BYTES_MIN, WritePlan};
use crate::http::admission::Work;
use crate::http::auth::ApiCaller;
use crate::http::body::{CappedList, RequestBody, parse_part, tree_work};
use crate::http::context::RequestContext;
use crate::http::node_handle::ProxyTransport;
use crate::http::problem::Problem;

/// The default deadline, which outlasts an election.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
const ENTRIES_MAX: usize = 4_096;
/// The rows so far are written once they need this much memory.
const PIECE_BYTES: usize = PIECE_BYTES_MIN / 2;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogRequest<'a> {
    /// Up to 4,096 requests that the caller has served.
    #[serde(borrow)]
    #[schema(value_type = Vec<LogEntry>)]
    entries: CappedList<&'a RawValue, ENTRIES_MAX>,
}

/// What became of the rows.
#[derive(Serialize, ToSchema, Default)]
pub struct Logged {
    /// The rows that are durable.
    logged: usize,
    /// The rows of requests outside the sample.
    skipped: usize,
    /// The rows of invalid entries, and those that the cluster did not confirm.
    dropped: usize,
    /// Why rows were first dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    error: Option<String>,
}

/// Log answers of a view
///
/// Adds requests, with their answers and predictions, to the log of a view that has `logging`. Every caller that may
/// read the view may log. The response is an error if rows were dropped and none was logged. Resend the request only if
/// `may_have_written` is false.
#[utoipa::path(post, path = "/v1/views/{project}/{name}/log", tag = "rows", params(NamePath), request_body = LogRequest,
    responses((status = 200, description = "What became of the rows", body = Logged)))]
pub(super) async fn log_answers(Input(caller, path, payload): Input) -> ApiResult<Logged> {
    let mut outcome = Outcome::default();
    let ended = log(&caller, &path, &payload, &mut outcome).await;
    let may_have_written = Some(outcome.may_have_written());
    match (ended, outcome.first_error) {
        (Err(problem), _) => Err(Problem { may_have_written, ..problem }),
        (Ok(()), Some(problem)) if outcome.counts.logged == 0 => Err(Problem { may_have_written, ..problem }),
        (Ok(()), problem) => Ok(Json(Logged { error: problem.map(|of| of.error.message), ..outcome.counts })),
    }
}

async fn log(caller: &ApiCaller, path: &NamePath, payload: &RequestBody, outcome: &mut Outcome) -> Result<(), Problem> {
    let (open, context) = (caller.open_view(path).await?, &*caller.context);
    let (logging, log) = open_log(caller, path).await?;
    let layout = LogLayout::new(&open.view, log.definition(), &logging);
    let partitions = log.client().map().set(log.definition().set).map_or(1, |set| set.partitions.len());
    context.admit(WritePlan::new(log.definition().features.iter(), partitions, 0).builders()).await?;
    let binary = BinaryBody::parse(context, payload.bytes()).await?;
    let mut entries = Vec::new();
    match &binary {
        Some(body) => entries = body.entries()?,
        None => {
            let all = payload.json_with_raw_parts::<LogRequest>().await?.entries.into_vec("entries")?;
            entries.extend(all.into_iter().map(|json| (json.get(), None)));
        }
    }
    let (base, mut rows) = (context.memory.needed(), Vec::new());
    for (at, (json, answer)) in entries.into_iter().enumerate() {
        let before = context.memory.needed();
        // The parsed JSON and the values that are made from it have about the same size.
        let Work { memory, cpu_ns } = tree_work(json);
        context.admit(Work { memory: 2 * memory, cpu_ns: 2 * cpu_ns }).await?;
        let entry = parse_part::<LogEntry>(json);
        let count = answer.as_ref().map(BinaryAnswer::rows).or(entry.as_ref().ok().map(LogEntry::rows)).unwrap_or(0);
        let made = match entry {
            Ok(entry) => layout.rows(context, &entry, answer.as_ref()).await,
            Err(problem) => Err(problem),
        };
        let mut kept = 0;
        match made {
            Ok(Some((made, memory))) => {
                rows.extend(made);
                kept = memory;
            }
            Ok(None) => outcome.counts.skipped += count,
            Err(problem) if is_about_entry(&problem) => outcome.drop_rows(count, in_entry(at, problem)),
            Err(problem) => return Err(problem),
        }
        context.memory.set_needed(before + kept);
        if before + kept - base >= PIECE_BYTES {
            write(context, &log, std::mem::take(&mut rows), outcome).await?;
            context.memory.set_needed(base);
        }
    }
    write(context, &log, rows, outcome).await
}

/// A view's setting, and its log in the cluster of its project.
async fn open_log(caller: &ApiCaller, path: &NamePath) -> Result<(Logging, Group<ProxyTransport>), Problem> {
    let (view, state) = (path.full()?, caller.node().state());
    let name = log_name(&view);
    let known = state.catalog.group_named(&name.project, &name.name, name.version);
    let (Some(logging), Some(known)) = (state.catalog.logging(&view), known) else {
        let message = format!("view {view} has no log; add `logging: true` to its definition");
        return Err(Problem::new(ErrorCode::Conflict, message));
    };
    caller.check("Write", state.catalog.may_log(&caller.who, &known.group))?;
    let work = Work::of_definitions([&known.group]);
    caller.context.admit(work).await?;
    let Some(member) = caller.member_for(&path.project) else {
        return Ok((logging, caller.client.group_of(known.group.clone())));
    };
    let name = &name.to_string();
    Ok((logging, caller.in_cluster(&member, |client| async move { Ok(client.group(name).await?) }).await?))
}

/// Fails if no row of the request has been logged, because later ones would meet the same error.
async fn write(
    context: &RequestContext,
    log: &Group<ProxyTransport>,
    rows: Vec<WriteRow>,
    outcome: &mut Outcome,
) -> Result<(), Problem> {
    if rows.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(log.definition().features.iter().map(|feature| feature.name.as_str()));
    context.admit(Work::cpu(context.memory.needed() / 8 + 20 * names.len() * rows.len())).await?;
    let options = WriterOptions { deadline: context.time_left(DEADLINE_DEFAULT)?, ..WriterOptions::default() };
    let writer = log.writer(&names, options)?;
    // For errors that end the request from outside this handler.
    context.set_may_have_written(outcome.may_have_written().then_some(true));
    let mut failure = None;
    for batch in writer.write_rows(&rows).await? {
        match batch.result {
            Ok(_) => outcome.counts.logged += batch.rows.len(),
            Err(error) => {
                outcome.is_unknown |= error.may_have_happened();
                outcome.drop_rows(batch.rows.len(), failure.insert(Problem::from(error)).clone());
            }
        }
    }
    context.set_may_have_written(Some(outcome.may_have_written()));
    failure.filter(|_| outcome.counts.logged == 0).map_or(Ok(()), Err)
}

/// Whether the other entries can be logged in spite of it.
fn is_about_entry(problem: &Problem) -> bool {
    [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY].contains(&problem.status)
}

fn in_entry(at: usize, mut problem: Problem) -> Problem {
    problem.error.message.insert_str(0, &format!("entry {at}: "));
    problem
}

#[derive(Default)]
struct Outcome {
    counts: Logged,
    first_error: Option<Problem>,
    /// Whether dropped rows may have been written.
    is_unknown: bool,
}

impl Outcome {
    fn drop_rows(&mut self, rows: usize, why: Problem) {
        self.counts.dropped += rows;
        self.first_error.get_or_insert(why);
    }

    fn may_have_written(&self) -> bool {
        self.counts.logged > 0 || self.is_unknown
    }
}
