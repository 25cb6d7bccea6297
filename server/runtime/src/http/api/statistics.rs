//! Feature statistics and drift.

use std::time::Duration;

use axum::Json;
use serde::Deserialize;
use stoa_client::Client;
use stoa_protocol::trends::TrendsRequest;
use utoipa::IntoParams;

use super::ApiResult;
use super::lookup::NamePath;
use crate::http::auth::ApiCaller;
use crate::http::extract::{UrlPath, UrlQuery};
use crate::http::node_handle::ProxyTransport;
use crate::http::problem::Problem;
use crate::statistics::{Report, StatisticsError, Target, Trends, report};

const TRENDS_LIMIT: Duration = Duration::from_secs(10);

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Selection {
    /// Comma-separated feature names. Default: all.
    features: Option<String>,
    /// A training set to compare with, as `project/name`.
    against: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TrendSelection {
    /// Comma-separated feature names. Default: all.
    features: Option<String>,
}

/// Get statistics of a feature group's features
///
/// They come from a random sample of up to 4,096 online rows, and cover the features that the caller may read.
#[utoipa::path(get, path = "/v1/groups/{project}/{name}/statistics", tag = "statistics", params(NamePath, Selection),
    responses((status = 200, description = "Statistics per feature", body = Report)))]
pub(super) async fn group_statistics(
    caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
    UrlQuery(selection): UrlQuery<Selection>,
) -> ApiResult<Report> {
    let (client, group) = caller.locate_group(&path).await?;
    compute(&client, Target::Group(&group), selection).await
}

/// Get statistics of a view's features
///
/// Each feature group is sampled separately, with up to 4,096 online rows.
#[utoipa::path(get, path = "/v1/views/{project}/{name}/statistics", tag = "statistics", params(NamePath, Selection),
    responses((status = 200, description = "Statistics per feature", body = Report)))]
pub(super) async fn view_statistics(
    caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
    UrlQuery(selection): UrlQuery<Selection>,
) -> ApiResult<Report> {
    let (client, view) = caller.locate_view(&path).await?;
    compute(&client, Target::View(client.view_from(&view)?.plan()), selection).await
}

/// Get statistics and drift of a view's features over time
///
/// These are the results of the drift checks of the last 90 days, which run while the view has a named training set.
/// Of older checks, one per hour, 6 hours or day is kept: the first with the highest level of drift.
#[utoipa::path(get, path = "/v1/views/{project}/{name}/trends", tag = "statistics", params(NamePath, TrendSelection),
    responses((status = 200, description = "Past results per feature", body = Trends)))]
pub(super) async fn view_trends(
    caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
    UrlQuery(selection): UrlQuery<TrendSelection>,
) -> ApiResult<Trends> {
    let (client, view) = caller.locate_view(&path).await?;
    let request = TrendsRequest::new(path.full()?, split_names(selection.features.as_deref()));
    let found = Box::pin(client.trends(&request, TRENDS_LIMIT)).await?;
    Ok(Json(Trends::new(client.view_from(&view)?.plan_with_hidden(), &found)))
}

fn split_names(names: Option<&str>) -> Vec<String> {
    names.unwrap_or_default().split_terminator(',').map(Into::into).collect()
}

async fn compute(
    client: &Client<ProxyTransport>,
    target: Target<'_>,
    Selection { features, against }: Selection,
) -> ApiResult<Report> {
    let names = split_names(features.as_deref());
    let against = against.filter(|name| !name.is_empty());
    match Box::pin(report(client, target, &names, against.as_deref())).await {
        Ok(found) => Ok(Json(found)),
        Err(StatisticsError::Request(error)) => Err(error.into()),
        Err(StatisticsError::Group(error)) => Err(error.into()),
        Err(StatisticsError::View(error)) => Err(error.into()),
        Err(StatisticsError::Invalid(message)) => Err(Problem::invalid(message)),
    }
}
