//! Describes a feature group or view, limited to what the caller may see.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::http::HeaderMap;
use serde::Serialize;
use stoa_catalog::{Catalog, Principal, Visibility};
use stoa_protocol::about::{About, AboutFeature, FullName, Subject};
use stoa_protocol::drift::{DriftInterval, IgnoreDrift};
use stoa_protocol::expression::Program;
use stoa_protocol::{FeatureGroup, FeatureView, KeyColumn};
use utoipa::ToSchema;

use super::ApiResult;
use super::aggregates::{Aggregate, EventId};
use super::logging::LoggingSetting;
use super::lookup::NamePath;
use super::remote::cluster_of;
use crate::http::auth::ApiCaller;
use crate::http::extract::UrlPath;
use crate::http::problem::Problem;
use crate::operator::checks::CheckDefinition;

/// A feature group or view. Unset fields are empty.
#[derive(Serialize, ToSchema, Default)]
pub struct Description {
    name: String,
    description: String,
    /// The key columns that callers pass.
    keys: Vec<Key>,
    /// The stored features that reads return.
    features: Vec<Feature>,
    /// The stored features that the view reads for keys or expressions, but does not return.
    hidden: Vec<Feature>,
    /// The key columns that the view takes from its features.
    links: Vec<KeyLink>,
    /// The view's request inputs.
    inputs: Vec<Key>,
    /// The view's on-demand features.
    on_demand: Vec<OnDemandFeature>,
    /// The view's `logging`, if it is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    logging: Option<LoggingSetting>,
    owner: String,
    tags: Vec<String>,
    /// The features whose drift is not reported as a problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    ignore_drift: Option<Vec<String>>,
    /// The seconds between comparisons with the view's newest training set, unless it is the default. 0 for never.
    #[serde(skip_serializing_if = "Option::is_none")]
    drift_interval_s: Option<u32>,
    /// The deprecation notice.
    deprecated: String,
    /// In a federation, the cluster of its project.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    /// The feature group's entity.
    entity: Option<String>,
    /// The feature group's event time column.
    event_time: Option<String>,
    /// The feature group's event ID.
    event_id: Option<EventId>,
    /// The TTL of the feature group's rows.
    ttl_us: Option<i64>,
    /// Whether the feature group has history.
    history: bool,
    /// The retention period of that history.
    history_retention_us: Option<i64>,
    /// Why reads fail, if a feature group is offline-only or has not been refilled since, or a view has lost a grant.
    unserved: Option<String>,
    /// Whether the caller may write its rows.
    may_write: bool,
    /// For the owners of a feature group: the views of other projects that need a grant of it.
    granted_views: Vec<String>,
    /// The checks of a feature group.
    checks: Vec<CheckDefinition>,
    /// Whether the caller may change its definition.
    may_change: bool,
}

#[derive(Serialize, ToSchema)]
pub struct Key {
    name: String,
    r#type: String,
}

