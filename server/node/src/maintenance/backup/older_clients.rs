//! Keeps the restores of clients from before cluster version 15 from undoing revocations.
//!
//! Later clients apply the revocation list themselves, unless `--restore-access` is given. Clients state their version
//! only from 16 on, so those of version 15 are recognized by the [`Hold`] lease that a restore renews.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::BootTime;
use stoa_protocol::ErrorBody;
use stoa_protocol::backup::RestoreCatalog;
use stoa_protocol::generation::{HOLD_US, Hold};

use super::Backups;
use crate::context::lock;

/// The lease of each operator with a client of version 15: its end, and whether it covers feature groups.
#[derive(Default)]
pub(crate) struct OlderLeases(Mutex<BTreeMap<String, (BootTime, bool)>>);

impl Backups {
    pub(crate) fn record_older_lease(&self, (who, hold): &(Principal, Hold), client_version: Option<u32>) {
        if client_version.is_some() || self.ctx.state().catalog.may_operate(who).is_err() {
            return;
        }
        let (mut leases, now, has_groups) = (lock(&self.older_leases.0), self.ctx.now(), !hold.groups.is_empty());
        leases.retain(|_, (end, _)| now < *end);
        // The request that releases a lease looks like the lease request of a restore without feature groups.
        let had_groups = leases.remove(&who.to_string()).is_some_and(|(_, had_groups)| had_groups);
        if has_groups || !had_groups {
            leases.insert(who.to_string(), (now.plus(Duration::from_micros(HOLD_US)), has_groups));
        }
    }

    /// Removes revoked access from the restore of a client that states no version. Returns whether anything was
    /// removed.
    pub(super) async fn withhold_revoked(
        &self,
        who: &Principal,
        restore: &mut RestoreCatalog,
        timeout: Duration,
    ) -> Result<bool, ErrorBody> {
        if lock(&self.older_leases.0).get(&who.to_string()).is_some_and(|(end, _)| self.ctx.now() < *end) {
            return Ok(false);
        }
        let catalog = self.metadata.read_metadata(timeout, |machine| machine.state().catalog.clone()).await?;
        let allowed = catalog.without_revoked(&restore.entries);
        Ok(std::mem::replace(&mut restore.entries, allowed) != restore.entries)
    }
}
