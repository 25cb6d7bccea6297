//! Rights go by what this node knows of the catalog, which is milliseconds old as long as it reaches the root group. One that is cut off
//! goes on by what it knew, and says so.

use std::sync::atomic::Ordering;
use std::time::Duration;

use stoa_catalog::Who;
use stoa_env::BootTime;
use stoa_protocol::access::OpenAnswer;
use stoa_raft::root::RootState;

use super::Metadata;

/// Projects that are named when somebody asks which are open.
const OPEN_NAMED_MAX: usize = 20;

impl Metadata {
    /// Notes that a node of the root group has answered.
    pub(crate) fn note_heard(&self) {
        self.last_contact.store(self.ctx.now().0, Ordering::Relaxed);
    }

    /// Which projects are open to everybody, and how old that is.
    pub(crate) fn tell_open(&self, who: &Who, state: &RootState) -> OpenAnswer {
        let root = self.table.root_replica().filter(|_| self.table.has_root());
        // A leader that hears no quorum is cut off, and does not know of others.
        let of_root = root.map(|root| if root.leads() { root.quorum_acked() } else { Some(self.ctx.now()) });
        let heard = of_root.unwrap_or_else(|| Some(BootTime(self.last_contact.load(Ordering::Relaxed))));
        let silent = heard.map_or(Duration::ZERO, |heard| self.ctx.now().since(heard));
        OpenAnswer {
            open: state.catalog.open_projects().take(OPEN_NAMED_MAX).map(ToOwned::to_owned).collect(),
            total: state.catalog.open_projects().count() as u32,
            projects: state.catalog.projects().count() as u32,
            heard_us: u64::try_from(silent.as_micros()).unwrap_or(u64::MAX),
            quotas: self.access.gate.quotas.told(who, state, self.ctx.now()),
            pool: state.pool_of(self.ctx.info.id).to_owned(),
        }
    }
}
