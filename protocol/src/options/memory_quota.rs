//! Memory quotas: the option, the usage that nodes report, and the error for a refused write.

use crate::model::catalog::Definition;
use crate::model::item_kind::ItemKind;
use crate::options::extension::{Extension, Extensions};
use crate::wire::codec::DecodeError;
use crate::wire::error::{ErrorBody, ErrorCode};
use crate::wire::ids::{FeatureGroupId, NodeId};
use crate::wire::tagged::Tag;
use crate::wire::versions::QUALITY_VERSION;

/// In a `Room` request, asks for [`USAGE`]. If false, the response omits feature groups and projects without a limit.
pub const WANTS_USAGE: Tag<bool> = Tag::new(84);
/// In a `Room` response, the usage of the caller's projects.
pub const USAGE: Tag<NodeUsage> = Tag::new(84);
/// In a node's `Room` request, asks for [`PENDING`].
pub const WANTS_PENDING: Tag<bool> = Tag::new(72);
/// In a `Room` response, the growth that the reported usage does not show yet.
pub const PENDING: Tag<PendingGrowth> = Tag::new(72);

/// A restore may exceed a quota by this percentage, so that the backup of a full project can be restored.
const RESTORE_EXCESS_PERCENT: u64 = 25;

/// [`ErrorCode`] is frozen, so this text distinguishes a project's limit from a node's.
const REFUSAL: &str = "memory quota reached: ";
const RETRY_AFTER_MS: u32 = 1_000;

/// `quota: {memory_mib: N}`: the memory that a project's rows may use on each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryQuota {
    /// The limit in MiB.
    pub mib: u32,
}
crate::wire_struct!(MemoryQuota { mib });

impl MemoryQuota {
    /// A quota of this many MiB.
    pub fn new(mib: u32) -> Self {
        Self { mib }
    }

    /// The quota of a project with these options, in bytes.
    pub fn bytes_of(options: &Extensions) -> Option<u64> {
        options.value::<Self>().ok()?.map(|quota| u64::from(quota.mib) << 20)
    }
}

impl Extension for MemoryQuota {
    const TAG: u16 = 37;
    const NAME: &str = "quota";
    const VERSION: u32 = QUALITY_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Project];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        if self.mib > 0 { Ok(()) } else { Err(DecodeError::invalid("the memory quota", 0, "at least 1 MiB")) }
    }

    fn to_json(&self) -> String {
        format!("{{\"memory_mib\": {}}}", self.mib)
    }
}

/// The usage of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeUsage {
    /// Sorted by name.
    pub projects: Vec<ProjectMemory>,
}
crate::wire_struct!(NodeUsage { projects: list });

/// The growth that a node has not measured yet, in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingGrowth {
    /// The growth of its rows and logs since it last measured its process.
    pub applied: u64,
    /// What the writes that it has admitted as a leader may still allocate.
    pub admitted: u64,
    /// What those writes may add to the usage of each project that has a limit.
    pub projects: Vec<(String, u64)>,
}
crate::wire_struct!(PendingGrowth { applied, admitted, projects: list });

/// A project's memory on one node, in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProjectMemory {
    /// The project.
    pub project: String,
    /// The node.
    pub node: NodeId,
    /// The rows and tombstones of all generations, with their indexes.
    pub used: u64,
    /// The project's quota.
    pub quota: Option<u64>,
    /// The quota or, if that is lower, the memory that the node has for this project's mirrors.
    pub limit: Option<u64>,
    /// Whether upserts are refused.
    pub blocked: bool,
    /// Whether the node is still loading rows that could reach the limit.
    pub may_be_full: bool,
    /// The usage by feature group, largest first.
    pub groups: Vec<GroupUsage>,
}
crate::wire_struct!(ProjectMemory { project, node, used, quota, limit, blocked, may_be_full, groups: list });

/// A feature group's part of [`ProjectMemory::used`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupUsage {
    /// The current generation.
    pub id: FeatureGroupId,
    /// The full name.
    pub group: String,
    /// All generations.
    pub bytes: u64,
    /// The staged and the previous generation.
    pub hidden_bytes: u64,
    /// The staged generation.
    pub staged_bytes: u64,
    /// Whether the rows are copied from another cluster.
    pub is_mirror: bool,
}
crate::wire_struct!(GroupUsage { id, group, bytes, hidden_bytes, staged_bytes, is_mirror });

impl ProjectMemory {
    /// The bytes left until the limit, if there is one.
    pub fn free(&self) -> Option<u64> {
        self.limit.map(|limit| if self.blocked { 0 } else { limit.saturating_sub(self.used) })
    }

