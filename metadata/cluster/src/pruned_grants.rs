//! Keeps the grants that a switch removes with their features, for as long as a rollback can bring those back.

use stoa_catalog::Catalog;
use stoa_protocol::FeatureGroupId;
use stoa_protocol::catalog::GrantDefinition;
use stoa_protocol::drops::DropRequest;
use stoa_protocol::tagged::Tag;
use stoa_protocol::versions::LOADS_VERSION;

use crate::{ClusterMetadata, MetadataCommand};

pub(crate) const PRUNED_GRANTS: Tag<PrunedGrants> = Tag::new(61);

#[derive(Default)]
pub(crate) struct PrunedGrants {
    /// Each with the previous generation that has its features.
    all: Vec<(FeatureGroupId, GrantDefinition)>,
}
stoa_protocol::wire_struct!(PrunedGrants { all: list });

impl ClusterMetadata {
    /// Saves, restores and drops pruned grants. Call it after a command has changed the catalog from `before`.
    pub(crate) fn settle_pruned_grants(&mut self, command: &MetadataCommand, before: &Catalog) {
        if self.cluster_version < LOADS_VERSION {
            return;
        }
        let PrunedGrants { mut all } = self.fields.value(PRUNED_GRANTS).ok().flatten().unwrap_or_default();
        let catalog = &mut self.catalog;
        match command {
            // A member takes its grants from home.
            _ if catalog.federation().is_some_and(|federation| !federation.is_home()) => all.clear(),
            MetadataCommand::Generation(_) => {
                let previous = catalog.all_generations().filter_map(|of| before.group(of.previous.as_ref()?.id));
                for group in previous.map(|known| &known.group) {
                    all.extend(
                        before.grants_of(group).filter(|of| !catalog.has_grant(of)).map(|of| (group.id, of.clone())),
                    );
                }
                for (id, grant) in &all {
                    if catalog.group(*id).is_some() {
                        catalog.restore_grant(grant, before);
                    }
                }
            }
            MetadataCommand::Drop(DropRequest::Grant(dropped)) => all.retain(|(id, grant)| {
                grant.to != dropped.to || catalog.generations(*id).is_none_or(|of| of.current.id != dropped.group)
            }),
            _ => {}
        }
        all.retain(|(id, grant)| catalog.is_retired(*id) && catalog.project(&grant.to).is_some());
        self.fields.set(PRUNED_GRANTS, (!all.is_empty()).then_some(&PrunedGrants { all }));
    }
}
