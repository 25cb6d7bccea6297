//! The federation's commands, and the progress of this cluster's synchronization and mirrors.

mod node_list;

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_catalog::{Catalog, Principal};
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::failover::FailoverCommand;
use stoa_protocol::federation::{Contact, FederationCommand, MirrorCheckpoint, ProgressRequest, Step, mirror_consumer};
use stoa_protocol::versions::{GENERATIONS_VERSION, LOADS_VERSION, RECOVERY_VERSION};
use stoa_protocol::{ErrorBody, FeatureGroupId, MapVersion, Wire};

pub use self::node_list::lists_node;
use crate::member_checks::MemberCheck;
use crate::{ClusterMetadata, MetadataCommand};

/// The progress of synchronization and mirrors. It is stored every few seconds and does not raise the metadata version.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FederationProgress {
    /// When this member last synchronized, in microseconds since 1970.
    pub synced_us: Option<i64>,
    /// At most one per mirror. After a move, that of a feature group with history stays until an archiver reports.
    pub checkpoints: Vec<Arc<MirrorCheckpoint>>,
}
stoa_protocol::wire_struct!(FederationProgress { synced_us, checkpoints: list });

impl FederationProgress {
    /// The checkpoint of a mirror.
    pub fn checkpoint(&self, group: FeatureGroupId) -> Option<&MirrorCheckpoint> {
        self.checkpoints.iter().map(Arc::as_ref).find(|checkpoint| checkpoint.group == group)
    }
}

/// The agent's current state, which it shares with its node in memory.
#[derive(Debug, Clone, Default)]
pub struct AgentReport {
    /// The node's CA certificates.
    pub authorities: Vec<Vec<u8>>,
    /// The revision that this member has applied.
    pub revision: MapVersion,
    /// Equal to `revision` if all its steps succeeded, and 0 otherwise.
    pub complete: MapVersion,
    /// When that revision was known to be current, in microseconds since 1970.
    pub synced_us: Option<i64>,
    /// Why the member differs from its home.
    pub problems: Vec<String>,
    /// The mirrors that are running.
    pub mirrors: BTreeMap<FeatureGroupId, MirrorReport>,
}

/// The current state of a mirror.
#[derive(Debug, Clone, Default)]
pub struct MirrorReport {
    /// As in [`MirrorCheckpoint`].
    pub scan_from: Option<u64>,
    /// As in [`MirrorCheckpoint`].
    pub complete_us: Option<i64>,
    /// The last error, until the mirror makes progress again.
    pub problem: Option<String>,
    /// The promotion for which the mirror has every write of its fenced source.
    pub drained: Option<u64>,
}

/// A node's request that the agent catch up with a mirror's source, and the agent's progress. Times are nanoseconds on
/// the boot clock of their process.
#[derive(Debug, Clone, Copy, Default)]
pub struct MirrorBarrier {
    /// The mirror should have the writes that its source had acknowledged by this time.
    requested_ns: Option<u64>,
    /// It has those up to this time.
    pub confirmed_ns: Option<u64>,
}

impl MirrorBarrier {
    /// Asks for the writes up to a time. Returns whether that is more than was requested or confirmed before.
    pub fn request(&mut self, time_ns: Option<u64>) -> bool {
        let is_new = time_ns > self.requested_ns.max(self.confirmed_ns);
        self.requested_ns = self.requested_ns.max(time_ns);
        is_new
    }

    /// Whether a request has yet to be confirmed.
    pub fn is_requested(&self) -> bool {
        self.requested_ns > self.confirmed_ns
    }
}

impl ClusterMetadata {
    /// How other clusters reach this one, and [which nodes](lists_node) it has.
    pub fn contact(&self, authorities: Vec<Vec<u8>>) -> Contact {
        let nodes = self.map.root.iter().filter_map(|replica| self.map.node(replica.node));
        let mut addresses = Vec::from_iter(nodes.map(|node| node.addr.to_string()));
        if self.cluster_version >= RECOVERY_VERSION {
            addresses.push(node_list::encode(&Vec::from_iter(self.map.nodes.iter().map(|node| node.id.0))));
        }
        Contact { addresses, authorities }
    }

