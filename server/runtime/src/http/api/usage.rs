//! Row and reader statistics of a feature group or view, and sample keys.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::Json;
use serde::Serialize;
use stoa_client::plan::KeyPart;
use stoa_env::{Clock, RealClock};
use stoa_protocol::about::Subject;
use stoa_protocol::extension::Extensions;
use stoa_protocol::freshness::FeatureFreshness;
use stoa_protocol::{ErrorCode, KeyValue};
use utoipa::ToSchema;

use super::ApiResult;
use super::lookup::NamePath;
use super::parse::Keys;
use crate::http::auth::ApiCaller;
use crate::http::extract::UrlPath;
use crate::http::problem::Problem;
use crate::operator::data_health::{FreshnessStatus, freshness};

/// Statistics. Timestamps are microseconds since 1970-01-01T00:00:00Z. For a view, only readers are reported.
#[derive(Serialize, ToSchema)]
pub struct Facts {
    /// Whether all nodes and partitions responded.
    complete: bool,
    rows: Option<u64>,
    /// Null if the last write predates the snapshots that the nodes started from.
    last_write_us: Option<i64>,
    newest_event_us: Option<i64>,
    /// The freshness target set by the owner.
    freshness_us: Option<i64>,
    /// Whether the newest event is within that target. Alerts use `freshness`, which may require more than one row.
    fresh: Option<bool>,
    /// The targets of the feature group and its features that can be evaluated now.
    #[schema(required = false)]
    freshness: Vec<FreshnessStatus>,
    /// Sampled fraction of nulls (0 to 1) for each feature that the caller may read.
    null_shares: BTreeMap<String, f64>,
    reads_per_s: f64,
    /// Most active first. Visible only to owners.
    readers: Vec<Reader>,
}

#[derive(Serialize, ToSchema)]
struct Reader {
    who: String,
    view: String,
    reads_per_s: f64,
    /// Time since the last read.
    idle_us: u64,
}

impl From<stoa_client::Statistics> for Facts {
    fn from(facts: stoa_client::Statistics) -> Self {
        let (target_us, newest) = (facts.about.and_then(|about| about.fresh_us), facts.rows.newest_event_us);
        let reads_per_s = facts.readers.iter().fold(0.0, |sum, reader| sum + reader.per_minute as f64 / 60.0);
        let named = facts.readers.into_iter().filter(|reader| !reader.who.is_empty());
        Self {
            complete: facts.nodes_missing.is_empty() && facts.partitions_missing.is_empty(),
            rows: None,
            last_write_us: facts.rows.written_us,
            newest_event_us: newest,
            freshness_us: target_us,
            fresh: target_us
                .map(|target_us| newest.is_some_and(|newest| RealClock.wall().0.saturating_sub(newest) <= target_us)),
            freshness: Vec::new(),
            null_shares: BTreeMap::new(),
            reads_per_s,
            readers: named
                .map(|of| Reader {
                    who: of.who,
                    view: of.view,
                    reads_per_s: of.per_minute as f64 / 60.0,
                    idle_us: of.idle_us,
                })
                .collect(),
        }
    }
}

/// Get a feature group's row and reader statistics
#[utoipa::path(get, path = "/v1/groups/{project}/{name}/facts", tag = "catalog", params(NamePath),
    responses((status = 200, description = "Current statistics", body = Facts)))]
pub(super) async fn group_facts(caller: ApiCaller, UrlPath(path): UrlPath<NamePath>) -> ApiResult<Facts> {
    let (client, group) = caller.locate_group(&path).await?;
    let subject = Subject::Group(path.full()?);
    let state = caller.node().state();
    let has_targets = state.catalog.about(&subject).is_some_and(|about| about.fresh_us.is_some())
        || state.catalog.extensions(&subject).is_some_and(Extensions::has::<FeatureFreshness>);
    let targets = async { if has_targets { freshness(&client, &group).await } else { None } };
    let (facts, targets) = futures_util::future::join(client.group_statistics(&group), targets).await;
    let facts = facts?;
    let shares = group
        .live_features()
        .filter_map(|(at, feature)| Some((feature.name.clone(), facts.rows.null_share(at.into())?)));
    let freshness = targets.iter().flatten().map(Into::into).collect();
    Ok(Json(Facts { rows: Some(facts.rows.rows), null_shares: shares.collect(), freshness, ..facts.into() }))
}

