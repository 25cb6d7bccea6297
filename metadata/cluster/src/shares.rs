//! Keeps each project within its share of the [cluster-wide counts](SharedLimit), after a user's command.

use std::collections::BTreeSet;

use stoa_catalog::{ADMINISTRATOR, SharedLimit, definition_bytes_max};
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::memory_quota::mib;
use stoa_protocol::tagged::Tag;
use stoa_protocol::{ErrorBody, ErrorCode, Wire};

use crate::{ClusterMetadata, MetadataCommand, reject};

pub(crate) const CONTRIBUTIONS: Tag<Contributions> = Tag::new(65);

/// The tenants that are tracked for each count. They are part of every metadata update, and only the largest matter.
const TENANTS_MAX: usize = 64;

/// The counts whose items belong to no project, in the order of [`ClusterMetadata::unowned_counts`].
const UNOWNED: [SharedLimit; 4] = [
    SharedLimit::PROJECTS,
    SharedLimit::ENTITIES,
    SharedLimit::ERASURE_LISTS.without_reserve(),
    SharedLimit::ERASED_KEYS.without_reserve(),
];

/// The position of the encoded size of entities in [`Contributions`].
const ENTITY_BYTES: u8 = 128;

/// How much each tenant has added to the [`UNOWNED`] counts.
#[derive(Debug, Default)]
pub(crate) struct Contributions {
    /// The position of the count, the tenant, and its items.
    all: Vec<((u8, String), u64)>,
}
stoa_protocol::wire_struct!(Contributions { all: list });

impl ClusterMetadata {
    /// Call it after a command has changed the state from `before`.
    pub(crate) fn settle_shares(
        &mut self,
        (command, tenant): (&MetadataCommand, Option<&str>),
        before: &Self,
    ) -> Result<(), ErrorBody> {
        use MetadataCommand::{Change, Define, Drop, Generation, KeptDrop, Keys, Register};
        if matches!(command, Define(_) | Change(_) | Keys(_) | KeptDrop(_)) {
            self.catalog.check_shares(&before.catalog, self.cluster_version)?;
        }
        if matches!(command, Define(_) | Change(_) | Keys(_) | Drop(_) | Generation(_) | KeptDrop(_)) {
            self.catalog.discard_excess_revocations(&before.catalog, self.cluster_version);
        }
        // In a federation, a history gets its consumer even beyond the cluster's total.
        if matches!(command, Register(_))
            || (matches!(command, Define(_) | Change(_)) && self.catalog.federation().is_none())
        {
            let projects = [before, &*self].map(|state| {
                let groups = state.followers.iter().map(|consumer| state.catalog.stored_group(consumer.group));
                groups.map(|known| known.map_or("", |known| known.group.project.as_str()))
            });
            SharedLimit::CONSUMERS.check_growth(projects, self.cluster_version)?;
        }
        let Some(tenant) = tenant else { return Ok(()) };
        self.catalog.check_definition_sizes(&command.definitions(), &before.catalog)?;
        self.count_entity_bytes(tenant, command, before)?;
        let counts = before.unowned_counts().into_iter().zip(self.unowned_counts());
        for ((position, limit), (old, total)) in (0..).zip(UNOWNED).zip(counts).filter(|(_, (old, new))| old != new) {
            let own = self.contribute((position, tenant), total as i64 - old as i64);
            if total > old {
                limit.check(tenant, (|| own as usize, total), self.cluster_version)?;
            }
        }
        Ok(())
    }

    fn unowned_counts(&self) -> [usize; 4] {
        let [projects, entities, ..] = self.catalog.sizes();
        [projects, entities, self.erasures.lists().count(), self.erasures.key_count()]
    }

    /// No project's quota covers entities, so the default quota limits the size of those that a tenant adds.
    fn count_entity_bytes(&mut self, tenant: &str, command: &MetadataCommand, before: &Self) -> Result<(), ErrorBody> {
        let Some(memory_mib) = self.quota_defaults().quota.and_then(|quota| quota.memory_mib) else { return Ok(()) };
        let ids = BTreeSet::from_iter(command.definitions().into_iter().map(Definition::id));
        let of_entities =
            ids.iter().filter(|&id| matches!(id.clone().document(), DefinitionId::Of(Subject::Entity(_))));
        let size = |state: &Self, id| state.catalog.definition(id).map_or(0, |known| known.to_bytes().len() as i64);
        let added: i64 = of_entities.map(|id| size(self, id) - size(before, id)).sum();
        let max = definition_bytes_max(u64::from(memory_mib) << 20);
        if added > 0 && self.contribute((ENTITY_BYTES, tenant), added) > max {
            let message =
                format!("{tenant} may add at most {} of entities; only {ADMINISTRATOR} may add more", mib(max));
            return reject(ErrorCode::TooLarge, message);
        }
        Ok(())
    }

    /// Changes a tenant's contribution to a count, and returns the new value.
    fn contribute(&mut self, (position, tenant): (u8, &str), added: i64) -> u64 {
        let Contributions { mut all } = self.fields.value(CONTRIBUTIONS).ok().flatten().unwrap_or_default();
        let key = (position, tenant.to_owned());
        let had = all.iter().position(|(known, _)| *known == key).map_or(0, |at| all.remove(at).1);
        let own = had.saturating_add_signed(added);
        let others = all.iter().enumerate().filter(|(_, ((of, _), _))| *of == position);
        if others.clone().count() >= TENANTS_MAX
            && let Some((smallest, _)) = others.min_by_key(|(_, (_, count))| *count)
        {
            all.remove(smallest);
        }
        all.extend((own > 0).then_some((key, own)));
        self.fields.set(CONTRIBUTIONS, (!all.is_empty()).then_some(&Contributions { all }));
        own
    }
}

#[cfg(test)]
pub(crate) mod tests;
