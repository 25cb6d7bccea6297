//! Requests erasures and returns their state. Keys appear only in request bodies.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use stoa_erasure::{Erasure, ErasureError, KEYS_MAX, Request, Status, by_ids};
use stoa_protocol::ErrorCode;
use stoa_protocol::erasure_status::{ErasureQuery, STATUS_PAGE_MAX};
use stoa_protocol::key::encode_key;
use tokio::sync::{Semaphore, SemaphorePermit};
use utoipa::{IntoParams, ToSchema};

use super::ApiResult;
use super::parse::{self, Keys};
use crate::http::auth::ApiCaller;
use crate::http::extract::{RequestBody, UrlPath, UrlQuery};
use crate::http::problem::Problem;

/// Erasures that a process runs at a time. Each holds its keys in memory, and can outlive its request.
const RUNNING_MAX: usize = 32;
static RUNNING: Semaphore = Semaphore::const_new(RUNNING_MAX);
/// How long a request waits for one of them to finish.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a response waits for the online rows to be deleted.
const ROWS_WAIT: Duration = Duration::from_secs(3);

/// The keys to erase, specified by `keys` or `rows` as in a read.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"entity": "product", "keys": {"product_id": [4]}, "dry_run": true})))]
pub struct ErasureRequest {
    entity: String,
    #[schema(value_type = Option<BTreeMap<String, Value>>)]
    keys: Option<Keys>,
    #[schema(value_type = Option<Vec<BTreeMap<String, Value>>>)]
    rows: Option<Vec<Keys>>,
    /// Entities with the same key columns that identify the same people.
    #[serde(default)]
    include: Vec<String>,
    /// Entities to leave alone although they have these key columns.
    #[serde(default)]
    exclude: Vec<String>,
    /// Dropped entities whose history tables are left alone.
    #[serde(default)]
    exclude_history: Vec<String>,
    /// Rewrite node files and history tables now, instead of together with later erasures.
    #[serde(default)]
    purge: bool,
    /// Return what would be affected, and change nothing. The keys are then optional.
    #[serde(default)]
    dry_run: bool,
}

/// What an erasure would affect.
#[derive(Serialize, ToSchema)]
pub struct ErasurePlan {
    entity: String,
    /// The number of distinct keys.
    keys: usize,
    groups: Vec<String>,
    views: Vec<String>,
    entities: Vec<String>,
    /// Entities that are not erased because a key column has another type.
    mismatched_entities: Vec<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ErasureFilter {
    /// Leave out finished erasures.
    pending: Option<bool>,
    /// Only those older than the erasure with this ID.
    before: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub struct Erasures {
    /// Up to 100, newest first.
    erasures: Vec<Status>,
    /// Pass as `before` for the next page.
    next: Option<String>,
}

/// Erase keys
///
/// Erases keys from every feature group whose key contains them, in all clusters, and blocks their old events. This
/// cannot be undone. Nodes and archivers then remove the values from their files by the deadline. The caller must be
/// `admin` or own every affected project. Repeating a request is safe.
#[utoipa::path(post, path = "/v1/erasures", tag = "erasures", request_body = ErasureRequest,
    responses((status = 202, description = "The erasure is durable, and finishes without another request", body = Status),
        (status = 200, description = "The result of a dry run", body = ErasurePlan)))]