    pub(crate) fn federate(
        &mut self,
        command: &FederationCommand,
        extensions: &ExtensionMap,
    ) -> Result<Vec<u8>, ErrorBody> {
        // The profiles of a dropped view must not become readable through a new one with its name.
        if let FederationCommand::Sync(sync) = command {
            for step in &sync.steps {
                if let Step::Remove(DefinitionId::Of(Subject::View(name))) = step {
                    self.records.drop_sets_of(|view| view == name);
                }
            }
        }
        if let FederationCommand::AddCluster(cluster) = command {
            self.record_member_check(&MemberCheck::Passed(cluster.name.clone()));
        }
        let (catalog, mut context) = self.catalog_and_context();
        Ok(catalog.federate(command, extensions, &mut context)?.to_bytes())
    }

    pub(crate) fn failover(&mut self, command: &FailoverCommand) -> Result<(), ErrorBody> {
        if let FailoverCommand::Overwrite(group) = command {
            for checkpoint in self.mirroring.checkpoints.iter_mut().filter(|of| of.group == *group).map(Arc::make_mut) {
                (checkpoint.position, checkpoint.scan_from) = (checkpoint.position.without_timeline(), Some(0));
            }
        }
        let (catalog, mut context) = self.catalog_and_context();
        catalog.failover(command, &mut context)
    }

    /// Applies the federation's rules after a command has changed the catalog from `before`.
    pub(crate) fn settle_federation(&mut self, command: &MetadataCommand, before: &Catalog) -> Result<(), ErrorBody> {
        if before.federation().or(self.catalog.federation()).is_none() {
            return Ok(());
        }
        let id = |catalog: &Catalog| catalog.federation().map(|federation| federation.id);
        if self.cluster_version >= LOADS_VERSION && id(before) != id(&self.catalog) {
            self.mirroring.synced_us = None;
        }
        let revision = MapVersion(self.map.version.0 + 1);
        let (catalog, mut context) = self.catalog_and_context();
        if matches!(
            command,
            MetadataCommand::Define(_)
                | MetadataCommand::Change(_)
                | MetadataCommand::Drop(_)
                | MetadataCommand::Keys(_)
        ) || (matches!(command, MetadataCommand::KeptDrop(_)) && before.federation().is_some_and(|of| of.is_home()))
        {
            catalog.check_edit(before, revision, context.cluster_version)?;
            if context.cluster_version < GENERATIONS_VERSION && catalog != before {
                catalog.check_aggregates_unmirrored()?;
            }
        }
        if matches!(command, MetadataCommand::Generation(_)) {
            catalog.record_replacements(before, revision);
        }
        catalog.reconcile(before, &mut context)?;

        let catalog = &self.catalog;
        self.followers.retain(|consumer| {
            let Some(known) = catalog.group(consumer.group) else { return false };
            let cluster = consumer.name.strip_prefix(&mirror_consumer(""));
            let cluster = cluster.filter(|name| consumer.owner == Principal::Cluster((*name).to_owned()).to_string());
            cluster.is_none_or(|name| {
                catalog.is_primary(&known.group.project) && !catalog.features_at(name, &known.group).is_empty()
            })
        });
        let Some(federation) = catalog.federation() else {
            self.mirroring = FederationProgress::default();
            return Ok(());
        };
        self.mirroring.checkpoints.retain(|checkpoint| {
            let history = catalog.history(checkpoint.group).filter(|_| self.cluster_version >= LOADS_VERSION);
            match history.map(|history| &history.definition.group.project) {
                Some(project) if before.is_primary(project) => catalog.is_primary(project),
                Some(project) if catalog.is_primary(project) => {
                    matches!(command, MetadataCommand::Federate(_))
                        && before.promotion(project).is_some_and(|promotion| promotion.to == federation.name)
                }
                _ => federation.mirror(checkpoint.group).is_some(),
            }
        });
        Ok(())
    }

    /// Forgets where a feature group's writes ended in the cluster that it has moved from.
    pub(crate) fn end_handover(&mut self, group: FeatureGroupId) {
        if self.catalog.group(group).is_some_and(|known| self.catalog.is_primary(&known.group.project)) {
            self.mirroring.checkpoints.retain(|checkpoint| checkpoint.group != group);
        }
    }

    pub(crate) fn record_federation(&mut self, request: &ProgressRequest) -> Result<(), ErrorBody> {
        match request {
            ProgressRequest::Save(checkpoint) => {
                self.catalog.check_epoch(checkpoint.group, checkpoint.epoch)?;
                self.mirroring.checkpoints.retain(|known| known.group != checkpoint.group);
                self.mirroring.checkpoints.push(checkpoint.clone().into());
            }
            ProgressRequest::Synced(us) => self.mirroring.synced_us = self.catalog.federation().map(|_| *us),
            ProgressRequest::Load(_) => {}
        }
        Ok(())
    }
}
