//! The catalog: projects, entities, feature groups, views, grants and sources, with the rules for changing them and for
//! who may use them. The metadata group replicates the commands that change it, and every node has a copy.
//!
//! It is a deterministic state machine: the same commands always produce the same catalog. It must not know about
//! sockets, files, clocks, randomness, Raft or partition placement. A change receives what it needs from the rest of
//! the cluster in an [`ApplyContext`].
//!
//! Start reading at [`Catalog`], and then at `definitions/define.rs`. Most folders add methods to [`Catalog`], and each
//! imports only from those above it:
//!
//! | Folder | Contents |
//! |---|---|
//! | `state` | The data, its encoding, and differences between versions |
//! | `access` | Permissions, API keys and revocations |
//! | `sources` | Kafka sources and their checkpoints |
//! | `definitions` | Creating, changing, dropping and restoring definitions |
//! | [`federation`] | Other clusters, and which rows this one holds |
//! | `generations` | Staged and previous generations of feature groups, and kept drops |
//! | `records` | Unversioned metadata: history status, training sets, loads and erasures |
//! | `query` | Lineage, search and reviews of changes |
//!
//! `yaml.rs` formats definitions as YAML, and `shared_limit.rs` divides cluster-wide counts among projects.

mod access;
mod compat;
mod context;
mod definitions;
mod error;
pub mod federation;
mod generations;
mod query;
mod records;
mod shared_limit;
mod sources;
mod state;
#[cfg(test)]
mod test_support;
mod yaml;

pub use access::permissions::{ADMINISTRATOR, Principal, Visibility};
pub use context::ApplyContext;
pub use definitions::define::CATALOG_ITEMS_MAX_BEFORE_6;
pub use definitions::pools::assigned_pools;
pub use definitions::sizes::definition_bytes_max;
pub use definitions::transaction::TransactionCounts;
pub use generations::rebuild::needs_rebuild;
pub use query::search::SearchIndex;
pub use records::drops::DropRecords;
pub use records::erasure_log::{ErasureLog, ErasureProgress, ErasureRecord, KnownTable};
pub use records::erasures::{ErasureList, Erasures};
pub use records::loads::LoadRecords;
pub use records::relocation::Relocation;
pub use records::training::Records;
pub use shared_limit::{CATALOG_ITEMS_MAX, SharedLimit};
pub use sources::progress::SourceProgress;
pub use state::{
    Catalog, Change, Dropped, DroppedGroup, HiddenGeneration, Item, ItemId, KnownGenerations, KnownGroup, KnownHistory,
    KnownSource, KnownView,
};
pub use stoa_protocol::requirements::version_of;
pub use yaml::{
    append_extensions, constant_as_json, json_as_yaml, write_aggregate, write_aggregate_as, write_definition,
    write_document, write_documents, write_event_id, write_extended, write_extensions, write_period,
};
