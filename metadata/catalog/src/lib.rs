//! What teams agree on: projects, entities, feature groups, grants, views, and who reads what. The root group replicates the
//! commands that change it, and every node has a copy.
//!
//! It must never know: sockets, files, clocks, chance, Raft, where partitions lie. What a change needs of the cluster around it comes
//! in as [`Around`]. Equal commands give equal catalogs.
//!
//! - [`catalog`]: what it holds, by numbers and by names. Copies share what is equal in them.
//! - [`define`]: definitions by names become definitions by numbers; those of views in `views.rs`.
//! - `on_demand.rs`: the expressions of views.
//! - [`drops`]: what leaves it; [`change`]: several changes at once.
//! - [`rights`]: who may do what; `keys.rs`: keys that stand for a role.
//! - `pools.rs`: on which nodes the rows of a project lie.
//! - `sources.rs`: Kafka sources; `source_progress.rs`: their checkpoints.
//! - `extensions.rs`: options that are stored beside their definitions.
//! - `generations.rs`: the staged and previous generations of feature groups.
//! - `erasure_log.rs`: the state of each erasure, and the history tables to erase.
//! - `erasures.rs`: the hashes of erased keys; `revocations.rs`: the access that was taken away.
//! - `histories.rs`: the feature groups that are archived; `records.rs`: their status, training sets and exports.
//! - `loads.rs`: recent loads; `offline.rs`: offline-only feature groups.
//! - [`federation`]: other clusters, and which rows this one holds.
//! - `search.rs`, `lineage.rs`: what people ask.
//! - [`changes`]: what one catalog has that another has not, as bytes.

mod access;
mod definitions;
pub mod federation;
mod generations;
mod query;
mod records;
mod sources;
mod state;
#[cfg(test)]
mod test_support;
mod yaml;

pub use access::permissions::{ADMINISTRATOR, Sight, Who};
pub use definitions::define::{CATALOG_ITEMS_MAX, CATALOG_ITEMS_MAX_BEFORE_6};
pub use definitions::histories::KnownHistory;
pub use definitions::pools::pools_named;
pub use definitions::transaction::Changed;
pub use generations::{Hidden, KnownGenerations};
pub use query::search::SearchIndex;
pub use records::erasure_log::{ErasureLog, ErasureProgress, ErasureRecord, KnownTable};
pub use records::erasures::{ErasureList, Erasures};
pub use records::loads::LoadRecords;
pub use records::training::Records;
pub use sources::KnownSource;
pub use sources::progress::SourceProgress;
pub use state::catalog::{Catalog, KnownGroup, KnownView};
pub use state::diff::{Change, Item, ItemId};
pub use stoa_protocol::requirements::version_of;
pub use yaml::{
    append_extensions, json_as_yaml, write_aggregate, write_aggregate_as, write_definition, write_document,
    write_documents, write_event_id, write_extended, write_extensions, write_period,
};

use std::collections::BTreeMap;

use stoa_protocol::{ErrorBody, ErrorCode, PartitionSetId};

/// The cluster state that a catalog change depends on.
#[derive(Debug)]
pub struct Around<'a> {
    /// The cluster version, which every node supports.
    pub cluster_version: u32,
    /// The partition set for new feature groups, by pool name. Empty while the cluster has no partitions.
    pub sets: BTreeMap<&'a str, PartitionSetId>,
    /// The next ID to issue. All kinds of objects share one sequence, and IDs are never reused.
    pub next_id: &'a mut u64,
}

impl Around<'_> {
    fn issue_id(&mut self) -> u64 {
        let id = *self.next_id;
        *self.next_id += 1;
        id
    }
}

fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, ErrorBody> {
    Err(ErrorBody::new(code, message))
}

fn bad<T>(error: impl ToString) -> Result<T, ErrorBody> {
    refuse(ErrorCode::BadRequest, error.to_string())
}

/// Joins names for an error message, abbreviating long lists.
fn named<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    const NAMED_MAX: usize = 20;
    let mut names = names.into_iter();
    let first = names.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
