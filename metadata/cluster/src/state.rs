//! [`ClusterMetadata`], the state machine of the metadata group. It depends only on the commands applied to it.

mod encoding;

use std::collections::{BTreeMap, BTreeSet};

use stoa_catalog::{
    ApplyContext, Catalog, DropRecords, ErasureLog, Erasures, LoadRecords, Records, SourceProgress, TransactionCounts,
};
use stoa_protocol::change::ChangeAnswer;
use stoa_protocol::change_stream::Consumer;
use stoa_protocol::codec::{Wire, check_name};
use stoa_protocol::drops::DropAnswer;
use stoa_protocol::erasure::ErasureChanged;
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::limits::{NODES_MAX, SET_PARTITIONS_MAX};
use stoa_protocol::map::{NodeInfo, PartitionInfo, PartitionSet, ReplicaInfo, SHARED_POOL};
use stoa_protocol::message::{ApplyAnswer, MoveInfo};
use stoa_protocol::repartition::Repartition;
use stoa_protocol::tagged::TaggedFields;
use stoa_protocol::versions::{
    FIRST_VERSION, GENERATIONS_VERSION, ISOLATION_VERSION, PACKING_VERSION, PLACEMENT_VERSION,
};
use stoa_protocol::{
    ClusterId, ClusterMap, ErrorBody, ErrorCode, FeatureGroupId, METADATA_PARTITION, MapVersion, NodeId, PartitionId,
    PartitionSetId, ReplicaId,
};

use super::command::{CreateSet, Form, INITIAL_REPLICA_ID, INITIAL_REPLICAS, Join, MetadataCommand};
use super::moves::NO_INCARNATION;
use super::outcomes::OUTCOMES;
use super::reject;
use crate::backups::BACKUPS;
use crate::federation::FederationProgress;

/// The maximum number of zones in a cluster. Three hold voters; the others are reserved for learners.
pub const ZONES_MAX: usize = 16;
/// The maximum number of nodes that an error message lists.
const LISTED_NODES_MAX: usize = 8;

/// The cluster metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMetadata {
    /// The nodes, metadata replicas and partition sets. This part is also sent to clients.
    pub map: ClusterMap,
    /// A version that every node supports. Commands that need a later one are rejected. It never decreases.
    pub cluster_version: u32,
    /// The lowest and highest cluster version that each node supports, in the order of the map's nodes.
    pub versions: Vec<(NodeId, (u32, u32))>,
    /// The definitions of projects, entities, feature groups and views, with their permissions.
    pub catalog: Catalog,
    /// The secret hash seed of each partition set. It is sent only to nodes, never to clients: anyone who knows it can
    /// choose keys that collide in an index.
    pub seeds: Vec<(PartitionSetId, u64)>,
    /// The counter from which all IDs are issued. No ID is used twice.
    pub next_id: u64,
    /// The replica moves in progress, oldest first.
    pub moves: Vec<MoveInfo>,
    /// Replicas that must never be started again, although they are still voters. See [`crate::moves`].
    pub retired: Vec<(PartitionId, ReplicaId)>,
    /// The incarnations of data directories whose metadata replica was replaced. They may not rejoin, because that
    /// could reuse a replica ID.
    pub root_gone: Vec<ReplicaId>,
    /// The pool of each node that is not in the shared pool.
    pub pools: BTreeMap<NodeId, String>,
    /// The change stream consumers for which logs are retained, ordered by ID.
    pub followers: Vec<Consumer>,
    /// The splits and merges in progress and the most recent finished ones, ordered by ID.
    pub repartitions: Vec<Repartition>,
    /// The checkpoints of sources. They change without a new version, and are empty in a node's
    /// [copy](Self::versioned).
    pub progress: SourceProgress,
    /// The status of histories, training sets and exports. Like `progress`, they are not versioned or copied.
    pub records: Records,
    /// The recent loads, which are not versioned or copied.
    pub loads: LoadRecords,
    /// The times, training sets and loads of kept drops, which are not versioned or copied.
    pub drop_records: DropRecords,
    /// The checkpoints of mirrors, which are not versioned or copied either.
    pub mirroring: FederationProgress,
    /// The hashes of erased keys.
    pub erasures: Erasures,
    /// The state of each erasure, which is not versioned or copied.
    pub erasure_log: ErasureLog,
    /// Optional fields. New metadata goes here and needs no new format number.
    pub fields: TaggedFields,
}

/// A placeholder address, in the IPv6 discard prefix, for a node whose address another node has taken.
pub fn placeholder_addr(node: NodeId) -> std::net::SocketAddr {
    (std::net::Ipv6Addr::from_bits((0x100_u128 << 112) | u128::from(node.0)), 9).into()
}