pub(super) async fn request_erasure(caller: ApiCaller, payload: RequestBody) -> Result<Response, Problem> {
    let ErasureRequest { entity, keys, rows, include, exclude, exclude_history, purge, dry_run } = payload.json()?;
    let mut request = Request::new(&entity);
    (request.include, request.exclude, request.exclude_history) = (include, exclude, exclude_history);
    request.is_urgent = purge;
    let erasure = Erasure::prepare(caller.client.clone(), request).await?;
    let (plan, mut distinct) = (erasure.plan().clone(), BTreeSet::new());
    if !dry_run || keys.is_some() || rows.is_some() {
        let types = Vec::from_iter(plan.scope.columns.iter().map(|column| column.ty));
        let rows = parse::rows(&format!("entity {entity}"), &plan.scope.columns, keys.as_ref(), rows.as_deref())?;
        if !(1..=KEYS_MAX).contains(&rows.len()) {
            return Err(Problem::invalid(format!("the request has {} keys; expected 1 to {KEYS_MAX}", rows.len())));
        }
        for row in 0..rows.len() {
            let key = Vec::from_iter((0..types.len()).map(|column| rows.value(row, column).clone()));
            encode_key(&types, &key, &mut Vec::new())
                .map_err(|error| Problem::invalid(format!("row {row}: {error}")))?;
            distinct.insert(key);
        }
    }
    if dry_run {
        let (groups, views, entities, mismatched_entities) = (plan.groups, plan.views, plan.entities, plan.mismatched);
        let plan = ErasurePlan { entity, keys: distinct.len(), groups, views, entities, mismatched_entities };
        return Ok(Json(plan).into_response());
    }
    let id = stoa_erasure::new_id();
    // This fails in a cluster that is too old to finish the erasure.
    caller.client.erasure_statuses(&by_ids(vec![id])).await?;
    let permit = admit(&RUNNING, caller.context.time_left(Duration::MAX)?).await?;
    let mut task = stoa_env::spawn("erasure", async move {
        let (_permit, keys) = (permit, Vec::from_iter(distinct));
        erasure.submit(id, &keys).await
    });
    loop {
        if let Ok(done) = tokio::time::timeout(ROWS_WAIT, &mut task).await {
            done.ok()
                .flatten()
                .ok_or_else(|| Problem::new(ErrorCode::NotReady, "the erasure stopped; repeat it"))??;
            break;
        }
        if caller.client.erasure_statuses(&by_ids(vec![id])).await?.iter().any(|status| status.revision.is_some()) {
            break;
        }
    }
    Ok((StatusCode::ACCEPTED, Json(Status::get(&caller.client, id).await?)).into_response())
}

/// Leaves at least half of the caller's time for the erasure, or for a retry on another node.
async fn admit(running: &Semaphore, left: Duration) -> Result<SemaphorePermit<'_>, Problem> {
    let Ok(permit) = tokio::time::timeout(PERMIT_WAIT_MAX.min(left / 2), running.acquire()).await else {
        let message =
            format!("this node is already running {RUNNING_MAX} erasures; nothing was erased, so retry later");
        let mut problem = Problem::new(ErrorCode::Overloaded, message);
        problem.may_have_written = Some(false);
        return Err(problem);
    };
    Ok(permit.expect("it is never closed"))
}

/// List erasures
#[utoipa::path(get, path = "/v1/erasures", tag = "erasures", params(ErasureFilter),
    responses((status = 200, description = "The erasures that the caller requested or could have requested", body = Erasures)))]
pub(super) async fn list_erasures(caller: ApiCaller, UrlQuery(filter): UrlQuery<ErasureFilter>) -> ApiResult<Erasures> {
    let mut query = ErasureQuery::default();
    query.pending_only = filter.pending.unwrap_or(false);
    query.before = filter.before.map(|id| id.parse()).transpose().map_err(Problem::invalid)?;
    let erasures = Status::list(&caller.client, &query).await?;
    Ok(Json(Erasures { next: erasures.get(STATUS_PAGE_MAX - 1).map(|last| last.id.clone()), erasures }))
}

/// Get the state of an erasure
#[utoipa::path(get, path = "/v1/erasures/{id}", tag = "erasures", params(("id" = String, Path, example = "5f0c2a9be1d47c36")),
    responses((status = 200, description = "Its state", body = Status)))]
pub(super) async fn get_erasure(caller: ApiCaller, UrlPath(id): UrlPath<String>) -> ApiResult<Status> {
    let id = id.parse().map_err(|error| Problem::new(ErrorCode::NotFound, error))?;
    Ok(Json(Status::get(&caller.client, id).await?))
}

impl From<ErasureError> for Problem {
    fn from(error: ErasureError) -> Self {
        match error {
            ErasureError::Cluster(error) | ErasureError::Interrupted(error) => error.into(),
            ErasureError::Group(error) => error.into(),
            ErasureError::Unknown(_) => Self::new(ErrorCode::NotFound, error),
            _ => Self::invalid(
                error.to_string().replace("--include", "`include` with").replace("--exclude", "`exclude` with"),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_erasure_without_a_permit_is_refused_and_can_be_retried() {
        let (running, left) = (Semaphore::new(1), Duration::from_millis(2));
        let first = admit(&running, left).await;
        let Err(problem) = admit(&running, left).await else { panic!("both were admitted") };
        assert_eq!((problem.error.code, problem.may_have_written), (ErrorCode::Overloaded, Some(false)));
        drop(first);
        assert!(admit(&running, left).await.is_ok());
    }
}
