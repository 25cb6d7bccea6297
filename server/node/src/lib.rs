//! A Stoa node: its replicas, its copy of the cluster metadata, and the handlers of all requests.
//!
//! The node opens no sockets or files and reads no configuration itself. It gets them through [`World`] and
//! [`NodeOptions`], so the simulator runs the same code as the real process. Start at [`Node::start`] and
//! `services.rs`.
//!
//! Each layer uses only the layers that are listed before it:
//!
//! | Layer | Responsibility |
//! |---|---|
//! | `context` | Identity, options, environment, metrics and the local copy of the metadata |
//! | `access` | Authentication, authorization, quotas and the audit log |
//! | `replicas` | Starting and stopping replicas, heartbeats and cluster time |
//! | `metadata` | Joining the cluster, synchronizing and changing the metadata, and catalog requests |
//! | `writes` | Validation, flow control and memory admission of writes |
//! | `reads` | Multi-gets, statistics and change streams |
//! | `maintenance` | Health, garbage collection, erasure, backups, federation and recovery |
//! | `placement` | Replica moves, leader balancing, splits and merges |
//! | `requests` | Dispatching each request to its service |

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

pub use access::{admission, audit, gate};
pub use context::error::NodeError;
pub use context::options::{Fit, NodeOptions, RepartitionOptions, RootMember, World};
pub use context::{identity, metrics};
pub use maintenance::erasure::purge::PURGE_PERIOD;
pub use metadata::bootstrap;
pub use metadata::catalog::listing;
pub use metadata::external_record::ExternalRecord;
pub use node::{Hosted, Node};
pub use placement::controller::PlacementOptions;
pub use placement::scaling::Scaling;
pub use reads::statistics::measures::measure_values;
pub use replicas::hosting;
pub use requests::fast_path::too_many_reads;
pub use stoa_cluster::capacity::{CapacityPolicy, KEYS_PER_CORE_PER_S, ScheduledMinimum};
pub use stoa_cluster::planner::Policy as PlannerPolicy;
pub use stoa_cluster::sizing::default_partitions;
pub use stoa_store::reserve_readers;
pub use writes::memory::node_limit::ProcessMemory;

/// The highest cluster version that this release supports.
pub const CLUSTER_VERSION: u32 = stoa_protocol::versions::SUPPORTED_VERSIONS.1;