    /// The bytes that a restore may still add, if there is a quota.
    pub fn free_for_restore(&self) -> Option<u64> {
        self.quota.map(|quota| (quota + quota / 100 * RESTORE_EXCESS_PERCENT).saturating_sub(self.used))
    }

    /// Whether the limit is the node's limit for mirrors, and not the quota.
    pub fn is_mirror_limit(&self) -> bool {
        self.limit != self.quota
    }

    /// The project, usage and limit as a sentence.
    pub fn summary(&self) -> String {
        let usage = format!("project {} uses {} on node {}", self.project, mib(self.used), self.node);
        match self.limit {
            None => usage,
            Some(limit) if self.is_mirror_limit() => format!(
                "{usage}, where its mirrors may use {}; the rest is in use or reserved for this cluster's own projects",
                mib(limit)
            ),
            Some(limit) => format!("{usage}, and its quota is {} MiB", limit >> 20),
        }
    }

    /// How to get below the limit.
    pub fn remedy(&self) -> &'static str {
        match self.is_mirror_limit() {
            true => "Raise memory.max_mib on this cluster's nodes, or revoke the grant of a large mirror",
            false => {
                "Have admin raise quota.memory_mib, or get below 95% of it: drop a feature group and discard it (`stoa \
                 rollback GROUP --discard dropped`), discard a kept generation (`stoa rollback GROUP --discard \
                 previous`), or delete rows, which frees strings and variable-length arrays at once and the rest after \
                 late_horizon"
            }
        }
    }

    /// A sentence to append to a refusal, on how to free the largest of the project's kept drops. It is empty if they take
    /// no memory. `dropped` gives the full name of a feature group if it is one.
    pub fn discard_remedy(&self, dropped: impl Fn(FeatureGroupId) -> Option<String>) -> String {
        let mut kept = self.groups.iter().filter(|of| of.bytes > 0).filter_map(|of| Some((dropped(of.id)?, of.bytes)));
        let Some((name, bytes)) = kept.next() else { return String::new() };
        format!(
            ". The dropped feature group {name} still takes {} of the quota, so that its drop can be undone. An owner \
             deletes it for good with `stoa rollback {name} --discard dropped --dropped group --yes`",
            mib(bytes)
        )
    }

    /// The error for an upsert while the project is blocked.
    pub fn refusal(&self) -> ErrorBody {
        let (summary, remedy) = (self.summary(), self.remedy());
        refusal(format!("{summary}. {remedy}. Reads and deletes continue; see `stoa quotas`"))
    }

    /// The error for a batch that needs more than is free. `bytes` is the memory that its `rows` would add.
    pub fn batch_refusal(&self, rows: usize, bytes: u64) -> ErrorBody {
        let (than, remedy) = match self.limit.is_some_and(|limit| bytes > limit) {
            _ if self.is_mirror_limit() => ("is free", self.remedy()),
            true => ("the whole quota", "Write fewer or narrower rows, or have admin raise quota.memory_mib"),
            false => ("is free", "Write fewer rows, free memory, or have admin raise quota.memory_mib"),
        };
        refusal(format!(
            "{}. A batch of {rows} rows would add about {}, which is more than {than}; a new row takes the width of \
             all features, even those that the batch omits. {remedy}; see `stoa quotas`",
            self.summary(),
            mib(bytes)
        ))
    }

    /// The error for restored rows that need more than [`Self::free_for_restore`].
    pub fn restore_refusal(&self) -> ErrorBody {
        refusal(format!(
            "{}. A restore may exceed a quota by at most {RESTORE_EXCESS_PERCENT}%. Raise quota.memory_mib with \
             `stoa apply`, and run the restore again",
            self.summary()
        ))
    }

    /// The error for deletes of keys without a row, whose tombstones would far exceed the quota.
    pub fn tombstone_refusal(&self, keys: usize, bytes: u64) -> ErrorBody {
        refusal(format!(
            "{}. {keys} of the deleted keys have no row, and their tombstones would add {} until late_horizon has \
             passed. Delete only keys that have rows, or have admin raise quota.memory_mib",
            self.summary(),
            mib(bytes)
        ))
    }
}

fn refusal(why: String) -> ErrorBody {
    ErrorBody { retry_after_ms: RETRY_AFTER_MS, ..ErrorBody::new(ErrorCode::MemoryFull, format!("{REFUSAL}{why}")) }
}

/// Whether an error is a [`ProjectMemory::refusal`].
pub fn is_refusal(error: &ErrorBody) -> bool {
    error.code == ErrorCode::MemoryFull && mentions_refusal(&error.message)
}

/// Like [`is_refusal`], for an error that has been converted to text.
pub fn mentions_refusal(message: &str) -> bool {
    message.contains(REFUSAL)
}

/// A size such as `12.5 MiB`.
pub fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
