//! Reports the *open* projects, which have no access rules, along with quota usage and the age of this node's copy of
//! the permissions. That copy normally lags by milliseconds, but an isolated node keeps using the last one it received.

use std::sync::atomic::Ordering;
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::BootTime;
use stoa_protocol::access::OpenAnswer;
use stoa_raft::metadata::ClusterMetadata;

use super::Metadata;

/// The most open projects that a response lists.
const OPEN_NAMED_MAX: usize = 20;

impl Metadata {
    /// Records that a member of the metadata group has responded.
    pub(crate) fn record_contact(&self) {
        self.last_contact.store(self.ctx.now().0, Ordering::Relaxed);
    }

    /// Lists the projects that are open to everyone, and says how old that information may be.
    pub(crate) fn open_projects(&self, who: &Principal, state: &ClusterMetadata) -> OpenAnswer {
        let replica = self.table.metadata_replica().filter(|_| self.table.has_working_metadata_replica());
        // A leader without a quorum may have been replaced without knowing it.
        let replica_contact =
            replica.map(|replica| if replica.is_leader() { replica.quorum_acked() } else { Some(self.ctx.now()) });
        let seen = replica_contact.unwrap_or_else(|| Some(BootTime(self.last_contact.load(Ordering::Relaxed))));
        let silent = seen.map_or(Duration::ZERO, |seen| self.ctx.now().since(seen));
        OpenAnswer {
            open: state.catalog.open_projects().take(OPEN_NAMED_MAX).map(ToOwned::to_owned).collect(),
            total: state.catalog.open_projects().count() as u32,
            projects: state.catalog.projects().count() as u32,
            heard_us: u64::try_from(silent.as_micros()).unwrap_or(u64::MAX),
            quotas: self.access.gate.quotas.usage(who, state, self.ctx.now()),
            pool: state.pool_of(self.ctx.info.id).to_owned(),
        }
    }
}
