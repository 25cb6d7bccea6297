//! Backup and restore of a cluster's catalog, access rules and rows.
//!
//! A [`Repository`] holds numbered backups that share data files. [`back_up`] adds one, and [`restore`] reads one. This
//! crate reaches the cluster only through the client. `docs/internals/backup.md` describes the format; start reading at
//! `manifest.rs`.

mod backup;
mod copies;
mod envelope;
mod erasures;
mod error;
mod external_record;
mod federation;
mod lost_erasures;
mod manifest;
mod pins;
mod progress;
mod repository;
mod restore;
mod retention;
mod sources;
mod verify;

pub use backup::{BackupOptions, back_up};
pub use envelope::Key;
pub use erasures::{ERASURES_DIRECTORY, history_destinations};
pub use error::Error;
pub use external_record::{Additions, Comparison, RecordFiles};
pub use lost_erasures::{LostErasures, RecordedErasures};
pub use manifest::{Manifest, Totals};
pub use progress::{Phase, Progress, Silent};
pub use repository::{Listed, Repository};
pub use restore::{
    AccessReport, Action, GroupOutcome, InPlace, OnExisting, PlannedTakeover, Replay, RestoreOptions, RestoreReport,
    Selection, SourceOutcome, TakeoverDecision, decide_takeovers, has_version, restore,
};
pub use retention::{Pruned, Retention};

/// Enough jobs to hide the latency of storage.
const JOBS_MIN: usize = 4;
/// Each job holds a few buffers of one data file's size.
const JOBS_MAX: usize = 12;

/// Files or key ranges that are processed at a time: one per core.
fn concurrency() -> usize {
    stoa_env::background::cores().clamp(JOBS_MIN, JOBS_MAX)
}

/// Runs CPU-bound work where it does not delay the client's timers.
#[allow(clippy::disallowed_methods, reason = "this never runs in the simulator")]
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        cases: 2_000,
        ..Default::default()
    }
}
