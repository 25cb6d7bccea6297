//! Numeric IDs, versions and log indexes. The metadata group issues IDs through its log, and never reuses one.

use std::fmt;

use crate::wire::codec::{DecodeError, Reader, Wire};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $inner:ty) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }
            fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Ok(Self(<$inner>::get(input)?))
            }
        }
    };
}

id!(
    /// Identifies a node, a process that hosts replicas. IDs start at 1.
    NodeId,
    u64
);
id!(
    /// Identifies a partition, and the Raft group that replicates it.
    PartitionId,
    u64
);
id!(
    /// Identifies a replica. The ID is unique in the cluster, and a rebuilt replica gets a new one.
    ReplicaId,
    u64
);
id!(
    /// Identifies a partition set, which maps ranges of key hashes to partitions.
    PartitionSetId,
    u64
);
id!(
    /// Identifies one version of a feature group.
    FeatureGroupId,
    u64
);
id!(
    /// Identifies one version of a feature view.
    ViewId,
    u64
);
id!(
    /// The metadata version. It increases with every change to the catalog or the cluster map.
    MapVersion,
    u64
);
id!(
    /// An index in the Raft log of one partition.
    LogIndex,
    u64
);

/// Identifies a cluster. It is chosen at random when the cluster is created, and displayed as 32 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Parses 32 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        // `from_str_radix` alone would also accept a leading sign.
        let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_hex.then(|| u128::from_str_radix(text, 16).ok()).flatten().map(Self)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Wire for ClusterId {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self(u128::get(input)?))
    }
}

/// The partition ID of the metadata group, which stores the catalog, the nodes and the cluster map. Data partitions
/// start at 2.
pub const METADATA_PARTITION: PartitionId = PartitionId(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_is_32_hexadecimal_digits_and_nothing_else() {
        let id = ClusterId(0xab << 100);
        assert_eq!(ClusterId::parse(&id.to_string()), Some(id));
        assert_eq!(ClusterId::parse(&id.to_string().to_uppercase()), Some(id));
        for text in ["", "ab", "+0000ab0000000000000000000000000", " 0000ab0000000000000000000000000"] {
            assert_eq!(ClusterId::parse(text), None, "{text:?}");
        }
    }
}
