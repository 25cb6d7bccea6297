//! Exports, plans, applies and drops definitions, in YAML.
//!
//! An `ETag` identifies the catalog's current version of a set of documents, in any order. The tag of an export or a
//! plan is therefore valid in `If-Match` for a change to the same documents.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use stoa_client::{Accepted, AdminError, Assessment, ConsequenceKind, Droppable};
use stoa_definitions::{
    Change, Changes, Delete, ParsedSize, REVIEW_DEADLINE, in_order, memory_warnings, parse_admitted, plan_rebuilds,
    review_changes, write_extended,
};
use stoa_protocol::ErrorCode;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::Extended;
use utoipa::{IntoParams, ToSchema};

use super::confirm::{Unconfirmed, confirm};
use super::lookup::NamePath;
use super::search::Kind;
use super::sources::SourcePath;
use crate::http::admission::Work;
use crate::http::auth::ApiCaller;
use crate::http::body::RequestBody;
use crate::http::context::Expansion;
use crate::http::extract::{UrlPath, UrlQuery, format_etag, matches_etag};
use crate::http::problem::{Problem, ProblemDetails};
use crate::http::response::text_header;

/// Shorter than the default timeout of the whole request.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(20);
/// The time to parse one byte of YAML.
const PARSE_NS_PER_BYTE: usize = 300;
/// Aliases can expand a few hundred bytes of YAML to this many.
const ALIASED_BYTES: usize = 1 << 20;
/// The memory of a plan, per byte of YAML: the definitions, their comparison, the request, and the response.
const PLAN_BYTES_PER_BYTE: usize = 8;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ExportQuery {
    /// Export only this project's definitions.
    project: Option<String>,
    /// Use with `name` to export a single definition.
    #[param(inline)]
    kind: Option<Kind>,
    /// The definition's name, such as `shop` or `shop/rank@1`.
    name: Option<String>,
}

/// Export definitions
#[utoipa::path(get, path = "/v1/definitions", tag = "changes", params(ExportQuery), responses(
    (status = 200, description = "YAML documents", content_type = "text/plain", body = String, headers(("ETag" = String))),
    (status = 304, description = "Not modified (`If-None-Match` matches)")))]
pub(super) async fn get_definitions(
    caller: ApiCaller,
    UrlQuery(query): UrlQuery<ExportQuery>,
) -> Result<Response, Problem> {
    let subject = match (query.kind, query.name) {
        (None, None) => None,
        (Some(Kind::Project), Some(name)) => Some(Subject::Project(name)),
        (Some(Kind::Entity), Some(name)) => Some(Subject::Entity(name)),
        (Some(Kind::Group), Some(name)) => Some(Subject::Group(FullName::parse("the name", &name)?)),
        (Some(Kind::View), Some(name)) => Some(Subject::View(FullName::parse("the name", &name)?)),
        (Some(Kind::Source), Some(name)) => Some(Subject::Source(name)),
        _ => {
            return Err(Problem::invalid(
                "specify both kind (project, entity, group, view or source) and name, or neither",
            ));
        }
    };
    let only: Vec<_> =
        subject.iter().flat_map(|of| [DefinitionId::Of(of.clone()), DefinitionId::About(of.clone())]).collect();
    let (mut all, wants_some) =
        (caller.client.definitions_extended(&only).await?, subject.is_some() || query.project.is_some());
    if subject.is_none() {
        stoa_definitions::remove_logs(&mut all.base, |_| true);
    }
    if let Some(Subject::Project(name)) = &subject {
        all.base.extend(caller.client.locations(&[name]).await?);
    }
    if let Some(Subject::Group(name)) = subject {
        all.base.extend(caller.client.history_settings(&[name]).await?.into_iter().map(Definition::History));
    }
    let documents = documents(&all, query.project.as_deref());
    if documents.is_empty() && wants_some {
        return Err(Problem::new(
            ErrorCode::NotFound,
            format!("definition not found, or not visible to {}", caller.who),
        ));
    }
    Ok(([(header::ETAG, etag_of(&documents))], documents.join("---\n")).into_response())
}

fn documents(all: &Extended<Vec<Definition>>, project: Option<&str>) -> Vec<String> {
    let is_wanted = |id: &DefinitionId| match id {
        _ if project.is_none() => true,
        DefinitionId::Of(subject) => subject.project() == project,
        DefinitionId::Grant(grant) => Some(grant.project.as_str()) == project,
        DefinitionId::About(_) | DefinitionId::History(_) | DefinitionId::Location(_) => false,
    };
    write_extended(all).into_iter().filter(|(id, _)| is_wanted(id)).map(|(_, text)| text).collect()
}

