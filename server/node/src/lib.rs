//! A node: its replicas, its copy of the root group's state, and the answers to every request. Generic over the outside
//! world, so that the simulator runs the same assembly as the real process.
//!
//! It has no sockets, files or configuration of its own. Start at [`Node::start`] and [`requests`].

mod access;
mod compat;
mod context;
mod data_directory;
mod maintenance;
mod metadata;
mod node;
mod placement;
pub mod reads;
mod replicas;
pub mod requests;
mod services;
#[cfg(test)]
mod tests;
pub mod writes;

pub use access::{audit, gate};
pub use context::error::NodeError;
pub use context::options::{NodeOptions, RootMember, World};
pub use context::{identity, metrics};
pub use maintenance::erasure::purge::PURGE_PERIOD;
pub use metadata::bootstrap;
pub use metadata::catalog::listing;
pub use node::{Hosted, Node};
pub use placement::controller::PlacementOptions;
pub use placement::repartition::RepartitionOptions;
pub use placement::repartition::fit::Fit;
pub use placement::scaling::Scaling;
pub use replicas::hosting;
pub use requests::fast_path::too_many_reads;
pub use stoa_cluster::capacity::{CapacityPolicy, KEYS_PER_CORE_PER_S, ScheduledMinimum};
pub use stoa_cluster::planner::Policy as PlannerPolicy;
pub use stoa_cluster::sizing::default_partitions;
pub use stoa_store::reserve_readers;
pub use writes::memory::node_limit::ProcessMemory;

/// The highest cluster version that this program speaks.
pub const CLUSTER_VERSION: u32 = stoa_protocol::versions::SPOKEN_VERSIONS.1;
