//! Lists and undoes the drops of the last day.

use axum::Json;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use stoa_definitions::KeptDropJson;
use stoa_protocol::ErrorCode;
use stoa_protocol::about::Subject;
use utoipa::{IntoParams, ToSchema};

use super::ApiResult;
use super::confirm::{Unconfirmed, confirm};
use super::definitions::accepted;
use super::lookup::NamePath;
use crate::http::auth::ApiCaller;
use crate::http::extract::{UrlPath, UrlQuery};
use crate::http::problem::Problem;
use crate::operator::REQUEST_LIMIT;

#[derive(Serialize, ToSchema)]
pub struct KeptDrops {
    /// Newest first.
    drops: Vec<KeptDropJson>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct UndoQuery {
    /// The kinds of consequences to accept, separated by commas, such as `delete-rows`. Any other fails the undo with 409.
    accept: Option<String>,
    /// The listed ID of the drop. The undo fails with 404 if another drop is the last one, so a retry cannot reverse it.
    id: Option<String>,
}

/// List a project's drops that can be undone
#[utoipa::path(get, path = "/v1/projects/{project}/drops", tag = "changes",
    params(("project" = String, Path, example = "shop", pattern = "^[a-z][a-z0-9_]*$")),
    responses((status = 200, description = "The feature groups and views that were dropped in the last day", body = KeptDrops)))]
pub(super) async fn list_drops(caller: ApiCaller, UrlPath(project): UrlPath<String>) -> ApiResult<KeptDrops> {
    let state = caller.node().state();
    if state.catalog.project(&project).is_none() || !state.catalog.uses_project(&caller.who, &project) {
        return Err(Problem::new(ErrorCode::NotFound, format!("project not found, or not visible to {}", caller.who)));
    }
    let (name, deadline) = (project.as_str(), caller.context.time_left(REQUEST_LIMIT)?);
    let all =
        caller.in_project(name, |client| async move { Ok(client.kept_drops(Some(name), deadline).await?) }).await?;
    Ok(Json(KeptDrops { drops: all.iter().map(KeptDropJson::from).collect() }))
}

/// Undo the last drop of a feature group
///
/// Brings it back with its rows, but without its grants and sources. A feature group that has taken the name is dropped
/// in exchange. If that has rows, accept `delete-rows`.
#[utoipa::path(post, path = "/v1/groups/{project}/{name}/undo-drop", tag = "changes", params(NamePath, UndoQuery),
    responses((status = 204, description = "Brought back",
        headers(("Stoa-Unconfirmed-Nodes" = String, description = "Nodes that may not know of it yet"),
            ("Stoa-Unconfirmed-Clusters" = String, description = "Member clusters that have not confirmed the change")))))]
pub(super) async fn undo_group_drop(
    caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
    UrlQuery(query): UrlQuery<UndoQuery>,
) -> Result<(Unconfirmed, StatusCode), Problem> {
    undo(&caller, Subject::Group(path.full()?), query).await
}

/// Undo the last drop of a view
///
/// Brings it back with its named training sets. Bring back its feature groups first.
#[utoipa::path(post, path = "/v1/views/{project}/{name}/undo-drop", tag = "changes", params(NamePath, UndoQuery),
    responses((status = 204, description = "Brought back",
        headers(("Stoa-Unconfirmed-Nodes" = String, description = "Nodes that may not know of it yet"),
            ("Stoa-Unconfirmed-Clusters" = String, description = "Member clusters that have not confirmed the change")))))]
pub(super) async fn undo_view_drop(
    caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
    UrlQuery(query): UrlQuery<UndoQuery>,
) -> Result<(Unconfirmed, StatusCode), Problem> {
    undo(&caller, Subject::View(path.full()?), query).await
}

async fn undo(caller: &ApiCaller, subject: Subject, query: UndoQuery) -> Result<(Unconfirmed, StatusCode), Problem> {
    let accepted = accepted(query.accept.as_deref(), None)?;
    let plan = Box::pin(caller.client.plan_undo(&subject, None)).await?;
    let plan = plan.filter(|plan| query.id.is_none_or(|id| id == plan.kept.undo.id.number.to_string()));
    let plan = plan.ok_or_else(|| Problem::new(ErrorCode::NotFound, format!("no such drop of {subject} is kept")))?;
    Box::pin(plan.run(accepted)).await?;
    caller.node().catch_up(caller.client.catalog_version()).await;
    Ok((confirm(caller).await, StatusCode::NO_CONTENT))
}