impl Key {
    pub fn of_feature(feature: &stoa_protocol::Feature) -> Self {
        Self { name: feature.name.clone(), r#type: feature.ty.to_string() }
    }

    pub fn all(keys: &[KeyColumn]) -> Vec<Self> {
        keys.iter().map(|key| Self { name: key.name.clone(), r#type: key.ty.to_string() }).collect()
    }
}

#[derive(Serialize, ToSchema)]
struct KeyLink {
    /// The entity, or its role in the view.
    entity: String,
    key: String,
    /// The feature's name in the view.
    feature: String,
}

impl KeyLink {
    fn all(view: &FeatureView) -> Vec<Self> {
        let keys = view.roles.iter().flat_map(|role| role.keys.iter().map(move |key| (role, key)));
        keys.filter_map(|(role, key)| {
            Some(Self { entity: role.name.clone(), key: key.key.clone(), feature: key.link()?.into() })
        })
        .collect()
    }
}

#[derive(Serialize, ToSchema)]
struct Feature {
    name: String,
    r#type: String,
    description: String,
    group: String,
    /// The feature's name in its feature group.
    feature: String,
    owner: String,
    tags: Vec<String>,
    personal: bool,
    aggregate: Option<Aggregate>,
    /// Whether the caller may read its values.
    may_read: bool,
}

#[derive(Serialize, ToSchema)]
struct OnDemandFeature {
    name: String,
    r#type: String,
    expression: String,
    description: String,
}

impl OnDemandFeature {
    fn all(program: &Program) -> Vec<Self> {
        let features = program.definition().returned().cloned().zip(program.outputs());
        features
            .map(|(of, output)| Self {
                name: of.name,
                r#type: output.ty.to_string(),
                expression: of.expression,
                description: of.description,
            })
            .collect()
    }
}

/// Describe a feature group
#[utoipa::path(get, path = "/v1/groups/{project}/{name}", tag = "catalog", params(NamePath),
    responses((status = 200, description = "The feature group", body = Description,
        headers(("Stoa-Cluster-Time-Us" = i64, description = "Cluster time, in microseconds since 1970")))))]
pub(super) async fn get_group(
    caller: ApiCaller,
    UrlPath(path): UrlPath<NamePath>,
) -> Result<(HeaderMap, Json<Description>), Problem> {
    let mut headers = HeaderMap::new();
    let (group, state) = (caller.group(&path).await?, caller.node().state());
    let (describer, visibility) =
        (FeatureDescriber::new(&state.catalog, &caller.who, &group), state.catalog.visibility(&caller.who, &group));
    let shown = group.live_features().filter(|(at, _)| {
        visibility == Visibility::All || matches!(&visibility, Visibility::Some(some) if some.contains(at))
    });
    let description = Description {
        name: group.full_name(),
        features: shown.map(|(at, feature)| describer.feature(&feature.name, at)).collect(),
        event_id: EventId::of(&group),
        keys: Key::all(&group.entity.keys),
        checks: CheckDefinition::all(&state.catalog.visible_checks(&caller.who, &group)),
        granted_views: granted_views(&state.catalog, &caller.who, &group),
        description: group.description,
        unserved: state.check_served(group.id).err().map(|error| error.message),
        entity: Some(group.entity.name),
        event_time: group.event_time,
        ttl_us: group.ttl.map(|ttl| ttl.after_us),
        history: state.catalog.history(group.id).is_some(),
        history_retention_us: state.catalog.history(group.id).and_then(|of| of.definition.setting.retention_us()),
        may_write: state.catalog.may_write(&caller.who, group.id).is_ok(),
        ..annotations(&state.catalog, &caller.who, Subject::Group(path.full()?))
    };
    if let Ok(time_us) = caller.node().host().wait_for_time(Duration::ZERO).await {
        headers.insert("stoa-cluster-time-us", time_us.into());
    }
    Ok((headers, Json(description)))
}

/// Describe a view
#[utoipa::path(get, path = "/v1/views/{project}/{name}", tag = "catalog", params(NamePath),
    responses((status = 200, description = "The view", body = Description)))]
