//! The connection to a cluster: the partition map, node health, and requests to nodes and leaders.
//!
//! Every other folder builds on this one, and it must not know any of them. Start reading at `client.rs`.
//!
//! | Files | Purpose |
//! |---|---|
//! | `client.rs`, `connect.rs`, `bootstrap.rs`, `zone.rs` | The client handle, and how it finds its cluster |
//! | `shared.rs`, `housekeeper.rs` | State that all handles share, and the task that keeps it current |
//! | `routes.rs`, `peers.rs`, `latency.rs`, `budget.rs` | Replica order, node ejection and the hedge budget |
//! | `exchange.rs` | One request and its response |
//! | `leader_call.rs`, `leaders.rs`, `retry.rs`, `write_timeout.rs` | Requests to a leader, with retries |
//! | `metadata.rs`, `erasure_lists.rs`, `sessions.rs`, `clock.rs` | Queries that several folders need |
//! | `write_queues.rs` | Queues and permits that all writers of a client share |
//! | `timeline.rs` | Detection of a cluster rebuild or rollback |
//! | `locate.rs` | The other clusters of a federation |
//! | `deprecations.rs` | Warnings about deprecated views and feature groups |
//! | `older_nodes.rs` | Recognition of errors from nodes of earlier releases |

pub(crate) mod bootstrap;
pub mod budget;
pub mod client;
pub(crate) mod clock;
pub(crate) mod connect;
pub(crate) mod deprecations;
#[cfg(any(feature = "admin", feature = "stream"))]
pub(crate) mod erasure_lists;
pub(crate) mod exchange;
pub(crate) mod housekeeper;
pub mod latency;
pub(crate) mod leader_call;
pub mod leaders;
pub(crate) mod locate;
#[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "optional features use parts of it"))]
pub(crate) mod metadata;
#[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "optional features use parts of it"))]
pub(crate) mod older_nodes;
pub mod peers;
pub mod retry;
pub mod routes;
pub(crate) mod sessions;
pub(crate) mod shared;
pub(crate) mod timeline;
pub(crate) mod write_queues;
pub(crate) mod write_timeout;
pub(crate) mod zone;
