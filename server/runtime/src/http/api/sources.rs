//! The status and control of Kafka sources. Requests use the caller's client, so the metadata leader checks and audits
//! the caller.

use axum::Json;
use serde::Deserialize;
use stoa_definitions::parse_start;
use stoa_protocol::ErrorCode;
use stoa_protocol::source_status::{SourceAction, SourceControl};
use utoipa::{IntoParams, ToSchema};

use super::Answer;
use crate::http::auth::Asker;
use crate::http::extract::{At, Sent};
use crate::http::problem::Problem;
use crate::operator::REQUEST_LIMIT;
use crate::operator::federation::MissingCluster;
use crate::operator::source_counts::{CountedSource, CountedSources};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub struct SourcePath {
    /// The project name.
    #[param(pattern = "^[a-z][a-z0-9_]*$", example = "shop")]
    project: String,
    /// The source name.
    #[param(pattern = "^[a-z][a-z0-9_]*$")]
    source: String,
}

impl SourcePath {
    pub fn full(&self) -> String {
        format!("{}/{}", self.project, self.source)
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"to": "2026-12-24T17:00:00Z"})))]
pub struct RewindRequest {
    /// `earliest`, `latest` or a time.
    to: String,
}

/// List sources
#[utoipa::path(get, path = "/v1/sources", tag = "sources",
    responses((status = 200, description = "The status of each source that the caller may see", body = CountedSources)))]
pub(super) async fn list_sources(asker: Asker) -> Answer<CountedSources> {
    let all = asker.client.all_source_details(asker.call.left(REQUEST_LIMIT)?).await?;
    Ok(Json(CountedSources::new(&all.found, MissingCluster::list(all.missing))))
}

/// Get a source's status
#[utoipa::path(get, path = "/v1/sources/{project}/{source}", tag = "sources", params(SourcePath),
    responses((status = 200, description = "The source's status", body = CountedSource)))]
pub(super) async fn get_source(asker: Asker, At(path): At<SourcePath>) -> Answer<CountedSource> {
    status(&asker, &path).await
}

/// Pause a source
///
/// Requires permission to write its feature group.
#[utoipa::path(post, path = "/v1/sources/{project}/{source}/pause", tag = "sources", params(SourcePath),
    responses((status = 200, description = "The source's new status", body = CountedSource)))]
pub(super) async fn pause_source(asker: Asker, At(path): At<SourcePath>) -> Answer<CountedSource> {
    control(&asker, &path, SourceAction::Pause).await
}

/// Resume a source
///
/// Continues a paused or stopped source at its checkpoints. Requires permission to write its feature group.
#[utoipa::path(post, path = "/v1/sources/{project}/{source}/resume", tag = "sources", params(SourcePath),
    responses((status = 200, description = "The source's new status", body = CountedSource)))]
pub(super) async fn resume_source(asker: Asker, At(path): At<SourcePath>) -> Answer<CountedSource> {
    control(&asker, &path, SourceAction::Resume).await
}

/// Rewind a source
///
/// Discards the checkpoints. A later position skips records, and replaying records older than the feature group's
/// `late_horizon` can bring deleted rows back. A paused source stays paused. Requires permission to write its feature
/// group.
#[utoipa::path(post, path = "/v1/sources/{project}/{source}/rewind", tag = "sources", params(SourcePath),
    request_body = RewindRequest,
    responses((status = 200, description = "The source's new status", body = CountedSource)))]
pub(super) async fn rewind_source(asker: Asker, At(path): At<SourcePath>, sent: Sent) -> Answer<CountedSource> {
    let RewindRequest { to } = sent.json()?;
    control(&asker, &path, SourceAction::Rewind(parse_start(&to)?)).await
}

async fn control(asker: &Asker, path: &SourcePath, action: SourceAction) -> Answer<CountedSource> {
    let control = SourceControl { name: path.full(), action };
    let limit = asker.call.left(REQUEST_LIMIT)?;
    asker.in_project(&path.project, |client| async move { Ok(client.control_source(&control, limit).await?) }).await?;
    status(asker, path).await
}

async fn status(asker: &Asker, path: &SourcePath) -> Answer<CountedSource> {
    let (name, limit) = (&path.full(), asker.call.left(REQUEST_LIMIT)?);
    let details = asker
        .in_project(&path.project, |client| async move { Ok(client.source_details(Some(name), limit).await?) })
        .await?;
    let source = details.answer.sources.first().map(|source| Json(CountedSource::new(&details, source)));
    source.ok_or_else(|| Problem::new(ErrorCode::NotFound, format!("there is no source {name}")))
}