fn etag_of(documents: impl IntoIterator<Item: AsRef<str>>) -> String {
    format_etag(
        documents
            .into_iter()
            .map(|text| xxhash_rust::xxh3::xxh3_64(text.as_ref().as_bytes()))
            .fold(0, u64::wrapping_add),
    )
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeleteQuery {
    /// In the projects that the body defines, delete the feature groups, grants, views and sources that it omits.
    delete: Option<bool>,
    /// Like `delete`, even if a project with several feature groups would lose all of them. It accepts `delete-rows`.
    delete_all: Option<bool>,
    /// The kinds of consequences to accept, separated by commas, such as `delete-rows`. Any other fails an apply with 409.
    accept: Option<String>,
}

impl DeleteQuery {
    fn accepted(&self) -> Result<Accepted, Problem> {
        accepted(self.accept.as_deref(), self.delete_all)
    }
}

/// The kinds in `accept`, and `delete-rows` if an option that implies it is set.
pub(super) fn accepted(accept: Option<&str>, deletes_rows: Option<bool>) -> Result<Accepted, Problem> {
    let named: Accepted = accept.unwrap_or_default().parse().map_err(Problem::invalid)?;
    Ok(if deletes_rows == Some(true) { named.and(ConsequenceKind::DeleteRows) } else { named })
}

#[derive(Serialize, ToSchema)]
pub struct Plan {
    changes: Vec<Change>,
    /// Number of unchanged definitions.
    unchanged: usize,
    /// The line-by-line diff, as printed by `stoa plan`.
    text: String,
    /// The views of other projects that lose a grant, the grants and `personal` marks that have no effect, and
    /// the memory quotas that wider rows would exceed.
    warnings: Vec<String>,
}

impl Plan {
    /// Call it before the changes are applied.
    async fn of(caller: &ApiCaller, changes: &Changes, assessment: Assessment, render: Work) -> Result<Self, Problem> {
        let mut warnings = assessment.review.warnings;
        let extensions = changes.request_extended().extensions;
        let of_memory = Box::pin(memory_warnings(&caller.client, changes, &extensions));
        warnings.extend(tokio::time::timeout(review_deadline(caller)?, of_memory).await.unwrap_or_default());
        caller.context.admit(render).await?;
        Ok(Self { changes: changes.list(), unchanged: changes.counts()[3], text: changes.text(), warnings })
    }
}

/// Leaves most of the request's time for the change itself.
fn review_deadline(caller: &ApiCaller) -> Result<Duration, Problem> {
    Ok((caller.context.time_left(DEADLINE_DEFAULT)? / 4).min(REVIEW_DEADLINE))
}

/// Preview definition changes
#[utoipa::path(post, path = "/v1/definitions/plan", tag = "changes", params(DeleteQuery),
    request_body(content = String, content_type = "text/plain", description = "YAML documents", example = "kind: project\nname: shop\n"),
    responses((status = 200, description = "The planned changes; nothing was applied", body = Plan, headers(("ETag" = String, description = "The value to send in `If-Match`")))))]
pub(super) async fn plan(
    caller: ApiCaller,
    UrlQuery(query): UrlQuery<DeleteQuery>,
    payload: RequestBody,
) -> Result<Response, Problem> {
    let (mut changes, render) = changes(&caller, query, payload).await?;
    Box::pin(plan_rebuilds(&caller.client, &mut changes)).await?;
    if !changes.is_empty() {
        caller.client.plan_extended(&changes.request_extended()).await?;
    }
    let assessment = review_changes(&caller.client, &mut changes, review_deadline(&caller)?).await;
    let plan = Plan::of(&caller, &changes, assessment, render).await?;
    Ok(([(header::ETAG, etag_of(changes.before()))], Json(plan)).into_response())
}

/// Apply definitions
///
/// All definitions are applied atomically.
#[utoipa::path(post, path = "/v1/definitions/apply", tag = "changes",
    params(DeleteQuery, ("If-Match" = Option<String>, Header, nullable = false, description = "The `ETag` of a plan or export of the same documents.")),
    request_body(content = String, content_type = "text/plain", description = "YAML documents", example = "kind: project\nname: shop\n"),
    responses((status = 200, description = "The applied changes", body = Plan,
        headers(("Stoa-Unconfirmed-Nodes" = String, description = "Nodes that may still use the previous permissions"),
            ("Stoa-Unconfirmed-Clusters" = String, description = "Member clusters that have not confirmed the change"))),
        (status = 412, description = "The definitions have changed since the `ETag` was issued", body = ProblemDetails, content_type = "application/problem+json")))]
