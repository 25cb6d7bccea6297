//! Purges remove erased values from the logs and snapshots of all nodes. See `docs/internals/purge.md`.

use crate::control::lifecycle::erasure::Salt;
use crate::wire::ids::{MapVersion, NodeId};

/// A revision of each erasure list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revisions {
    lists: Vec<(Salt, u64)>,
}
crate::wire_struct!(Revisions { lists: list });

impl Revisions {
    /// The revision of a list, or 0.
    pub fn of(&self, salt: Salt) -> u64 {
        self.lists.iter().find(|(of, _)| *of == salt).map_or(0, |(_, revision)| *revision)
    }
}

impl FromIterator<(Salt, u64)> for Revisions {
    fn from_iter<I: IntoIterator<Item = (Salt, u64)>>(lists: I) -> Self {
        Self { lists: Vec::from_iter(lists) }
    }
}

/// A purge that some node has not finished. Times are in microseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PurgeRound {
    /// The metadata version that started it.
    pub id: MapVersion,
    /// The erasures that it covers.
    pub revisions: Revisions,
    /// When it started.
    pub started_us: i64,
    /// When it becomes overdue.
    pub deadline_us: i64,
}
crate::wire_struct!(PurgeRound { id, revisions, started_us, deadline_us });

/// Which erasures a cluster has purged. An erasure is identified by the revision that its list had once its rows were
/// deleted, or any later one. Times are in microseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Purges {
    /// The erasures whose values are in no file of any node.
    pub purged: Revisions,
    /// When the last purge finished.
    pub purged_us: Option<i64>,
    /// The purge in progress.
    pub running: Option<PurgeRound>,
    /// The deadline of the erasures that no purge has started on.
    pub next_deadline_us: Option<i64>,
    /// Whether their purge is to start as soon as possible.
    pub is_requested: bool,
}
crate::wire_struct!(Purges { purged, purged_us, running, next_deadline_us, is_requested });

impl Purges {
    /// Whether all nodes have purged an erasure.
    pub fn has_purged(&self, salt: Salt, revision: u64) -> bool {
        revision <= self.purged.of(salt)
    }

    /// Whether a purge of it has started or finished.
    pub fn has_started(&self, salt: Salt, revision: u64) -> bool {
        revision <= self.running.as_ref().map_or(&self.purged, |round| &round.revisions).of(salt)
    }

    /// Whether its purge is in progress.
    pub fn is_purging(&self, salt: Salt, revision: u64) -> bool {
        self.has_started(salt, revision) && !self.has_purged(salt, revision)
    }

    /// When it must be purged. `None` if it has been, and until the metadata leader has scheduled it.
    pub fn deadline_us(&self, salt: Salt, revision: u64) -> Option<i64> {
        match &self.running {
            _ if self.has_purged(salt, revision) => None,
            Some(round) if self.has_started(salt, revision) => Some(round.deadline_us),
            _ => self.next_deadline_us,
        }
    }
}

/// The purges of a cluster, and what the running one waits for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PurgeStatus {
    /// The purges.
    pub purges: Purges,
    /// The nodes that have not finished the running purge, each with the reason.
    pub waiting: Vec<(NodeId, String)>,
}
crate::wire_struct!(PurgeStatus { purges, waiting: list });

/// The metadata version at which a node last checked its files, and what its purge was waiting for then.
pub type PurgeProgress = (MapVersion, Option<String>);
