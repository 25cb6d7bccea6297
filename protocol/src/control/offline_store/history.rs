//! The history setting of a feature group, and what archivers report about it.

use std::fmt;

use crate::model::about::FullName;
use crate::wire::codec::DecodeError;
use crate::wire::ids::FeatureGroupId;

pub use crate::model::history_setting::{HistoryDefinition, HistorySetting, RETENTION_US_MAX, RETENTION_US_MIN};

/// The change stream consumer that the cluster registers for each feature group with history.
pub const HISTORY_CONSUMER: &str = "stoa_history";
/// An archiver reports every few seconds. It counts as gone after this many microseconds without a report.
pub const ARCHIVER_EXPIRY_US: i64 = 120_000_000;
/// Maximum size of a path or URI, so that the status of all histories fits one frame.
pub const LOCATION_BYTES_MAX: usize = 2_048;

/// An archiver's report on the history of one feature group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HistoryReport {
    /// The URI of the table. If it is empty, the stored location, rows and gaps are kept.
    pub location: String,
    /// The archiver's name; empty if it is exiting or cannot open the table.
    pub archiver: String,
    /// The rows in the table.
    pub rows: u64,
    /// The gaps that nobody has accepted.
    pub open_gaps: u64,
    /// Why the archiver cannot make progress; empty if it can.
    pub problem: String,
    /// The table has every write that was acknowledged before this flush ticket was issued.
    pub flush_done: u64,
}
crate::wire_struct!(HistoryReport { location, archiver, rows, open_gaps, problem, flush_done });

/// The history of one feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryStatus {
    /// The feature group.
    pub group: FullName,
    /// Its ID.
    pub group_id: FeatureGroupId,
    /// The retention period in microseconds, if there is one.
    pub retention_us: Option<i64>,
    /// Whether the feature group was created together with its history, so that no earlier rows exist.
    pub from_creation: bool,
    /// Whether the caller may archive it.
    pub may_archive: bool,
    /// The last report; the default if there has been none.
    pub report: HistoryReport,
    /// The age of that report, in microseconds.
    pub report_age_us: Option<i64>,
    /// The newest flush ticket, or 0. Tickets increase, but are not consecutive.
    pub flush_requested: u64,
}
crate::wire_struct!(HistoryStatus {
    group,
    group_id,
    retention_us,
    from_creation,
    may_archive,
    report,
    report_age_us,
    flush_requested,
});

impl HistoryStatus {
    /// Its state. Open gaps do not affect it.
    pub fn state(&self) -> HistoryState {
        match self.report_age_us {
            Some(..=ARCHIVER_EXPIRY_US) if !self.report.problem.is_empty() => HistoryState::Stalled,
            Some(..=ARCHIVER_EXPIRY_US) if !self.report.archiver.is_empty() => HistoryState::Archiving,
            _ => HistoryState::NoArchiver,
        }
    }
}

/// Whether a history is being written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryState {
    /// An archiver has recently reported no problem.
    Archiving,
    /// An archiver reports a problem, and keeps retrying.
    Stalled,
    /// No archiver has reported recently, or the last one has exited.
    NoArchiver,
}

impl HistoryState {
    /// All states.
    pub const ALL: [Self; 3] = [Self::Archiving, Self::Stalled, Self::NoArchiver];

    /// Its name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Archiving => "archiving",
            Self::Stalled => "stalled",
            Self::NoArchiver => "no_archiver",
        }
    }
}

impl fmt::Display for HistoryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name().replace('_', " "))
    }
}

/// The histories that the caller may see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoriesAnswer {
    /// The metadata version that has their feature groups.
    pub version: crate::wire::ids::MapVersion,
    /// Sorted by feature group name.
    pub histories: Vec<HistoryStatus>,
}
crate::wire_struct!(HistoriesAnswer { version, histories: list });

/// Checks a path or URI that the metadata group is to store.
pub fn check_location(what: &'static str, location: &str) -> Result<(), DecodeError> {
    match location.len() {
        1..=LOCATION_BYTES_MAX => Ok(()),
        bytes => Err(DecodeError::invalid(what, format!("{bytes} bytes long"), format!("1 to {LOCATION_BYTES_MAX}"))),
    }
}