pub(super) async fn apply(
    caller: ApiCaller,
    UrlQuery(query): UrlQuery<DeleteQuery>,
    headers: HeaderMap,
    payload: RequestBody,
) -> Result<(Unconfirmed, Json<Plan>), Problem> {
    let client = caller.client.accepting(query.accepted()?);
    let (mut changes, render) = changes(&caller, query, payload).await?;
    if headers.get(header::IF_MATCH).is_some_and(|seen| !matches_etag(seen, &etag_of(changes.before()))) {
        let problem = Problem::new(
            ErrorCode::Conflict,
            "the definitions have changed since the ETag in If-Match was issued; review them again",
        );
        return Err(problem.with_status(StatusCode::PRECONDITION_FAILED));
    }
    let assessment = review_changes(&client, &mut changes, review_deadline(&caller)?).await;
    assessment.check()?;
    let plan = Plan::of(&caller, &changes, assessment, render).await?;
    // Nothing may refuse the request once the change is committed.
    caller.context.set_expansion(Expansion::None);
    if !changes.is_empty() {
        let done =
            client.change_extended(&changes.request_extended(), caller.context.time_left(DEADLINE_DEFAULT)?).await?;
        caller.node().catch_up(done.version).await;
    }
    Ok((confirm(&caller).await, Json(plan)))
}

/// Also returns the work of describing the changes.
async fn changes(caller: &ApiCaller, query: DeleteQuery, payload: RequestBody) -> Result<(Changes, Work), Problem> {
    let delete = match (query.delete, query.delete_all) {
        (_, Some(true)) => Delete::All,
        (Some(true), _) => Delete::Some,
        _ => Delete::Nothing,
    };
    let (context, text) = (&caller.context, payload.text().await?);
    let (before, mut yaml_bytes) = (context.memory.needed(), 0);
    let aliased = if text.contains('&') && text.contains('*') { ALIASED_BYTES } else { 0 };
    let length = text.len().min(stoa_definitions::DEFINITIONS_BYTES_MAX);
    let parse = Work { memory: PLAN_BYTES_PER_BYTE * length, cpu_ns: PARSE_NS_PER_BYTE * (length + aliased) };
    context.admit_ahead(parse).await?;
    let admit = |size: ParsedSize| {
        yaml_bytes = size.yaml_bytes;
        context.check_interrupt()?;
        context.memory.set_needed(before);
        context.reserve_now(size.memory)
    };
    let wanted = parse_admitted("body", text, admit)?.map_err(Problem::invalid)?;
    context.memory.set_needed(before);
    context.admit(Work::memory(PLAN_BYTES_PER_BYTE * yaml_bytes)).await?;
    context.set_expansion(Expansion::Definitions);
    let changes = Changes::find_extended(&caller.client, wanted.map(in_order), delete).await.map_err(|error| {
        error.downcast::<AdminError>().map_or_else(|why| Problem::new(ErrorCode::Conflict, why), Problem::from)
    })?;
    // The memory now also covers the catalog's side of the comparison.
    Ok((changes, Work::cpu(4 * (context.memory.needed() - before))))
}

#[derive(Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct DropQuery {
    /// Accept `delete-rows`. The drop then fails with 409 if there are recent online readers or named training sets, or if
    /// a node does not respond.
    if_unused: Option<bool>,
    /// The kinds of consequences to accept, separated by commas, such as `delete-rows`. Any other fails the drop with 409.
    accept: Option<String>,
}

/// Drop a view
///
/// The drop can be undone for a day.
#[utoipa::path(delete, path = "/v1/views/{project}/{name}", tag = "changes", params(NamePath, DropQuery), responses((status = 204, description = "Dropped",
        headers(("Stoa-Warning" = String, description = "The accepted consequences, as percent-encoded UTF-8"),
            ("Stoa-Unconfirmed-Nodes" = String, description = "Nodes that may still use the previous permissions"),
            ("Stoa-Unconfirmed-Clusters" = String, description = "Member clusters that have not confirmed the change")))))]
pub(super) async fn drop_view(
    caller: ApiCaller,
    headers: HeaderMap,
    UrlPath(path): UrlPath<NamePath>,
    UrlQuery(query): UrlQuery<DropQuery>,
) -> Result<(Unconfirmed, StatusCode), Problem> {
    drop(&caller, &headers, Droppable::View(path.full()?.to_string()), query).await
}

