//! Decides which replicas must not start because the write-ahead log is damaged.
//!
//! If the log can attribute damage to a Raft group, it marks that group as suspect and remembers this itself. Other
//! damage may have hit any group, even one that no other frame names, and the log forgets it when the segment is
//! deleted. The node therefore records it in a file. From then on, no group that is missing from the log starts in this
//! data directory.

use std::collections::BTreeMap;

use stoa_env::BoxedDisk;
use stoa_protocol::PartitionId;
use stoa_raft::wal::Recovered;

use crate::context::{NodeError, read_if_exists, write_atomic};

/// The file that records unattributed damage, as readable text.
const FILE: &str = "damage";
const FILE_BYTES_MAX: usize = 4_096;

/// Why replicas must not start.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// The reason for each Raft group that the damage is attributed to.
    pub groups: BTreeMap<PartitionId, String>,
    /// The reason for every group that is missing from the log.
    pub unknown: Option<String>,
}

impl Damage {
    /// Combines the damage that recovery found with that from earlier startups. The result is durable when this
    /// returns.
    pub async fn find(disk: &BoxedDisk, recovered: &Recovered) -> Result<Self, NodeError> {
        let groups = recovered.suspect.iter().map(|(group, suspicion)| {
            (PartitionId(*group), format!("its log is damaged ({suspicion}); replace this replica"))
        });
        let damage = Self { groups: groups.collect(), unknown: unknown(disk, recovered).await? };
        for (partition, why) in &damage.groups {
            tracing::error!(partition = partition.0, why, "the write-ahead log is damaged");
        }
        if let Some(why) = &damage.unknown {
            tracing::error!(why, "the write-ahead log is damaged; replicas that do not appear in it will not start");
        }
        Ok(damage)
    }
}

async fn unknown(disk: &BoxedDisk, recovered: &Recovered) -> Result<Option<String>, NodeError> {
    let io = |doing: &str| {
        let doing = format!("{doing} the file {FILE}");
        move |source| NodeError::Io { doing, source }
    };
    if let Some(bytes) = read_if_exists(disk, FILE, FILE_BYTES_MAX).await.map_err(io("reading"))? {
        return Ok(Some(String::from_utf8_lossy(&bytes).into_owned()));
    }
    let Some(suspicion) = &recovered.unattributed else { return Ok(None) };
    let text = format!(
        "the log has damage that no group owns ({suspicion}), and this group is not in the log: it may have been in the \
         damaged part; replace this replica, or this node"
    );
    write_atomic(disk, FILE, text.clone().into_bytes()).await.map_err(io("writing"))?;
    Ok(Some(text))
}
