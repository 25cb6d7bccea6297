//! A view's `logging`, as its description has it.

use serde::Serialize;
use stoa_catalog::Catalog;
use stoa_client::View;
use stoa_protocol::about::FullName;
use stoa_protocol::logging::log_name;
use utoipa::ToSchema;

use super::layout::{LogLayout, Origin};
use crate::http::api::describe::Key;
use crate::http::node_handle::ProxyTransport;

/// What callers log for a view.
#[derive(Serialize, ToSchema)]
pub struct LoggingSetting {
    /// The feature group that holds the log.
    log: String,
    /// The share of requests that are logged.
    sample: f64,
    /// How long rows are kept, or null for no limit.
    retention_us: Option<i64>,
    /// The columns for the model's outputs.
    predictions: Vec<Key>,
    /// The key columns that each entry needs besides those of the view.
    keys: Vec<Key>,
}

impl LoggingSetting {
    pub(in crate::http) fn of(catalog: &Catalog, name: &FullName, view: &View<ProxyTransport>) -> Option<Self> {
        let (logging, log) = (catalog.logging(name)?, log_name(name));
        let layout = LogLayout::new(view, &catalog.group_named(&log.project, &log.name, log.version)?.group, &logging);
        let columns = |origin| Vec::from_iter(layout.columns(origin).into_iter().map(Key::of_feature));
        Some(Self {
            log: log.to_string(),
            sample: logging.sample(),
            retention_us: logging.retention_us,
            predictions: columns(Origin::Prediction),
            keys: columns(Origin::EntityKey),
        })
    }
}
