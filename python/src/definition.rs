//! Definitions of feature groups and views, as dicts.

use std::collections::BTreeMap;

use pyo3::prelude::*;
use stoa_client::arrow::ArrowColumn;
use stoa_client::plan::{ColumnPlan, ViewPlan};
use stoa_protocol::aggregate::{Aggregate, LIFETIME, Options, aggregates_of};
use stoa_protocol::lookup::HIDDEN;
use stoa_protocol::message::ViewAnswer;
use stoa_protocol::on_demand::ON_DEMAND;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::value::check_value;
use stoa_protocol::{Feature, FeatureGroup, FeatureType, KeyColumn, OnExpired};

use crate::arrow::{NamedBuffers, named_columns};
use crate::error::invalid;
use crate::on_demand::OnDemandDefinition;

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct GroupDefinition {
    id: u64,
    name: String,
    entity: String,
    keys: Vec<(String, String)>,
    event_time: Option<String>,
    ttl_us: Option<i64>,
    serve_last: bool,
    late_horizon_us: i64,
    schema_version: u32,
    /// By position.
    features: Vec<FeatureDefinition>,
    aggregates: Vec<AggregateDefinition>,
    /// By the position of an aggregate: what replaces its `filter_sql`, which earlier releases read from history tables.
    aggregates_exact_sql: BTreeMap<String, String>,
    event_id: Vec<u16>,
    event_id_limit: Option<u16>,
    /// `None` also for lifetime.
    event_id_horizon_us: Option<i64>,
    /// For a log: each name and alias of a feature that can hold keys, with the feature's position.
    logged_columns: Vec<(String, u16)>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct AggregateDefinition {
    position: u16,
    function: &'static str,
    of: Option<u16>,
    limit: Option<u16>,
    among: Option<u16>,
    /// The inputs of all lists that are aligned with it, including its own.
    aligned: Vec<u16>,
    /// 0 for lifetime, like the hop.
    window_us: i64,
    hop_us: i64,
    filter_sql: Option<String>,
    inputs: Vec<u16>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct FeatureDefinition {
    name: String,
    #[pyo3(item("type"))]
    ty: String,
    quantized: bool,
    dropped: bool,
    /// As reads return it, in hexadecimal, for [`decode_value`].
    default: Option<String>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct ViewDefinition {
    id: u64,
    name: String,
    keys: Vec<(String, String)>,
    groups: Vec<GroupDefinition>,
    columns: Vec<ColumnDefinition>,
    on_demand: Option<OnDemandDefinition>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct ColumnDefinition {
    name: String,
    group: u64,
    feature: u16,
    /// The view's key or link for each key of the feature group.
    keys: Vec<String>,
    /// Those of `keys` that are links.
    links: Vec<String>,
    /// Greater than the rounds of its links.
    round: usize,
    hidden: bool,
}

impl GroupDefinition {
    pub fn of(group: &FeatureGroup) -> Self {
        let exact_sql = |(position, aggregate): (u16, Aggregate)| {
            let filter = aggregate.compile_filter(&group.features).ok()??;
            Some((position.to_string(), filter.exact_sql()?.to_owned()))
        };
        Self {
            id: group.id.0,
            name: group.full_name(),
            entity: group.entity.name.clone(),
            keys: keys(&group.entity.keys),
            event_time: group.event_time.clone(),
            ttl_us: group.ttl.map(|ttl| ttl.after_us),
            serve_last: group.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast),
            late_horizon_us: group.late_horizon_us,
            schema_version: group.schema_version,
            features: group.features.iter().map(FeatureDefinition::of).collect(),
            aggregates: AggregateDefinition::all(group),
            aggregates_exact_sql: group.aggregates().filter_map(exact_sql).collect(),
            event_id_limit: group.event_id().map(|id| id.limit),
            event_id_horizon_us: group.event_id().map(|id| id.horizon_us).filter(|us| *us != LIFETIME),
            event_id: group.event_id().map(|id| id.columns).unwrap_or_default(),
            logged_columns: group.logged_columns().map(|(column, at)| (column.name, at)).collect(),
        }
    }
}

impl AggregateDefinition {
    fn all(group: &FeatureGroup) -> Vec<Self> {
        let (all, options) = (aggregates_of(&group.features), Options::of(&group.features));
        let one = |(number, (position, inputs)): (usize, _)| {
            let Aggregate { function, of, window_us, hop_us, .. } = all[number];
            let filter = all[number].compile_filter(&group.features).expect("the catalog has checked it");
            let filter_sql = filter.map(|filter| filter.sql().to_owned());
            let (function, limit, among) = function.written_as(options.variant(number));
            let aligned = options.aligned_with(number).into_iter().filter_map(|member| all[member].of).collect();
            Self { position, function, of, limit, among, aligned, window_us, hop_us, filter_sql, inputs }
        };
        group.aggregate_inputs().enumerate().map(one).collect()
    }
}

impl FeatureDefinition {
    fn of(feature: &Feature) -> Self {
        let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        Self {
            name: feature.name.clone(),
            ty: feature.ty.to_string(),
            quantized: feature.storage.is_some(),
            dropped: feature.dropped,
            default: feature.default_as_read().map(hex),
        }
    }
}

impl ViewDefinition {
    pub fn of(Tagged { message: view, fields }: &Tagged<ViewAnswer>) -> PyResult<Self> {
        let on_demand = fields.value(ON_DEMAND).map_err(invalid)?;
        let hidden = fields.value(HIDDEN).map_err(invalid)?.unwrap_or_default();
        let lookups = view.lookups().map_err(invalid)?;
        let plan = ViewPlan::new(view).map_err(invalid)?;
        let column = |(at, column): (usize, &ColumnPlan)| {
            let group = &plan.groups[column.group];
            ColumnDefinition {
                name: column.name.clone(),
                group: group.id.0,
                feature: group.features[column.place],
                keys: lookups[at].keys.iter().map(|key| key.name(&view.view).to_owned()).collect(),
                links: lookups[at].links().map(|link| plan.columns[link].name.clone()).collect(),
                round: lookups[at].round,
                hidden: hidden.contains(at),
            }
        };
        let stored: Vec<_> = plan.columns.iter().map(|column| (column.name.as_str(), column.ty)).collect();
        Ok(Self {
            id: view.view.id.0,
            name: plan.name.clone(),
            keys: keys(&plan.keys),
            groups: view.groups.iter().map(GroupDefinition::of).collect(),
            columns: plan.columns.iter().enumerate().map(column).collect(),
            on_demand: on_demand.map(|of| OnDemandDefinition::of(&of, &stored, &plan.keys)).transpose()?,
        })
    }
}

fn keys(columns: &[KeyColumn]) -> Vec<(String, String)> {
    columns.iter().map(|key| (key.name.clone(), key.ty.to_string())).collect()
}

/// An encoded value as one row of a column named `value`.
#[pyfunction]
pub fn decode_value<'py>(py: Python<'py>, r#type: &str, value: &[u8]) -> PyResult<NamedBuffers<'py>> {
    let ty = FeatureType::parse(r#type).map_err(invalid)?;
    check_value(ty, value).map_err(invalid)?;
    let mut column = ArrowColumn::new(ty);
    column.push(Some(value));
    Ok(named_columns(py, 1, vec![("value".into(), column)]))
}
