//! Aggregates and event IDs in the descriptions of feature groups and views.

use std::collections::BTreeMap;

use serde::Serialize;
use stoa_protocol::FeatureGroup;
use stoa_protocol::aggregate::{LIFETIME, Options, Variant};
use utoipa::ToSchema;

/// How a feature is computed from a key's events. A grant does not reveal it.
#[derive(Serialize, ToSchema, Clone)]
pub(super) struct Aggregate {
    function: String,
    /// The aggregated feature.
    of: Option<String>,
    /// Null for a lifetime aggregate.
    window_us: Option<i64>,
    /// Null for a lifetime aggregate.
    hop_us: Option<i64>,
    filter: Option<String>,
    limit: Option<u16>,
    among: Option<u16>,
    align: Option<String>,
}

impl Aggregate {
    /// The group's aggregates, by feature position.
    pub(super) fn all(group: &FeatureGroup) -> BTreeMap<u16, Self> {
        let options = Options::of(&group.features);
        let described = group.aggregates().enumerate().map(|(number, (at, one))| {
            let variant = options.variant(number);
            let (function, limit, among) = one.function.written_as(variant);
            let aggregate = Self {
                function: function.into(),
                of: one.of.map(|at| name(group, at)),
                window_us: finite(one.window_us),
                hop_us: finite(one.hop_us),
                filter: one.filter,
                limit,
                among,
                align: if let Some(Variant::Aligned(label)) = variant { Some(label.clone()) } else { None },
            };
            (at, aggregate)
        });
        described.collect()
    }
}

/// What identifies an event, so that it counts once.
#[derive(Serialize, ToSchema)]
pub(super) struct EventId {
    columns: Vec<String>,
    /// How long a key remembers an ID. Null if there is no time limit.
    horizon_us: Option<i64>,
    /// How many IDs a key remembers.
    limit: u16,
}

impl EventId {
    pub(super) fn of(group: &FeatureGroup) -> Option<Self> {
        let id = group.event_id()?;
        let columns = id.columns.iter().map(|at| name(group, *at)).collect();
        Some(Self { columns, horizon_us: finite(id.horizon_us), limit: id.limit })
    }
}

fn name(group: &FeatureGroup, at: u16) -> String {
    group.features[usize::from(at)].name.clone()
}

fn finite(us: i64) -> Option<i64> {
    (us != LIFETIME).then_some(us)
}
