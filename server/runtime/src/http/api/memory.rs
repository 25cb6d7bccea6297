//! The memory usage and quota of a project.

use std::time::Duration;

use axum::Json;
use serde::Serialize;
use stoa_protocol::ErrorCode;
use utoipa::ToSchema;

use super::ApiResult;
use crate::http::auth::ApiCaller;
use crate::http::extract::UrlPath;
use crate::http::problem::Problem;

const NODE_LIMIT: Duration = Duration::from_secs(2);

/// A project's memory on its fullest node.
#[derive(Serialize, ToSchema)]
pub struct ProjectMemory {
    /// Null if there is no limit.
    limit_bytes: Option<u64>,
    used_bytes: u64,
    /// Null if no node reported the project.
    node: Option<u64>,
    /// Whether upserts are refused.
    blocked: bool,
    /// Whether every node responded.
    complete: bool,
    /// Largest first.
    groups: Vec<GroupMemoryUsage>,
}

#[derive(Serialize, ToSchema)]
struct GroupMemoryUsage {
    group: String,
    /// All generations.
    bytes: u64,
    /// The staged and the previous generation.
    hidden_bytes: u64,
    mirror: bool,
}

/// Get a project's memory usage and quota
#[utoipa::path(get, path = "/v1/projects/{project}/memory", tag = "catalog",
    params(("project" = String, Path, example = "shop")),
    responses((status = 200, description = "The usage on the project's fullest node", body = ProjectMemory)))]
pub(super) async fn get_project_memory(
    caller: ApiCaller,
    UrlPath(project): UrlPath<String>,
) -> ApiResult<ProjectMemory> {
    let catalog = &caller.node().state().catalog;
    if catalog.project(&project).is_none() || !catalog.uses_project(&caller.who, &project) {
        return Err(Problem::new(ErrorCode::NotFound, format!("project not found, or not visible to {}", caller.who)));
    }
    let all = caller.in_project(&project, |client| async move { Ok(client.project_memory(NODE_LIMIT).await) }).await?;
    let found = all.projects.into_iter().find(|of| of.project == project);
    let (node, usage) = (found.as_ref().map(|of| of.node.0), found.unwrap_or_default());
    let groups = usage.groups.into_iter().map(|of| GroupMemoryUsage {
        group: of.group,
        bytes: of.bytes,
        hidden_bytes: of.hidden_bytes,
        mirror: of.is_mirror,
    });
    Ok(Json(ProjectMemory {
        limit_bytes: usage.limit.or(catalog.memory_quota(&project)),
        used_bytes: usage.used,
        node,
        blocked: usage.blocked,
        complete: all.unreachable.is_empty(),
        groups: groups.collect(),
    }))
}
