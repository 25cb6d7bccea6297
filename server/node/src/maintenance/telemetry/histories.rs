//! The metrics of feature histories (see `metadata/catalog/histories.rs`). Only the metadata leader has the archivers'
//! current reports, so only it exports them.

use prometheus::proto::MetricFamily;
use prometheus::{GaugeVec, Opts, Registry};
use stoa_protocol::history::{HistoryState, HistoryStatus};

use super::Telemetry;
use super::sources::WAIT_MAX;
use crate::context::metrics::register;

impl Telemetry {
    /// The metrics of all histories if this node leads the metadata group, and none otherwise.
    pub(crate) async fn gather_histories(&self) -> Vec<MetricFamily> {
        let histories = stoa_env::timeout(WAIT_MAX, self.catalog.local_histories()).await;
        histories.ok().flatten().as_deref().map(metrics).unwrap_or_default()
    }
}

fn metrics(histories: &[HistoryStatus]) -> Vec<MetricFamily> {
    let registry = Registry::new();
    let options = |name: &str, help: &str| Opts::new(name, format!("{help} Exported by the metadata leader."));
    let gauge = |name, help, labels: &[&str]| register(&registry, GaugeVec::new(options(name, help), labels));
    let states = gauge(
        "stoa_history_state",
        "1 for the current state of the feature group's history, otherwise 0: `archiving`, `stalled` or `no_archiver`.",
        &["group", "state"],
    );
    let rows = gauge("stoa_history_rows", "Number of rows in the history table, as last reported.", &["group"]);
    let gaps = gauge("stoa_history_open_gaps", "Number of gaps that have not been accepted.", &["group"]);
    for history in histories {
        let name = history.group.to_string();
        for state in HistoryState::ALL {
            states.with_label_values(&[&name, state.name()]).set(u8::from(state == history.state()).into());
        }
        rows.with_label_values(&[&name]).set(history.report.rows as f64);
        gaps.with_label_values(&[&name]).set(history.report.open_gaps as f64);
    }
    registry.gather()
}
