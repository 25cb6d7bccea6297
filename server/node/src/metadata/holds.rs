//! A *hold* is a short lease on feature groups that a client renews during a restore, replacement or rollback. It keeps
//! others from dropping those feature groups or holding them too. The metadata leader keeps holds only in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_catalog::{Principal, SharedLimit};
use stoa_env::BootTime;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::drops::DropRequest;
use stoa_protocol::generation::{HOLD_US, Hold};
use stoa_protocol::kept_drop::KeptDropCommand;
use stoa_protocol::{ErrorBody, ErrorCode};
use stoa_raft::metadata::MetadataCommand;

use super::Metadata;
use crate::context::lock;

/// The lease on each feature group.
#[derive(Default)]
pub(crate) struct Holds(Mutex<BTreeMap<FullName, Lease>>);

#[derive(Clone)]
struct Lease {
    holder: u64,
    /// A hold can name a project that does not exist yet, so it counts for the tenant of its sender.
    tenant: Arc<str>,
    end: BootTime,
}

impl Metadata {
    pub(crate) async fn hold_groups(
        &self,
        (who, hold): (Principal, Hold),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.newest_version(timeout).await?;
        let (state, now) = (self.ctx.state(), self.ctx.now());
        for FullName { project, name, version } in &hold.groups {
            let group = state.catalog.find_group(project, name, *version);
            let may_write = group.and_then(|group| state.catalog.may_write(&who, group.id));
            may_write.or_else(|_| state.catalog.may_define(&who, project))?;
        }
        let mut holds = lock(&self.holds.0);
        let (end, wanted) = (now.plus(Duration::from_micros(HOLD_US)), BTreeSet::from_iter(&hold.groups));
        holds.retain(|name, lease| now < lease.end && (lease.holder != hold.holder || wanted.contains(name)));
        // The holder keeps what it has, even if the rest of its request is refused. Its work is still running.
        holds.values_mut().filter(|lease| lease.holder == hold.holder).for_each(|lease| lease.end = end);
        if let Some(name) = wanted.iter().find(|name| holds.get(**name).is_some_and(|of| of.holder != hold.holder)) {
            return Err(busy(name));
        }
        let (tenant, added) =
            (Arc::<str>::from(who.tenant()), wanted.iter().filter(|name| !holds.contains_key(**name)).count());
        let own = || holds.values().filter(|lease| lease.tenant == tenant).count() + added;
        match state.catalog.may_operate(&who) {
            Err(_) if added > 0 => {
                SharedLimit::HOLDS.check(&tenant, (own, holds.len() + added), state.cluster_version)?
            }
            _ => SharedLimit::HOLDS.check_total(holds.len() + added, state.cluster_version)?,
        }
        let lease = Lease { holder: hold.holder, tenant, end };
        holds.extend(hold.groups.into_iter().map(|name| (name, lease.clone())));
        Ok(Vec::new())
    }

    pub(crate) fn is_held(&self, name: &FullName) -> bool {
        lock(&self.holds.0).get(name).is_some_and(|lease| self.ctx.now() < lease.end)
    }

    /// Refuses a command that would drop a held feature group.
    pub(crate) fn check_holds(&self, command: &MetadataCommand) -> Result<(), ErrorBody> {
        let gone = match command.split().0 {
            MetadataCommand::Drop(request) => &self.ctx.state().catalog.ids_of(request),
            MetadataCommand::Change(change) => &change.gone,
            MetadataCommand::KeptDrop(KeptDropCommand::Undo(undo)) => {
                let replaced = undo.replaces.map(|id| self.ctx.state().catalog.ids_of(&DropRequest::Group(id)));
                &replaced.unwrap_or_default()
            }
            _ => return Ok(()),
        };
        gone.iter().try_for_each(|id| match id {
            DefinitionId::Of(Subject::Group(name)) if self.is_held(name) => Err(busy(name)),
            _ => Ok(()),
        })
    }
}

fn busy(name: &FullName) -> ErrorBody {
    ErrorBody::new(
        ErrorCode::Conflict,
        format!("a replacement, restore or rollback of {name} is running; wait for it or stop it"),
    )
}
