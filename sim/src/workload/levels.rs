//! Selects a random consistency level for each read, and counts the checked rows by level.

use std::time::Duration;

use stoa_client::{ConfirmBy, OnStale, ReadError, ReadLevel};
use stoa_protocol::ErrorCode;

use crate::model::history::SeenRead;
use crate::plan::Plan;
use crate::rng::Rng;

/// The staleness bounds that reads request, in milliseconds: zero, less than a ReadIndex round, less and more than a
/// healthy replica's staleness, and more than an election.
const BOUNDS_MS: [u64; 5] = [0, 2, 100, 500, 2_000];

/// Selects the consistency levels of one client.
pub(super) struct Levels {
    rng: Rng,
    lease_reads: bool,
    /// Whether clocks stop in this run. Staleness is then meaningless, so it is neither bounded nor checked.
    ignores_staleness: bool,
    /// Whether some nodes run an older release, which does not know every level.
    upgrades: bool,
}

/// The number of checked rows, by consistency level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LevelCounts {
    /// Local reads without a staleness bound.
    pub local: u64,
    /// Local reads with a staleness bound.
    pub bounded: u64,
    /// Reads that were flagged as stale.
    pub stale: u64,
    /// Linearizable reads confirmed by ReadIndex.
    pub read_index: u64,
    /// Linearizable reads confirmed by a heartbeat.
    pub heartbeat: u64,
    /// Linearizable reads confirmed by a lease.
    pub lease: u64,
}

impl Levels {
    /// The selector of one client, with its own random stream.
    pub(super) fn new(plan: &Plan, client: usize) -> Self {
        Self {
            rng: Rng::new(plan.seed, &format!("levels {client}")),
            lease_reads: plan.lease_reads,
            ignores_staleness: plan.faults.iter().any(|kind| kind.stops_clocks()),
            upgrades: plan.upgrades(),
        }
    }

    /// The level of the next read.
    pub(super) fn draw(&self) -> ReadLevel {
        let kind = self.rng.below(10);
        let max_staleness = Duration::from_millis(*self.rng.pick(&BOUNDS_MS));
        let on_stale = *self.rng.pick(&[OnStale::Serve, OnStale::Refuse]);
        match kind {
            0..=2 => ReadLevel::default(),
            3..=5 if self.ignores_staleness => ReadLevel::default(),
            3..=5 => ReadLevel::Local { max_staleness: Some(max_staleness), on_stale },
            6 => ReadLevel::Linearizable { by: ConfirmBy::Heartbeat },
            7..=8 if self.lease_reads => ReadLevel::Linearizable { by: ConfirmBy::Lease },
            _ => ReadLevel::Linearizable { by: ConfirmBy::ReadIndex },
        }
    }
}

impl Levels {
    /// The staleness that a response reported, if it can be checked in this run.
    pub(super) fn age(&self, reported: Option<Duration>) -> Option<Duration> {
        reported.filter(|_| !self.ignores_staleness)
    }

    /// Whether an older release rejected the read because it does not know the level.
    pub(super) fn is_unknown(&self, level: ReadLevel, error: &ReadError) -> bool {
        let by_heartbeat = level == ReadLevel::Linearizable { by: ConfirmBy::Heartbeat };
        let unread = matches!(error, ReadError::Rejected { error, .. } if error.code == ErrorCode::BadRequest);
        self.upgrades && by_heartbeat && unread
    }
}

impl LevelCounts {
    /// Counts a row.
    pub(super) fn note(&mut self, seen: &SeenRead) {
        self.stale += u64::from(seen.stale);
        *match seen.level {
            ReadLevel::Local { max_staleness: None, .. } => &mut self.local,
            ReadLevel::Local { .. } => &mut self.bounded,
            ReadLevel::Linearizable { by: ConfirmBy::ReadIndex } => &mut self.read_index,
            ReadLevel::Linearizable { by: ConfirmBy::Heartbeat } => &mut self.heartbeat,
            ReadLevel::Linearizable { by: ConfirmBy::Lease } => &mut self.lease,
        } += 1;
    }
}

impl std::ops::AddAssign for LevelCounts {
    fn add_assign(&mut self, other: Self) {
        self.local += other.local;
        self.bounded += other.bounded;
        self.stale += other.stale;
        self.read_index += other.read_index;
        self.heartbeat += other.heartbeat;
        self.lease += other.lease;
    }
}

impl std::fmt::Display for LevelCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { local, bounded, stale, read_index, heartbeat, lease } = self;
        write!(
            f,
            "{local} local, {bounded} bounded, {stale} of both marked stale, {read_index} by read index, {heartbeat} by heartbeat, {lease} \
             by lease"
        )
    }
}
