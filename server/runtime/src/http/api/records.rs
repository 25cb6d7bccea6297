//! Named training sets, loads and the status of histories, from the metadata leader.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::Json;
use serde::{Deserialize, Serialize};
use stoa_client::Gathered;
use stoa_protocol::about::FullName;
use stoa_protocol::history::HistoryStatus;
use stoa_protocol::message::GroupRequest;
use utoipa::{IntoParams, ToSchema};

use super::ApiResult;
use super::lookup::NamePath;
use crate::http::auth::ApiCaller;
use crate::http::extract::{UrlPath, UrlQuery};
use crate::http::problem::Problem;
use crate::operator::REQUEST_LIMIT;
use crate::operator::federation::MissingCluster;
use crate::operator::loads::LoadList;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TrainingSetFilter {
    /// Only those of this view, as `project/name@version`.
    view: Option<String>,
    /// Only those with features of this feature group, as `project/name@version`.
    group: Option<String>,
    /// With `group`: only those with this feature.
    feature: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub struct TrainingSets {
    /// Newest first.
    training_sets: Vec<TrainingSet>,
    /// The members of the federation that did not respond, if any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreachable_clusters: Vec<MissingCluster>,
}

#[derive(Serialize, ToSchema)]
struct TrainingSet {
    name: String,
    view: String,
    rows: u64,
    /// Whether it has only values that had arrived by each label's time.
    as_served: bool,
    /// Where its labels and settings are stored.
    location: String,
    created_us: i64,
    created_by: String,
    /// Whether the caller may read all of its features, which a comparison with it requires.
    may_read: bool,
}

/// List named training sets
#[utoipa::path(get, path = "/v1/training-sets", tag = "statistics", params(TrainingSetFilter),
    responses((status = 200, description = "The training sets that the caller may see", body = TrainingSets)))]
pub(super) async fn list_training_sets(
    caller: ApiCaller,
    UrlQuery(filter): UrlQuery<TrainingSetFilter>,
) -> ApiResult<TrainingSets> {
    let view = filter.view.map(|name| FullName::parse("the view", &name)).transpose()?;
    let group = filter.group.map(|name| FullName::parse("the feature group", &name)).transpose()?;
    if filter.feature.is_some() && group.is_none() {
        return Err(Problem::invalid("the parameter `feature` requires `group`"));
    }
    let project = view.as_ref().map(|view| view.project.as_str());
    let Gathered { found: mut sets, missing } = caller
        .client
        .all_training_sets(view.as_ref(), project.as_slice(), caller.context.time_left(REQUEST_LIMIT)?)
        .await?;
    sets.sort_by_key(|set| Reverse(set.created_us));

    let catalog = &caller.node().state().catalog;
    let open =
        |FullName { project, name, version }| catalog.open_group(&caller.who, &GroupRequest { project, name, version });
    let group = group.map(open).transpose()?;
    // `None` if the filter excludes the view.
    let may_read = |name: &FullName| {
        let view = &catalog.view_named(&name.project, &name.name, name.version)?.view;
        let is_wanted = group.as_ref().is_none_or(|group| {
            let read = view.features.iter().filter(|feature| feature.group == group.id);
            let mut names = read.filter_map(|feature| group.features.get(usize::from(feature.feature)));
            names.any(|feature| filter.feature.as_ref().is_none_or(|wanted| *wanted == feature.name))
        });
        is_wanted.then(|| catalog.may_read_view(&caller.who, view).is_ok())
    };
    let mut views = BTreeMap::new();
    let training_sets = sets.into_iter().filter_map(|set| {
        Some(TrainingSet {
            may_read: (*views.entry(set.view.clone()).or_insert_with_key(&may_read))?,
            name: set.name,
            view: set.view.to_string(),
            rows: set.rows,
            as_served: set.as_served,
            location: set.location,
            created_us: set.created_us,
            created_by: set.created_by,
        })
    });
    Ok(Json(TrainingSets {
        training_sets: training_sets.collect(),
        unreachable_clusters: MissingCluster::list(missing),
    }))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct HistoryFilter {
    /// Only that of this feature group, as `project/name@version`.
    group: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub struct Histories {
    /// Sorted by feature group.
    histories: Vec<History>,
    /// The members of the federation that did not respond, if any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreachable_clusters: Vec<MissingCluster>,
}

/// The status of a feature group's history, as its archiver last reported it.
#[derive(Serialize, ToSchema, Clone)]
pub struct History {
    group: String,
    /// `archiving`, `stalled` or `no_archiver`.
    state: &'static str,
    /// Null if history is kept indefinitely.
    retention_us: Option<i64>,
    /// The URI of the Delta table.
    location: Option<String>,
    archiver: Option<String>,
    report_age_seconds: Option<f64>,
    rows: u64,
    /// Gaps that nobody has accepted.
    open_gaps: u64,
    /// Why the archiver cannot make progress.
    problem: Option<String>,
}

impl From<&HistoryStatus> for History {
    fn from(status: &HistoryStatus) -> Self {
        let optional = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        Self {
            group: status.group.to_string(),
            state: status.state().name(),
            retention_us: status.retention_us,
            location: optional(&status.report.location),
            archiver: optional(&status.report.archiver),
            report_age_seconds: status.report_age_us.map(|us| (us / 1_000) as f64 / 1e3),
            rows: status.report.rows,
            open_gaps: status.report.open_gaps,
            problem: optional(&status.report.problem),
        }
    }
}

/// List the status of histories
#[utoipa::path(get, path = "/v1/histories", tag = "statistics", params(HistoryFilter),
    responses((status = 200, description = "The feature groups with history that the caller may see", body = Histories)))]
pub(super) async fn list_histories(
    caller: ApiCaller,
    UrlQuery(filter): UrlQuery<HistoryFilter>,
) -> ApiResult<Histories> {
    let group = filter.group.map(|name| FullName::parse("the feature group", &name)).transpose()?;
    let project = group.as_ref().map(|group| group.project.as_str());
    let Gathered { found: all, missing } =
        caller.client.all_histories(project.as_slice(), caller.context.time_left(REQUEST_LIMIT)?).await?;
    let wanted = all.iter().filter(|status| group.as_ref().is_none_or(|group| *group == status.group));
    Ok(Json(Histories {
        histories: wanted.map(History::from).collect(),
        unreachable_clusters: MissingCluster::list(missing),
    }))
}

/// List the recent loads of a feature group
#[utoipa::path(get, path = "/v1/groups/{project}/{name}/loads", tag = "catalog", params(NamePath),
    responses((status = 200, description = "Up to 50 loads", body = LoadList)))]
pub(super) async fn list_loads(caller: ApiCaller, UrlPath(path): UrlPath<NamePath>) -> ApiResult<LoadList> {
    let (client, group) = caller.locate_group(&path).await?;
    Ok(Json(LoadList::from(&client.loads(&group.full_name()).await?)))
}
