//! Rights go by what this node knows of the catalog, which is milliseconds old as long as it reaches the root group. One that is cut off
//! goes on by what it knew, and says so.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use stoa_catalog::Who;
use stoa_env::BootTime;
use stoa_protocol::access::OpenAnswer;
use stoa_raft::root::RootState;

use crate::Services;

/// Projects that are named when somebody asks which are open.
const OPEN_NAMED_MAX: usize = 20;

/// How old this node's rights are.
#[derive(Debug, Default)]
pub(crate) struct Rights {
    /// When the root group was heard of last, by a node that has no replica of it.
    heard: AtomicU64,
}

impl Services {
    /// Notes that a node of the root group has answered.
    pub(crate) fn note_heard(&self) {
        self.rights.heard.store(self.now().0, Ordering::Relaxed);
    }

    /// Which projects are open to everybody, and how old that is.
    pub(crate) fn tell_open(&self, who: &Who, state: &RootState) -> OpenAnswer {
        let root = self.root_replica().filter(|_| self.has_root());
        // A leader that hears no quorum is cut off, and does not know of others.
        let of_root = root.map(|root| if root.leads() { root.quorum_acked() } else { Some(self.now()) });
        let heard = of_root.unwrap_or_else(|| Some(BootTime(self.rights.heard.load(Ordering::Relaxed))));
        let silent = heard.map_or(Duration::ZERO, |heard| self.now().since(heard));
        OpenAnswer {
            open: state.catalog.open_projects().take(OPEN_NAMED_MAX).map(ToOwned::to_owned).collect(),
            total: state.catalog.open_projects().count() as u32,
            projects: state.catalog.projects().count() as u32,
            heard_us: u64::try_from(silent.as_micros()).unwrap_or(u64::MAX),
            quotas: self.gate.quotas.told(who, state, self.now()),
            pool: state.pool_of(self.info.id).to_owned(),
        }
    }
}
