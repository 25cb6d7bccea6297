//! Opens the data directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use stoa_env::{BoxedDisk, BoxedTransport, Disk};
use stoa_raft::wal::{RecoveredGroup, Wal, WalIdentity};
use stoa_raft::{NodeBudget, Peers, ReplicaEnvironment, RollbackChecks};
use tokio::sync::Semaphore;

use crate::context::identity::Identity;
use crate::context::{NodeContext, NodeError, NodeOptions, RootMember, World};
use crate::metadata::{preflight, state_file};
use crate::replicas::damage::Damage;
use crate::replicas::lease_terms::LeaseCheck;
use crate::replicas::rollback_check::RollbackCheck;

/// What a node found in its data directory at startup.
pub(crate) struct DataDirectory {
    pub ctx: Arc<NodeContext>,
    /// The log of each Raft group.
    pub recovered: BTreeMap<u64, RecoveredGroup>,
    pub damage: Damage,
    pub rollback_check: RollbackCheck,
    pub lease_check: LeaseCheck,
}

impl DataDirectory {
    /// Checks that the directory belongs to this node and its cluster, and recovers the write-ahead log.
    pub(crate) async fn open(options: NodeOptions, world: World<BoxedDisk, BoxedTransport>) -> Result<Self, NodeError> {
        options.timing.check()?;
        let World { disk, transport, clock, entropy, bounds } = world;
        let mine =
            Identity { cluster: options.cluster, node: options.node, zone: options.zone.clone(), incarnation: 0 };
        // Check the identity before contacting peers, because a local mismatch gives a more precise error. Nothing is
        // written yet.
        let (identity, existed) = Identity::load_or_create(&disk, mine, &*entropy).await?;
        let peers = Peers::new(transport, options.cluster);
        // The saved metadata has the last known addresses of the peers, which may be newer than the configuration.
        let cached = state_file::load_state(&disk, options.cluster).await?;
        peers.epochs().enter(cached.map.version.epoch());
        cached.map.nodes.iter().for_each(|node| peers.learn(node.id, node.addr));
        for member in &options.root {
            member.addr.into_iter().for_each(|addr| peers.learn_configured(member.node, addr));
        }
        // The address of a removed node may belong to another cluster by now.
        let is_member = |member: &&RootMember| cached.map.nodes.is_empty() || cached.map.node(member.node).is_some();
        let members: Vec<RootMember> = options.root.iter().filter(is_member).cloned().collect();
        preflight::check(&peers, &members, options.node).await?;
        let wal_identity = WalIdentity { cluster: options.cluster.0, node: options.node.0 };
        let wal_dir = PathBuf::from("wal");
        if existed && !has_segments(&disk, &wal_dir).await? {
            return Err(NodeError::LogGone { node: options.node });
        }
        // The rollback check must precede opening the log, because every startup advances the log position.
        RollbackCheck::check(&disk).await?;
        let (wal, recovered) =
            Wal::open(disk.clone(), wal_dir, wal_identity, options.wal.clone(), clock.clone()).await?;
        // The identity is written after the log exists: a crash in between leaves a log that the next start adopts.
        if !existed {
            if !recovered.groups.is_empty() || !recovered.suspect.is_empty() || recovered.unattributed.is_some() {
                return Err(NodeError::IdentityGone);
            }
            identity.write(&disk).await?;
        }
        let damage = Damage::find(&disk, &recovered).await?;
        if recovered.unattributed.is_some() {
            wal.release_unattributed_damage().await?;
        }
        let rollback_check = RollbackCheck::load(&disk, &bounds).await?;
        let env = ReplicaEnvironment {
            disk,
            snapshot_dir: PathBuf::from("snapshots"),
            wal,
            peers,
            rollback_checks: RollbackChecks::default(),
            lease_guard: Arc::default(),
            budget: NodeBudget::new(stoa_env::Background::new(clock.clone())),
            context: stoa_raft::NodeContext { clock, entropy, bounds },
            timing: options.timing,
            batcher: stoa_raft::MessageBatcher::default(),
            apply_scheduler: stoa_raft::ApplyScheduler::default(),
            // Hydration gets its permits once the replicas have caught up.
            hydration_permits: Arc::new(Semaphore::new(0)),
        };
        let ctx = NodeContext::new(options, identity.incarnation, env, cached);
        let lease_check = LeaseCheck::start(&ctx).await?;
        Ok(Self { ctx, recovered: recovered.groups, damage, rollback_check, lease_check })
    }
}

/// Whether the log directory contains a segment; other files do not count. A directory that cannot be listed is an
/// error, because it may contain one.
async fn has_segments(disk: &BoxedDisk, wal_dir: &Path) -> Result<bool, NodeError> {
    let names = match disk.list(wal_dir).await {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(source) => return Err(NodeError::Io { doing: format!("listing {}", wal_dir.display()), source }),
    };
    Ok(names.iter().any(|name| name.extension().is_some_and(|end| end == "wal")))
}
