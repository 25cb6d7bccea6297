//! The data health report.

use axum::Json;
use serde::Deserialize;
use stoa_protocol::about::{FullName, Subject};
use utoipa::IntoParams;

use super::ApiResult;
use crate::http::auth::ApiCaller;
use crate::http::extract::UrlQuery;
use crate::http::problem::Problem;
use crate::operator::data_health::DataHealthReport;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Scope {
    /// Only this project.
    project: Option<String>,
    /// Only this feature group, as `project/name@version`, with its sources, its readers and its project's quota.
    group: Option<String>,
    /// Only this view, as `project/name@version`, with its feature groups.
    view: Option<String>,
}

/// Get the data health report
///
/// It lists what is stale, failing, drifting, empty or near its quota, as far as the caller may see it. Give at most one
/// parameter. A home cluster includes its members.
#[utoipa::path(get, path = "/v1/data-health", tag = "statistics", params(Scope),
    responses((status = 200, description = "The report, whether or not it has problems", body = DataHealthReport)))]
pub(super) async fn get_data_health(
    caller: ApiCaller,
    UrlQuery(scope): UrlQuery<Scope>,
) -> ApiResult<DataHealthReport> {
    let parse = |what, name: String| FullName::parse(what, &name).map_err(|error| Problem::invalid(error.to_string()));
    let subject = match (scope.project, scope.group, scope.view) {
        (project, None, None) => project.map(Subject::Project),
        (None, Some(group), None) => Some(Subject::Group(parse("the name of a feature group", group)?)),
        (None, None, Some(view)) => Some(Subject::View(parse("the name of a view", view)?)),
        _ => return Err(Problem::invalid("give at most one of project, group and view")),
    };
    Ok(Json(DataHealthReport::fetch(&caller.client, subject.as_ref()).await?))
}
