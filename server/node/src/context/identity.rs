//! The identity file of a data directory. It is written once, when the directory is initialized, and checked at every
//! startup. The directory of another cluster or node is rejected before anything in it is changed.
//!
//! ```text
//! "STOAID01", u128 cluster, u64 node, u64 incarnation, string zone, u32 CRC-32 of all before
//! ```

use stoa_env::{Disk, Entropy};
use stoa_protocol::codec::{Reader, Wire};
use stoa_protocol::{ClusterId, NodeId};

use super::files::{read_if_exists, write_atomic};

const MAGIC: &[u8; 8] = b"STOAID01";
const FILE: &str = "identity";
const FILE_BYTES_MAX: usize = 4_096;

/// The cluster and node that a data directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Its zone.
    pub zone: String,
    /// A random ID that is chosen when the directory is initialized.
    pub incarnation: u64,
}

/// Why a data directory is refused.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// It belongs to another cluster.
    #[error(
        "the data directory belongs to cluster {found}, but the configuration specifies {wanted}: point data_dir at \
         another directory"
    )]
    OtherCluster {
        /// The cluster in the identity file.
        found: ClusterId,
        /// The configured cluster.
        wanted: ClusterId,
    },
    /// It belongs to another node.
    #[error(
        "the data directory belongs to node {found}, but the configuration specifies node {wanted}: point data_dir at \
         this node's directory"
    )]
    OtherNode {
        /// The node in the identity file.
        found: NodeId,
        /// The configured node.
        wanted: NodeId,
    },
    /// It was created in another zone.
    #[error(
        "the data directory was created in zone {found}, but the configuration specifies {wanted}: a node cannot \
         change zones"
    )]
    OtherZone {
        /// The zone in the identity file.
        found: String,
        /// The configured zone.
        wanted: String,
    },
    /// The file is damaged.
    #[error("the file {FILE} in the data directory is damaged: {0}")]
    Damaged(String),
    /// The file cannot be read or written.
    #[error("cannot access the file {FILE} in the data directory: {0}")]
    Io(#[from] std::io::Error),
}

impl Identity {
    /// Reads the identity, or creates one if the file does not exist. Also returns whether it existed. The caller must
    /// [write](Self::write) a new identity.
    pub async fn load_or_create<D: Disk>(
        disk: &D,
        wanted: Identity,
        entropy: &dyn Entropy,
    ) -> Result<(Self, bool), IdentityError> {
        let Some(bytes) = read_if_exists(disk, FILE, FILE_BYTES_MAX).await? else {
            // The top bit is set because zero means "none", and small numbers could collide with other IDs.
            let incarnation = entropy.next_u64() | 1 << 63;
            return Ok((Self { incarnation, ..wanted }, false));
        };
        let found = Self::decode(&bytes).map_err(IdentityError::Damaged)?;
        if found.cluster != wanted.cluster {
            return Err(IdentityError::OtherCluster { found: found.cluster, wanted: wanted.cluster });
        }
        if found.node != wanted.node {
            return Err(IdentityError::OtherNode { found: found.node, wanted: wanted.node });
        }
        if found.zone != wanted.zone {
            return Err(IdentityError::OtherZone { found: found.zone, wanted: wanted.zone });
        }
        Ok((found, true))
    }

    /// Writes the identity file atomically and durably.
    pub async fn write<D: Disk>(&self, disk: &D) -> Result<(), IdentityError> {
        Ok(write_atomic(disk, FILE, self.encode()).await?)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        self.cluster.put(&mut out);
        self.node.put(&mut out);
        self.incarnation.put(&mut out);
        self.zone.put(&mut out);
        crc32fast::hash(&out).put(&mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let split = bytes.len().checked_sub(4).ok_or("it is too short")?;
        let (body, crc) = bytes.split_at(split);
        if crc32fast::hash(body).to_le_bytes() != crc {
            return Err("checksum mismatch".into());
        }
        let parse = || {
            let mut input = Reader::new(body);
            let magic = input.take(8, "magic")? == MAGIC;
            let (cluster, node) = (Wire::get(&mut input)?, Wire::get(&mut input)?);
            let identity = Self { cluster, node, incarnation: Wire::get(&mut input)?, zone: Wire::get(&mut input)? };
            input.finish()?;
            Ok::<_, stoa_protocol::DecodeError>((magic, identity))
        };
        match parse() {
            Ok((true, identity)) => Ok(identity),
            Ok((false, _)) => Err("invalid file header".into()),
            Err(error) => Err(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_env::{OsEntropy, RealDisk};

    fn identity(cluster: u128, node: u64, zone: &str) -> Identity {
        Identity { cluster: ClusterId(cluster), node: NodeId(node), zone: zone.into(), incarnation: 0 }
    }

    #[tokio::test]
    async fn a_directory_of_another_cluster_node_or_zone_is_refused_with_both_names() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(dir.path()).unwrap();
        let (mine, existed) = Identity::load_or_create(&disk, identity(1, 2, "a"), &OsEntropy).await.unwrap();
        assert!(!existed);
        mine.write(&disk).await.unwrap();
        let again = Identity::load_or_create(&disk, identity(1, 2, "a"), &OsEntropy).await.unwrap();
        assert_eq!(again, (mine.clone(), true));
        for (wanted, words) in [
            (identity(9, 2, "a"), "00000000000000000000000000000009"),
            (identity(1, 3, "a"), "node 3"),
            (identity(1, 2, "b"), "zone a"),
        ] {
            let error = Identity::load_or_create(&disk, wanted, &OsEntropy).await.unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn every_flipped_bit_of_an_identity_is_noticed() {
        let bytes = identity(1, 2, "a").encode();
        for bit in 0..bytes.len() * 8 {
            let mut copy = bytes.clone();
            copy[bit / 8] ^= 1 << (bit % 8);
            assert!(Identity::decode(&copy).is_err(), "bit {bit}");
        }
    }
}
