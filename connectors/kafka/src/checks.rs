//! Makes a record unusable if a check rejects one of its rows. Leaders count the failures of the other checks.

use std::sync::Arc;

use stoa_protocol::checks::{CheckResults, Checker};
use stoa_records::{Failure, Rows};
use tokio::task::JoinHandle;

use crate::cluster::Cluster;
use crate::sink::upserts;
use crate::source::Source;

pub struct RecordChecks {
    checker: Arc<Checker>,
    buffers: Vec<Vec<u8>>,
    results: CheckResults,
    reporting: Option<JoinHandle<()>>,
}

impl RecordChecks {
    pub fn new(source: &Source) -> Self {
        let checker = source.group.checker().clone();
        Self { buffers: Vec::new(), results: checker.no_results(), checker, reporting: None }
    }

    pub fn check(&mut self, rows: &Rows) -> Result<(), Failure> {
        self.rejection(rows).map_or(Ok(()), |reason| Err(reason.into()))
    }

    pub fn rejection(&mut self, rows: &Rows) -> Option<&str> {
        let Self { checker, buffers, results, .. } = self;
        if checker.is_empty() {
            return None;
        }
        let rejection = upserts(rows).find_map(|row| checker.check_row((&row.features, &row.values), buffers, results));
        rejection.map(|rejection| rejection.reason)
    }

    /// Reports the failures since the last report in the background, unless that one is still in flight.
    pub fn report(&mut self, cluster: &Cluster, source: &Source) {
        if self.reporting.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let results = std::mem::replace(&mut self.results, self.checker.no_results());
        if results.failed().next().is_some() {
            let group = source.group.clone();
            self.reporting = Some(cluster.runtime.spawn(async move { group.report_checks(&results).await }));
        }
    }
}