impl ClusterMetadata {
    /// The state of a cluster that has not been formed.
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            map: ClusterMap { cluster, version: MapVersion(0), nodes: vec![], root: vec![], sets: vec![] },
            cluster_version: FIRST_VERSION,
            versions: vec![],
            catalog: Catalog::default(),
            progress: SourceProgress::default(),
            records: Records::default(),
            loads: LoadRecords::default(),
            drop_records: DropRecords::default(),
            mirroring: FederationProgress::default(),
            erasures: Erasures::default(),
            erasure_log: ErasureLog::default(),
            seeds: vec![],
            next_id: METADATA_PARTITION.0 + 1,
            moves: vec![],
            retired: vec![],
            root_gone: vec![],
            pools: BTreeMap::new(),
            followers: vec![],
            repartitions: vec![],
            fields: TaggedFields::default(),
        }
    }

    /// Applies a command and returns the encoded response. After an error, the state may be partly changed and must be
    /// discarded.
    pub fn apply(&mut self, command: &MetadataCommand) -> Result<Vec<u8>, ErrorBody> {
        self.check_version(command)?;
        command.check_envelope()?;
        let (tenant, (command, extensions)) = (command.tenant(), command.split());
        let is_limited = command.changes_definitions()
            || matches!(command, MetadataCommand::Keys(_) | MetadataCommand::Register(_) | MetadataCommand::Erase(_));
        let original = (is_limited && self.cluster_version >= ISOLATION_VERSION).then(|| self.clone());
        let (first_id, replicas) = (self.next_id, self.replicas_to_purge());
        let before = (command.changes_definitions() || matches!(command, MetadataCommand::Keys(_)))
            .then(|| self.catalog.clone());
        let response = self.dispatch(command, extensions)?;
        original.iter().for_each(|original| self.keep_drops(command, original));
        before.iter().for_each(|before| self.settle_pruned_grants(command, before));
        if let Some(before) = &before
            && self.cluster_version >= GENERATIONS_VERSION
            && !matches!(command, MetadataCommand::Revoke(_))
        {
            self.catalog.record_revocations(before, self.cluster_version);
        }
        before.iter().for_each(|before| self.start_graces(before));
        if let Some(before) = before {
            self.settle_federation(command, &before)?;
            self.catalog.prune_generations(&before);
            self.catalog.prune_drops(&before);
            self.prune_rebuilds();
            self.prune_takeovers();
            self.record_corrections(&before);
            self.settle_offline(command, &before)?;
        }
        if command.changes_definitions() {
            self.update_history_consumers()?;
            self.start_histories(first_id, command);
            self.drop_records.prune(&self.catalog);
            self.records.prune(&self.catalog);
            self.loads.prune(&self.catalog);
        }
        if let Some(original) = original {
            self.settle_default_quota((command, tenant), &original.catalog)?;
            self.settle_shares((command, tenant), &original)?;
        }
        self.prune_placement();
        self.progress.prune(&self.catalog);
        if self.replicas_to_purge() != replicas {
            self.invalidate_purge_checks();
        }
        Ok(response)
    }

    fn dispatch(&mut self, command: &MetadataCommand, extensions: &ExtensionMap) -> Result<Vec<u8>, ErrorBody> {
        match command {
            MetadataCommand::Extended(_) | MetadataCommand::Attributed(_) => unreachable!("envelopes cannot be nested"),
            MetadataCommand::SetDefaultQuota(defaults) => self.set_default_quota(defaults).map(|()| Vec::new()),
            MetadataCommand::Once(once) => self.apply_once(once),
            MetadataCommand::BeginTimeline(begin) => self.begin_timeline(begin).map(|()| Vec::new()),
            MetadataCommand::RecordLogEnds(ends) => self.record_log_ends(ends).map(|()| Vec::new()),
            MetadataCommand::Recover(command) => {
                self.recover(command)?;
                self.catalog.invalidate_hidden();
                self.loads.invalidate_tables(|_| true);
                self.drop_records.invalidate_tables();
                Ok(Vec::new())
            }
            MetadataCommand::Generation((command, now_us)) => {
                self.change_generation(command, *now_us).map(|()| Vec::new())
            }
            MetadataCommand::KeptDrop(command) => self.change_kept_drop(command).map(|()| Vec::new()),
            MetadataCommand::Backup(command) => self.apply_backup(command, extensions).map(|()| Vec::new()),
            MetadataCommand::ReportSources(report) => Ok(self.record_progress(report)),
            MetadataCommand::ReportCounts((report, counts)) => Ok(self.record_counts(report, counts)),
            MetadataCommand::StopSource((epoch, reason)) => {
                self.catalog.stop_source(*epoch, reason);
                Ok(Vec::new())
            }
            MetadataCommand::Erase(change) => {
                let changed = self.erase(change)?;
                let version = MapVersion(self.map.version.0 + u64::from(changed > 0));
                Ok(ErasureChanged { version, changed }.to_bytes())
            }
            MetadataCommand::Federate(command) => self.federate(command, extensions),
            MetadataCommand::Revoke((page, effect)) => {
                self.catalog.merge_revocations(&page.records, *effect, self.cluster_version).map(|()| Vec::new())
            }
            MetadataCommand::RevokeCertificates(list) => {
                list.records.iter().for_each(|record| self.catalog.revoke_certificates(record));
                Ok(list.to_bytes())
            }
            MetadataCommand::RemoveNode((node, revoked)) => self.remove_and_revoke(*node, revoked),
            MetadataCommand::AddBackupDestination(location) => {
                self.add_backup_destination(location).map(|()| Vec::new())
            }
            MetadataCommand::SetRecordDestination((configured, destination)) => {
                self.set_record_destination(configured.as_deref(), destination);
                Ok(Vec::new())
            }
            MetadataCommand::Relocate(relocation) => {
                self.relocate(relocation);
                Ok(Vec::new())
            }
            MetadataCommand::MarkCopy(copy) => {
                self.mark_copy(*copy);
                Ok(Vec::new())
            }
            MetadataCommand::Failover(command) => self.failover(command).map(|()| Vec::new()),
            MetadataCommand::CheckMember(check) => {
                self.record_member_check(check);
                Ok(Vec::new())
            }
            MetadataCommand::EmptyGroup((id, now_us)) => self.empty_group(*id, *now_us).map(|()| Vec::new()),
            MetadataCommand::FinishRefill(id) => self.finish_refill(*id).map(|()| Vec::new()),
            MetadataCommand::Record(record) => self.record(record),
            MetadataCommand::ControlSource(control) => self.control_source(control),
            MetadataCommand::MarkLogs(applied) => {
                self.mark_logs(applied);
                Ok(Vec::new())
            }
            MetadataCommand::AdvanceGraces(now_us) => {
                self.advance_graces(*now_us);
                Ok(Vec::new())
            }
            MetadataCommand::Purge(command) => self.change_purges(*command).map(|()| Vec::new()),
            MetadataCommand::Lifecycle(request) => self.lifecycle(*request),
            MetadataCommand::Plan(plan) => {
                self.apply_actions(&plan.actions);
                Ok(Vec::new())
            }
            MetadataCommand::Form(form) => self.form(form).map(|()| Vec::new()),
            MetadataCommand::Join(join) => self.join(join).map(|()| Vec::new()),
            MetadataCommand::JoinPool((join, pool)) => self.join_pool(join, pool).map(|()| Vec::new()),
            MetadataCommand::CreateSet(create) => self.create_set(create).map(|()| Vec::new()),
            MetadataCommand::Define(definitions) => {
                self.place_pools(&definitions.definitions)?;
                let (catalog, mut context) = self.catalog_and_context();
                let before = catalog.clone();
                let (created, unchanged) = catalog.define(&definitions.definitions, &mut context)?;
                for definition in &definitions.definitions {
                    catalog.set_extensions(definition, extensions)?;
                }
                catalog.assign_streams(&before, &definitions.definitions, &mut context)?;
                catalog.settle_logs(&before, (&definitions.definitions, &[]), &mut context)?;
                let raised = MapVersion(self.map.version.0 + u64::from(created > 0));
                Ok(ApplyAnswer { version: raised, created, unchanged }.to_bytes())
            }
            MetadataCommand::Change(request) => {
                self.place_pools(&request.definitions)?;
                let (catalog, mut context) = self.catalog_and_context();
                let before = catalog.clone();
                let TransactionCounts { changed, unchanged, gone } =
                    catalog.change_extended(request, extensions, &mut context)?;
                catalog.settle_logs(&before, (&request.definitions, &request.gone), &mut context)?;
                self.prune_consumers();
                let version = MapVersion(self.map.version.0 + u64::from(changed + gone > 0));
                Ok(ChangeAnswer { version, changed, unchanged, gone }.to_bytes())
            }
            MetadataCommand::Keys(request) => Ok(self.catalog.change_keys(request, self.cluster_version)?.to_bytes()),
            MetadataCommand::Register(request) => self.register(request),
            MetadataCommand::Repartition(request) => self.apply_repartition(request),
            MetadataCommand::ReportRepartition(report) => self.report_repartition(report).map(|()| Vec::new()),
            MetadataCommand::Drop(request) => {
                let before = self.catalog.clone();
                let dropped = self.catalog.drop_at(request, self.next_id, self.cluster_version)?;
                self.catalog.check_logs_kept(&before)?;
                self.prune_consumers();
                let version = MapVersion(self.map.version.0 + u64::from(dropped > 0));
                Ok(DropAnswer { version, dropped }.to_bytes())
            }
            MetadataCommand::RaiseVersion(version) => self.raise_cluster_version(*version).map(|()| Vec::new()),
            MetadataCommand::ReplaceReplica(request) => self.replace_replica(request),
            MetadataCommand::ReplaceNode(request) => self.replace_node(request),
            MetadataCommand::AbortMove(request) => self.abort_move(request),
            MetadataCommand::ReportMove(report) => self.report_move(report).map(|()| Vec::new()),
        }
    }

    /// Whether two states are equal apart from the catalog, the counters, recent responses, the record of backups and
    /// unversioned data.
    pub fn has_same_cluster(&self, other: &Self) -> bool {
        let comparable = |state: &Self| {
            let mut rest = Self { catalog: Catalog::default(), next_id: 0, ..state.versioned() };
            rest.map.version = MapVersion(0);
            rest.fields.set(OUTCOMES, None);
            rest.fields.set(BACKUPS, None);
            rest
        };
        comparable(self) == comparable(other)
    }

    pub(crate) fn catalog_and_context(&mut self) -> (&mut Catalog, ApplyContext<'_>) {
        let Self { catalog, cluster_version, next_id, map, .. } = self;
        let shared = map.sets.first().map(|set| (SHARED_POOL, set.id));
        let pools = map.sets.iter().skip(1).filter(|set| !set.is_aside());
        let sets = pools.map(|set| (set.name.as_str(), set.id)).chain(shared).collect();
        (catalog, ApplyContext { cluster_version: *cluster_version, sets, next_id })
    }

    /// Increments the metadata version. The caller does this once after each command that changed the state.
    pub fn raise_version(&mut self) {
        self.map.version.0 += 1;
    }

    /// Issues a new ID.
    pub fn issue_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Whether a feature group has been dropped, even if its rows are [kept](Self::is_deleted). Returns `false` for an
    /// ID that is newer than this state.
    pub fn was_dropped(&self, group: FeatureGroupId) -> bool {
        self.catalog.was_dropped(group, self.next_id)
    }

    /// Like [`Self::was_dropped`], for a view.
    pub fn was_view_dropped(&self, view: stoa_protocol::ViewId) -> bool {
        view.0 < self.next_id && self.catalog.view(view).is_none()
    }

    fn form(&mut self, form: &Form) -> Result<(), ErrorBody> {
        if !self.map.root.is_empty() {
            return if self.map.root == form.replicas {
                Ok(())
            } else {
                reject(ErrorCode::Conflict, "the cluster has been formed with other members")
            };
        }
        self.map.root = form.replicas.clone();
        for node in &form.nodes {
            // Each node reports the versions that it really supports when it joins.
            self.put_node(node, (FIRST_VERSION, FIRST_VERSION))?;
        }
        Ok(())
    }

    pub(crate) fn join(&mut self, join: &Join) -> Result<(), ErrorBody> {
        if self.placement().was_removed(&join.node) {
            let message = format!("node {} was removed; to add it again, empty its data directory", join.node.id);
            return reject(ErrorCode::WrongIdentity, message);
        }
        let supported = join.version_min..=join.version_max;
        if !supported.contains(&self.cluster_version) {
            let message = format!(
                "node {} supports cluster versions {} to {}, but the cluster is at {}",
                join.node.id, join.version_min, join.version_max, self.cluster_version
            );
            return reject(ErrorCode::WrongVersion, message);
        }
        let versions = (join.version_min, join.version_max);
        if self.may_report_versions(&join.node) && self.supported_versions(join.node.id) != Some(versions) {
            // Record only the versions; the node's next request is rejected because of its data directory. The release
            // that now runs there must count, or the cluster could never be upgraded to a version that can replace such
            // a node. The proposer has checked that no process runs on the registered data directory.
            self.versions
                .iter_mut()
                .filter(|(id, _)| *id == join.node.id)
                .for_each(|(_, supported)| *supported = versions);
            return Ok(());
        }
        if let Some(other) = self.copied_from(&join.node) {
            let message = format!(
                "the data directory {:016x} of node {} is a copy of that of node {other}: empty it first",
                join.node.incarnation, join.node.id
            );
            return reject(ErrorCode::WrongIdentity, message);
        }
        self.put_node(&join.node, versions)?;
        self.rebuild_lost_metadata_replica();
        Ok(())
    }

    /// If `node` has a metadata replica, returns another node whose current or incoming metadata replica has `node`'s
    /// incarnation as its ID. Incarnations are random, so one of the two data directories is a copy.
    fn copied_from(&self, node: &NodeInfo) -> Option<NodeId> {
        let incoming = self.move_of(METADATA_PARTITION).map(|moved| moved.to);
        let mut others = self.map.root.iter().copied().chain(incoming).filter(|replica| replica.node != node.id);
        let is_member = self.map.root.iter().any(|replica| replica.node == node.id);
        others.find(|replica| is_member && replica.id.0 == node.incarnation).map(|replica| replica.node)
    }

    /// Whether the only objection to `node` is its unregistered data directory, so that it could rejoin after a
    /// rebuild.
    fn may_report_versions(&self, node: &NodeInfo) -> bool {
        let same_zone = self.map.node(node.id).is_some_and(|known| known.zone == node.zone);
        same_zone && self.has_different_disk(node) && !self.root_gone.contains(&ReplicaId(node.incarnation))
    }

    /// Whether the node is registered with a different data directory.
    pub fn has_different_disk(&self, node: &NodeInfo) -> bool {
        let known = self.map.node(node.id).map(|known| known.incarnation);
        known.is_some_and(|known| ![node.incarnation, NO_INCARNATION].contains(&known))
    }

    fn put_node(&mut self, node: &NodeInfo, versions: (u32, u32)) -> Result<(), ErrorBody> {
        if let Err(error) = check_name("the name of a zone", &node.zone) {
            return reject(ErrorCode::BadRequest, error.to_string());
        }
        if let Some(other) = self.map.nodes.iter().find(|other| other.addr == node.addr && other.id != node.id) {
            let message = format!("{} is the address of node {}", node.addr, other.id);
            return reject(ErrorCode::Conflict, message);
        }
        let has_different_disk = self.has_different_disk(node);
        match self.map.nodes.binary_search_by_key(&node.id, |n| n.id) {
            Ok(at) => {
                let known = &mut self.map.nodes[at];
                if has_different_disk {
                    let message = format!(
                        "node {} is registered with data directory {:016x}, but this one is {:016x}: a node cannot \
                         rejoin without its data; restore the data directory, or rebuild the node \
                         (stoa replica replace --node {})",
                        node.id, known.incarnation, node.incarnation, node.id
                    );
                    return reject(ErrorCode::WrongIdentity, message);
                }
                if self.root_gone.contains(&ReplicaId(node.incarnation)) {
                    let message = format!(
                        "the data directory {:016x} of node {} was replaced by another one: empty it first",
                        node.incarnation, node.id
                    );
                    return reject(ErrorCode::WrongIdentity, message);
                }
                if known.zone != node.zone {
                    let message = format!(
                        "node {} is registered in zone {}, but is configured for {}: a node cannot change zones",
                        node.id, known.zone, node.zone
                    );
                    return reject(ErrorCode::Conflict, message);
                }
                known.addr = node.addr;
                known.incarnation = node.incarnation;
                self.versions[at].1 = versions;
            }
            Err(at) => {
                if self.map.nodes.len() >= NODES_MAX {
                    return reject(ErrorCode::TooLarge, format!("a cluster can have at most {NODES_MAX} nodes"));
                }
                self.map.nodes.insert(at, node.clone());
                self.versions.insert(at, (node.id, versions));
            }
        }
        if self.zones().len() > ZONES_MAX {
            return reject(ErrorCode::TooLarge, format!("a cluster can have at most {ZONES_MAX} zones"));
        }
        Ok(())
    }

    fn create_set(&mut self, create: &CreateSet) -> Result<(), ErrorBody> {
        self.create_set_in(SHARED_POOL, create)
    }

    pub(crate) fn create_set_in(&mut self, pool: &str, create: &CreateSet) -> Result<(), ErrorBody> {
        if let Err(error) = check_name("the name of a partition set", &create.name) {
            return reject(ErrorCode::BadRequest, error.to_string());
        }
        if self.map.sets.iter().any(|set| set.name == create.name) {
            return Ok(());
        }
        let count = create.partitions as usize;
        if count == 0 || count > SET_PARTITIONS_MAX {
            let message = format!("{count} partitions; a partition set must have 1 to {SET_PARTITIONS_MAX}");
            return reject(ErrorCode::BadRequest, message);
        }
        let zones = self.zones_of(pool);
        if zones.len() < 3 {
            let message = format!("nodes have joined in {} zones, but a partition needs 3", zones.len());
            return reject(ErrorCode::NotFormed, message);
        }
        let id = PartitionSetId(self.issue_id());
        let mut partitions = Vec::with_capacity(count);
        for (at, first_hash) in PartitionSet::even_ranges(count).enumerate() {
            let partition = PartitionId(self.issue_id());
            partitions.push(PartitionInfo { id: partition, first_hash, replicas: self.place(at, pool, &zones) });
        }
        self.seeds.push((id, create.seed));
        self.map.sets.push(PartitionSet { id, name: create.name.clone(), incarnation: 0, partitions });
        Ok(())
    }

    /// Places the partition with index `at` in its set: one replica in each of three zones. Both the node within a zone
    /// and the zone of the preferred leader are chosen round-robin.
    fn place(&self, at: usize, pool: &str, zones: &[String]) -> Vec<ReplicaInfo> {
        let mut replicas: Vec<ReplicaInfo> = Vec::with_capacity(3);
        for zone in 0..INITIAL_REPLICAS as usize {
            let zone = &zones[(at + zone) % 3];
            let nodes: Vec<NodeId> = self.active_nodes_of(pool).filter(|n| n.zone == *zone).map(|n| n.id).collect();
            let node = nodes[(at / 3) % nodes.len()];
            replicas.push(ReplicaInfo { id: ReplicaId(INITIAL_REPLICA_ID.0 + replicas.len() as u64), node });
        }
        replicas
    }

    /// Rejects a command that needs a later cluster version. Callers also check this before they propose, because nodes
    /// that do not support that version could not decode the entry. The cluster version never decreases, so an accepted
    /// command stays valid.
    pub fn check_version(&self, command: &MetadataCommand) -> Result<(), ErrorBody> {
        let needed = command.version();
        if needed <= self.cluster_version {
            return Ok(());
        }
        let behind = self.versions.iter().filter(|(_, (_, high))| *high < needed);
        let behind: Vec<String> =
            behind.take(LISTED_NODES_MAX).map(|(node, (_, high))| format!("{node} (up to {high})")).collect();
        let until = match behind.is_empty() {
            true => "every node supports it, and the cluster will be upgraded shortly".to_owned(),
            false => format!("upgrade these nodes first: {}", behind.join(", ")),
        };
        let message =
            format!("this needs cluster version {needed}, but the cluster is at {}; {until}", self.cluster_version);
        reject(ErrorCode::WrongVersion, message)
    }

    /// The lowest and highest cluster version that a node has reported to support.
    pub fn supported_versions(&self, node: NodeId) -> Option<(u32, u32)> {
        self.versions.iter().find(|(id, _)| *id == node).map(|(_, supported)| *supported)
    }

    /// The highest version that every node supports, if that is above the current cluster version.
    pub fn upgradable_version(&self) -> Option<u32> {
        let common = self.versions.iter().map(|(_, (_, high))| *high).min()?;
        (common > self.cluster_version).then_some(common)
    }

    fn raise_cluster_version(&mut self, version: u32) -> Result<(), ErrorBody> {
        if let Some((node, (low, high))) =
            self.versions.iter().find(|(_, (low, high))| !(*low..=*high).contains(&version))
        {
            let message = format!("node {node} supports cluster versions {low} to {high}, not {version}");
            return reject(ErrorCode::Conflict, message);
        }
        if version < self.cluster_version {
            let message = format!("the cluster is at version {}, above {version}", self.cluster_version);
            return reject(ErrorCode::Conflict, message);
        }
        // A new cluster skips all the versions in between.
        if self.cluster_version == FIRST_VERSION && version >= PLACEMENT_VERSION {
            self.update_placement(|placement| placement.splits_by_default = true);
            self.fields.set(crate::sizing::LARGE_PARTITIONS, (version >= PACKING_VERSION).then_some(&true));
        }
        let is_raised = std::mem::replace(&mut self.cluster_version, version) < version;
        if is_raised { self.track_reported_tables() } else { Ok(()) }
    }

    /// The hash seed of a partition's index. It is the same on all replicas and reveals nothing about the seeds of
    /// other partitions.
    pub fn index_seed(&self, partition: PartitionId) -> Option<u64> {
        let set = self.map.sets.iter().find(|set| set.partitions.iter().any(|p| p.id == partition))?;
        self.index_seed_in(set.id, partition)
    }

    /// Like [`Self::index_seed`], for a current or former partition of `set`.
    pub fn index_seed_in(&self, set: PartitionSetId, partition: PartitionId) -> Option<u64> {
        let (_, seed) = self.seeds.iter().find(|(id, _)| *id == set)?;
        Some(xxhash_rust::xxh3::xxh3_64_with_seed(&partition.0.to_le_bytes(), *seed))
    }

    /// The zones in which nodes have joined, sorted.
    pub fn zones(&self) -> Vec<String> {
        let zones: BTreeSet<&String> = self.map.nodes.iter().map(|node| &node.zone).collect();
        zones.into_iter().cloned().collect()
    }

    /// Asserts all invariants of the state.
    pub fn check(&self) {
        assert!(self.map.nodes.windows(2).all(|pair| pair[0].id < pair[1].id), "nodes are sorted, each once");
        assert_eq!(self.versions.len(), self.map.nodes.len());
        assert!(self.map.sets.iter().map(|set| set.id).eq(self.seeds.iter().map(|(id, _)| *id)), "a seed for each set");
        let mut partitions = BTreeSet::from([METADATA_PARTITION]);
        for set in &self.map.sets {
            assert!(set.partitions[0].first_hash == 0 || set.is_aside(), "the first range begins at 0");
            assert!(set.partitions.windows(2).all(|pair| pair[0].first_hash < pair[1].first_hash));
            for partition in &set.partitions {
                assert!(partitions.insert(partition.id), "partition {} twice", partition.id);
                assert!(partition.id.0 < self.next_id, "a number that was not issued");
                let zones: BTreeSet<_> = partition
                    .replicas
                    .iter()
                    .map(|r| &self.map.node(r.node).expect("a replica lies on a known node").zone)
                    .collect();
                assert_eq!((partition.replicas.len(), zones.len()), (3, 3), "one voter in each of three zones");
            }
        }
        self.check_moves();
        self.check_repartitions();
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use stoa_protocol::message::AbortMove;

    use super::encoding::FORMAT_WITHOUT_MOVES;
    use super::*;

    pub(crate) fn node(id: u64, zone: &str) -> NodeInfo {
        NodeInfo {
            id: NodeId(id),
            zone: zone.into(),
            addr: ([127, 0, 0, 1], 7_000 + id as u16).into(),
            incarnation: id,
        }
    }

    fn joined(nodes: &[(u64, &str)]) -> ClusterMetadata {
        let mut state = ClusterMetadata::new(ClusterId(1));
        for (id, zone) in nodes {
            state.join(&Join { node: node(*id, zone), version_min: 1, version_max: 1 }).unwrap();
        }
        state
    }

    #[test]
    fn unknown_tagged_fields_survive_snapshots_and_diffs() {
        let before = joined(&[(1, "a")]);
        let mut after = before.clone();
        after.fields.set(stoa_protocol::tagged::Tag::new(900), Some(&7_u8));
        assert_eq!(after.to_bytes(), [before.to_bytes(), vec![0x84, 3, 1, 0, 0, 0, 7]].concat());
        assert_eq!(ClusterMetadata::from_bytes(&after.to_bytes()).unwrap(), after);
        let diff: Vec<u8> = crate::diff::pieces(&before, &after).flatten().collect();
        assert_eq!(crate::diff::Patch::new(&before, &diff).unwrap().step(), Ok(Some(after)));
    }

    #[test]
    fn every_partition_has_one_voter_in_each_zone_and_work_is_spread() {
        let mut state = joined(&[(1, "a"), (2, "b"), (3, "c"), (4, "a"), (5, "b"), (6, "c")]);
        state.create_set(&CreateSet { name: "shared".into(), partitions: 16, seed: 7 }).unwrap();
        state.check();
        let set = &state.map.sets[0];
        for node in 1..=6 {
            let hosted = set.partitions.iter().flat_map(|p| &p.replicas).filter(|r| r.node.0 == node).count();
            let led = set.partitions.iter().filter(|p| p.replicas[0].node.0 == node).count();
            assert!((7..=9).contains(&hosted), "node {node} hosts {hosted} of 48 replicas");
            assert!((1..=4).contains(&led), "node {node} leads {led} of 16 partitions");
        }
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).unwrap(), state);
    }

    #[test]
    fn the_seeds_of_indexes_follow_the_sets_secret_and_no_client_sees_it() {
        let seed = 0x5eed_5eed_5eed_5eed;
        let set = |seed| {
            let mut state = joined(&[(1, "a"), (2, "b"), (3, "c")]);
            state.create_set(&CreateSet { name: "shared".into(), partitions: 4, seed }).unwrap();
            state
        };
        let state = set(seed);
        let copy = ClusterMetadata::from_bytes(&state.to_bytes()).unwrap();
        let partitions: Vec<_> = state.map.sets[0].partitions.iter().map(|p| p.id).collect();
        let seeds: BTreeSet<_> = partitions.iter().map(|p| state.index_seed(*p).unwrap()).collect();
        assert_eq!(seeds.len(), 4, "each partition has its own");
        for partition in partitions {
            assert_eq!(copy.index_seed(partition), state.index_seed(partition));
            assert_ne!(set(seed ^ 1).index_seed(partition), state.index_seed(partition));
        }
        assert_eq!(state.index_seed(PartitionId(99)), None);
        let map = state.map.to_bytes();
        assert!(!map.windows(8).any(|bytes| bytes == seed.to_le_bytes()), "the map goes to clients");
    }

    #[test]
    fn a_node_that_lost_its_data_does_not_come_back_as_itself() {
        let mut state = joined(&[(1, "a")]);
        let mut again = node(1, "a");
        again.addr = ([127, 0, 0, 1], 9_999).into();
        state.join(&Join { node: again.clone(), version_min: 1, version_max: 1 }).unwrap();
        assert_eq!(state.map.node(NodeId(1)).unwrap().addr.port(), 9_999);
        again.incarnation = 77;
        let error = state.join(&Join { node: again, version_min: 1, version_max: 1 }).unwrap_err();
        assert_eq!(error.code, ErrorCode::WrongIdentity);
        let error = state.join(&Join { node: node(1, "b"), version_min: 1, version_max: 1 }).unwrap_err();
        assert_eq!(error.code, ErrorCode::Conflict);
    }

    #[test]
    fn two_zones_are_not_enough_and_a_wrong_version_is_refused() {
        let mut state = joined(&[(1, "a"), (2, "b")]);
        let error = state.create_set(&CreateSet { name: "shared".into(), partitions: 4, seed: 7 }).unwrap_err();
        assert_eq!(error.code, ErrorCode::NotFormed);
        let error = state.join(&Join { node: node(3, "c"), version_min: 2, version_max: 3 }).unwrap_err();
        assert_eq!(error.code, ErrorCode::WrongVersion);
        assert_eq!(state.raise_cluster_version(2).unwrap_err().code, ErrorCode::Conflict);
    }

    #[test]
    fn a_command_is_accepted_once_every_node_supports_its_version_and_the_version_never_decreases() {
        let mut state = joined(&[(1, "a"), (2, "b"), (3, "c")]);
        let replace = MetadataCommand::AbortMove(AbortMove { partition: METADATA_PARTITION, replica: ReplicaId(9) });
        let upgrade = |state: &mut ClusterMetadata, id, zone, high| {
            state.join(&Join { node: node(id, zone), version_min: 1, version_max: high }).unwrap();
        };
        for (id, zone) in [(1, "a"), (3, "c")] {
            upgrade(&mut state, id, zone, 2);
        }
        assert_eq!((state.upgradable_version(), state.supported_versions(NodeId(3))), (None, Some((1, 2))));
        let error = state.apply(&replace).unwrap_err();
        assert_eq!(error.code, ErrorCode::WrongVersion);
        assert!(error.message.contains("upgrade these nodes first: 2 (up to 1)"), "{}", error.message);
        assert_eq!(state.apply(&MetadataCommand::RaiseVersion(2)).unwrap_err().code, ErrorCode::Conflict);
        let bytes = state.to_bytes();
        assert_eq!(bytes[..2], FORMAT_WITHOUT_MOVES.to_le_bytes(), "node 2 reads this format alone");
        assert_eq!(ClusterMetadata::from_bytes(&bytes).unwrap(), state);

        upgrade(&mut state, 2, "b", 3);
        assert_eq!(state.upgradable_version(), Some(2));
        state.apply(&MetadataCommand::RaiseVersion(2)).unwrap();
        assert_eq!((state.upgradable_version(), state.cluster_version), (None, 2));
        assert_eq!(state.apply(&replace).unwrap_err().code, ErrorCode::NotFound, "taken, and there is no such move");
        assert_eq!(state.apply(&MetadataCommand::RaiseVersion(1)).unwrap_err().code, ErrorCode::Conflict);
        let old = Join { node: node(2, "b"), version_min: 1, version_max: 1 };
        assert_eq!(state.join(&old).unwrap_err().code, ErrorCode::WrongVersion);
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).unwrap(), state);
    }
}