/// Drop a feature group and its rows
///
/// Fails while a view reads the feature group, a source writes it, or a project has a grant on it. The drop can be
/// undone for a day.
#[utoipa::path(delete, path = "/v1/groups/{project}/{name}", tag = "changes", params(NamePath, DropQuery), responses((status = 204, description = "Dropped",
        headers(("Stoa-Affected-Views" = String, description = "Views without a grant that were dropped with it"),
            ("Stoa-Warning" = String, description = "The accepted consequences, as percent-encoded UTF-8"),
            ("Stoa-Unconfirmed-Nodes" = String, description = "Nodes that may still use the previous permissions"),
            ("Stoa-Unconfirmed-Clusters" = String, description = "Member clusters that have not confirmed the change")))))]
pub(super) async fn drop_group(
    caller: ApiCaller,
    headers: HeaderMap,
    UrlPath(path): UrlPath<NamePath>,
    UrlQuery(query): UrlQuery<DropQuery>,
) -> Result<(Unconfirmed, StatusCode), Problem> {
    drop(&caller, &headers, Droppable::Group(path.full()?.to_string()), query).await
}

/// Drop a source and its checkpoints
#[utoipa::path(delete, path = "/v1/sources/{project}/{source}", tag = "changes", params(SourcePath, DropQuery), responses((status = 204, description = "Dropped",
        headers(("Stoa-Warning" = String, description = "The accepted consequences, as percent-encoded UTF-8"),
            ("Stoa-Unconfirmed-Nodes" = String, description = "Nodes that may still use the previous permissions"),
            ("Stoa-Unconfirmed-Clusters" = String, description = "Member clusters that have not confirmed the change")))))]
pub(super) async fn drop_source(
    caller: ApiCaller,
    headers: HeaderMap,
    UrlPath(path): UrlPath<SourcePath>,
    UrlQuery(query): UrlQuery<DropQuery>,
) -> Result<(Unconfirmed, StatusCode), Problem> {
    drop(&caller, &headers, Droppable::Source(path.full()), query).await
}

/// Revoke a project's grant on a feature group
///
/// That project's views of the feature group stay, and their reads fail until it is granted again.
#[utoipa::path(delete, path = "/v1/groups/{project}/{name}/grants/{to}", tag = "changes",
    params(NamePath, ("to" = String, Path, description = "The project that holds the grant.")), responses((status = 204, description = "Revoked",
        headers(("Stoa-Affected-Views" = String, description = "Views whose reads now fail"),
            ("Stoa-Unconfirmed-Nodes" = String, description = "Nodes that may still use the previous permissions"),
            ("Stoa-Unconfirmed-Clusters" = String, description = "Member clusters that have not confirmed the change")))))]
pub(super) async fn drop_grant(
    caller: ApiCaller,
    headers: HeaderMap,
    UrlPath((project, name, to)): UrlPath<(String, String, String)>,
) -> Result<(Unconfirmed, StatusCode), Problem> {
    let what = Droppable::Grant { group: NamePath { project, name }.full()?.to_string(), to };
    drop(&caller, &headers, what, DropQuery::default()).await
}

async fn drop(
    caller: &ApiCaller,
    headers: &HeaderMap,
    what: Droppable,
    query: DropQuery,
) -> Result<(Unconfirmed, StatusCode), Problem> {
    if headers.contains_key(header::IF_MATCH) {
        return Err(Problem::malformed(
            "If-Match is not supported for a drop; use /v1/definitions/apply?delete=true instead",
        ));
    }
    let client = caller.client.accepting(accepted(query.accept.as_deref(), query.if_unused)?);
    let assessment = client.assess_drop(&what, review_deadline(caller)?).await?;
    assessment.check()?;
    let warnings = Vec::from_iter(assessment.consequences().map(ToString::to_string));
    let views = assessment.review.views;
    let done = client.drop(&what, caller.context.time_left(DEADLINE_DEFAULT)?).await?;
    caller.node().catch_up(done.version).await;
    let mut response = confirm(caller).await;
    response.0.extend((!views.is_empty()).then(|| ("stoa-affected-views", views.join(", "))));
    response.0.extend((!warnings.is_empty()).then(|| ("stoa-warning", text_header(&warnings.join("; ")))));
    Ok((response, StatusCode::NO_CONTENT))
}