/// Get a view's reader statistics
#[utoipa::path(get, path = "/v1/views/{project}/{name}/facts", tag = "catalog", params(NamePath),
    responses((status = 200, description = "Current statistics", body = Facts)))]
pub(super) async fn view_facts(caller: ApiCaller, UrlPath(path): UrlPath<NamePath>) -> ApiResult<Facts> {
    let (client, _) = caller.locate_view(&path).await?;
    Ok(Json(client.view_statistics(path.full()?).await?.into()))
}

/// Sample keys, usable as the body of a read request.
#[derive(Serialize, ToSchema)]
pub struct Examples {
    /// Up to five keys.
    #[schema(value_type = Vec<BTreeMap<String, Value>>)]
    rows: Vec<Keys>,
}

/// Get sample keys of a feature group
///
/// The caller must belong to the feature group's project and have permission to read all of its features.
#[utoipa::path(get, path = "/v1/groups/{project}/{name}/examples", tag = "rows", params(NamePath),
    responses((status = 200, description = "Sample keys", body = Examples)))]
pub(super) async fn group_examples(caller: ApiCaller, UrlPath(path): UrlPath<NamePath>) -> ApiResult<Examples> {
    let (client, group) = caller.locate_group(&path).await?;
    let row = |key: &Vec<KeyValue>| {
        group.entity.keys.iter().map(|column| column.name.clone()).zip(key.iter().map(json)).collect()
    };
    Ok(Json(Examples { rows: client.examples(&group).await?.iter().map(row).collect() }))
}

/// Get sample keys of a view
///
/// Keys come from the view's feature groups whose keys the caller may see. The result is empty unless those feature
/// groups cover every key column.
#[utoipa::path(get, path = "/v1/views/{project}/{name}/examples", tag = "rows", params(NamePath),
    responses((status = 200, description = "Sample keys", body = Examples)))]
pub(super) async fn view_examples(caller: ApiCaller, UrlPath(path): UrlPath<NamePath>) -> ApiResult<Examples> {
    let (client, found) = caller.locate_view(&path).await?;
    let view = client.view_from(&found)?;
    let plan = view.plan();
    let mut sources: Vec<_> =
        plan.groups.iter().map(|group| (group.id, Vec::from_iter(group.key().iter().map(KeyPart::given)))).collect();
    // Start with the widest keys: a (product, store) key also supplies a matching product key.
    sources.sort_by_key(|(_, columns)| Reverse(columns.iter().flatten().count()));
    let mut values = vec![Vec::new(); plan.keys.len()];
    for (id, columns) in sources {
        let is_needed = columns.iter().flatten().any(|column| values[*column].is_empty());
        let Some(group) = found.message.groups.iter().find(|group| is_needed && group.id == id) else { continue };
        let keys = match client.examples(group).await.map_err(Problem::from) {
            Err(problem) if problem.error.code == ErrorCode::Forbidden => continue,
            keys => keys?,
        };
        keys.iter()
            .flat_map(|key| columns.iter().zip(key))
            .filter_map(|(column, value)| column.zip(Some(value)))
            .for_each(|(column, value)| values[column].push(json(value)));
    }
    let row =
        |at: usize| plan.keys.iter().zip(&values).map(|(column, all)| (column.name.clone(), all[at].clone())).collect();
    Ok(Json(Examples { rows: (0..values.iter().map(Vec::len).min().unwrap_or(0)).map(row).collect() }))
}

fn json(key: &KeyValue) -> serde_json::Value {
    match key {
        KeyValue::Bool(value) => (*value).into(),
        // Larger integers become strings, because JavaScript would round them to a different key.
        KeyValue::Int(value) if value.unsigned_abs() < 1 << 53 => (*value).into(),
        other => other.to_string().into(),
    }
}