pub(super) async fn get_view(caller: ApiCaller, UrlPath(path): UrlPath<NamePath>) -> ApiResult<Description> {
    let (found, state) = (caller.view(&path).await?, caller.node().state());
    let (view, found) = (caller.client.view_from(&found)?, found.message);
    let groups: BTreeMap<_, _> = found
        .groups
        .iter()
        .map(|group| (group.id, FeatureDescriber::new(&state.catalog, &caller.who, group)))
        .collect();
    let returned = BTreeSet::from_iter(view.plan().columns.iter().map(|column| &column.name));
    let stored = found.view.features.iter().map(|of| groups[&of.group].feature(&of.name, of.feature));
    let is_served = || found.groups.iter().try_for_each(|group| state.check_served(group.id));
    let (features, hidden) = stored.partition(|feature| returned.contains(&feature.name));
    Ok(Json(Description {
        name: found.view.full_name(),
        features,
        hidden,
        links: KeyLink::all(&found.view),
        inputs: view.inputs().iter().map(|of| Key { name: of.name.clone(), r#type: of.ty.to_string() }).collect(),
        unserved: state.catalog.check_granted(&found.view).and_then(|()| is_served()).err().map(|error| error.message),
        on_demand: view.on_demand().map(OnDemandFeature::all).unwrap_or_default(),
        logging: LoggingSetting::of(&state.catalog, &path.full()?, &view),
        keys: Key::all(&found.view.keys),
        description: found.view.description,
        ..annotations(&state.catalog, &caller.who, Subject::View(path.full()?))
    }))
}

fn granted_views(catalog: &Catalog, who: &Principal, group: &FeatureGroup) -> Vec<String> {
    let others = catalog.readers(group.id).map(|known| &known.view).filter(|view| view.project != group.project);
    let visible = others.filter(|view| catalog.may_see_reader(who, &group.project, Some(&view.project)));
    visible.map(FeatureView::full_name).collect()
}

fn annotations(catalog: &Catalog, who: &Principal, of: Subject) -> Description {
    let may_change = of.project().is_some_and(|project| catalog.may_define(who, project).is_ok());
    let cluster = of.project().and_then(|project| cluster_of(catalog, project));
    // A grant does not reveal the names of other features.
    let has_role = who.is_administrator() || of.project().is_some_and(|project| catalog.role(who, project).is_some());
    let options = catalog.extensions(&of).filter(|_| has_role);
    let About { owner, tags, deprecated, .. } = catalog.about(&of).cloned().unwrap_or_else(|| About::nothing(of));
    Description {
        owner,
        tags,
        deprecated: deprecated.map(|end| end.to_string()).unwrap_or_default(),
        ignore_drift: options.and_then(|all| Some(all.value::<IgnoreDrift>().ok()??.features)),
        drift_interval_s: options.and_then(|all| Some(all.value::<DriftInterval>().ok()??.seconds)),
        may_change,
        cluster,
        ..Default::default()
    }
}

/// A feature group's features and their metadata, as one caller sees them.
struct FeatureDescriber<'a> {
    group: &'a FeatureGroup,
    owner: &'a str,
    annotated: BTreeMap<u16, &'a AboutFeature>,
    personal: BTreeSet<u16>,
    readable: BTreeSet<u16>,
    aggregates: BTreeMap<u16, Aggregate>,
}

impl<'a> FeatureDescriber<'a> {
    fn new(catalog: &'a Catalog, who: &Principal, group: &'a FeatureGroup) -> Self {
        let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
        let (about, places) = (catalog.about(&Subject::Group(name)), group.places());
        // A view still names the features whose grant it has lost.
        let visibility = catalog.visibility(who, catalog.group(group.id).map_or(group, |known| &known.group));
        let about = about.filter(|_| visibility != Visibility::Nothing);
        let annotated = about
            .into_iter()
            .flat_map(|about| &about.features)
            .filter_map(|annotated| Some((*places.get(annotated.name.as_str())?, annotated)))
            .filter(|(at, _)| !matches!(&visibility, Visibility::Some(granted) if !granted.contains(at)));
        Self {
            group,
            owner: about.map_or("", |about| &about.owner),
            annotated: annotated.collect(),
            personal: about.map(|about| about.personal_features(group)).unwrap_or_default(),
            readable: catalog.readable(who, group.id),
            aggregates: Aggregate::all(group),
        }
    }

    fn feature(&self, name: &str, at: u16) -> Feature {
        let (feature, annotated) = (&self.group.features[usize::from(at)], self.annotated.get(&at));
        Feature {
            name: name.into(),
            r#type: feature.ty.to_string(),
            description: feature.description.clone(),
            group: self.group.full_name(),
            feature: feature.name.clone(),
            owner: annotated
                .filter(|annotated| !annotated.owner.is_empty())
                .map_or(self.owner, |annotated| &annotated.owner)
                .into(),
            tags: annotated.map(|annotated| annotated.tags.clone()).unwrap_or_default(),
            personal: self.personal.contains(&at),
            aggregate: self.aggregates.get(&at).cloned(),
            may_read: self.readable.contains(&at),
        }
    }
}
