//! Cluster metadata: nodes, zones, partition sets, replicas, the catalog and the cluster version, as a deterministic
//! state machine. It has no I/O, clock or Raft; `stoa-raft` replicates it.
//!
//! Start at [`state`] and [`command`]. Most other modules add the methods of [`ClusterMetadata`] for one family of commands.
//! [`health`], [`planner`] and [`capacity`] are pure functions of this state and node reports.

pub mod attributed;
pub mod backups;
pub mod capacity;
pub mod command;
mod compat;
pub mod consumers;
mod corrections;
pub mod default_quota;
pub mod diff;
pub mod erasures;
pub mod extended;
pub mod external_record;
pub mod federation;
mod generations;
mod hazards;
pub mod health;
pub mod history_starts;
mod kept_drops;
pub mod lifecycle;
pub mod member_checks;
mod metadata_moves;
pub mod moves;
mod non_members;
mod offline;
pub mod outcomes;
pub mod planner;
mod pools;
mod pruned_grants;
pub mod purges;
mod rebuilds;
pub mod records;
pub mod recovery;
mod relocation;
pub mod repartitions;
mod restore_steps;
mod shares;
pub mod sizing;
pub mod sources;
pub mod state;
pub mod timelines;
pub mod ttl_grace;

use stoa_protocol::{ErrorBody, ErrorCode};

pub use command::MetadataCommand;
pub use state::ClusterMetadata;

pub(crate) fn reject<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, ErrorBody> {
    Err(ErrorBody::new(code, message))
}
