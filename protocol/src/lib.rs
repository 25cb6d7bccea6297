//! The types and encodings that Stoa's clients and nodes share: definitions, keys, row batches, requests, responses,
//! error codes and limits.
//!
//! This crate must not depend on Tokio, sockets, Raft, clocks or randomness. It only converts and validates data.
//! Untrusted lengths are checked before anything is allocated for them, and no input causes a panic.
//!
//! Start reading at [`key`] (how an entity key is encoded and assigned to a partition), then [`batch`] (writes),
//! [`read`] and [`row_block`] (reads), and [`frame`].
//!
//! The source is layered. Each folder imports only from those listed before it:
//!
//! | Folder | Contents |
//! |---|---|
//! | `wire` | Codec, frames, IDs, errors, limits and cluster versions |
//! | `topology` | Cluster map, splits and merges, and log positions |
//! | `values` | Feature types, values and keys |
//! | `model` | Definitions of entities, feature groups, views and sources |
//! | `expression` | The SQL expression engine |
//! | `rows` | Batches, reads, stored rows and the state of aggregates |
//! | `options` | Options that extend definitions |
//! | `control` | Control plane messages |
//! | `rpc` | The tables of operations |
//! | `compat` | Version requirements and former names |

mod compat;
mod control;
pub mod expression;
pub mod fixed_map;
pub mod interrupt;
mod model;
mod options;
mod rows;
mod rpc;
mod topology;
mod values;
mod wire;

// The public modules have flat paths, whichever folder they are in.
pub use compat::modules::{
    change, change_stream, checks, frame, ids, limits, message, operations, read, row_block, timeline, versions,
};
#[doc(hidden)]
pub use compat::modules::{facts, fate, pulse};
pub use compat::requirements;
pub use control::catalog::{
    access, data_health, default_quota, drops, hazard, listing, review, search, statistics, trends,
};
pub use control::cluster::{
    health, heartbeat, hydration, initialization, machine, placement, recovery, settings, traffic,
};
pub use control::consequence;
pub use control::ingest::{loads, source_counts, source_status, streams, table_state};
pub use control::lifecycle::{
    backup, erasure, erasure_status, erasure_work, external_record, generation, kept_drop, purge, rebuild,
    restore_step, revocation, revoked_certificates,
};
pub use control::multi_cluster::{failover, federation, federation_status};
pub use control::offline_store::{backlog, history, offline, training};
pub use model::{about, catalog, encoders, evolution, feature, field_path, lookup, on_demand, quota, source, view};
pub use options::{drift, extension, freshness, loaded_data, logging, memory_quota, source_shape};
pub use rows::{
    aggregate, batch, columns, key_status, pool, read_hints, recent_writes, row_count, sample, scan, stored_rows,
};
pub use rpc::{added_operations, cost};
pub use topology::{change_position, map, position, repartition, zone};
pub use values::{calendar, escape, key, storage, text, types, unit, value, widen};
pub use wire::{codec, error, tagged};

pub use batch::{BatchColumn, BatchSize, ColumnValues, RowBatch, RowBatchBuilder, RowOp};
pub use catalog::{Entity, FeatureGroup, FeatureView, KeyColumn, OnExpired, Ttl};
pub use codec::{DecodeError, Reader, Wire};
pub use columns::{RowColumns, Slices, ValueColumn};
pub use error::{ErrorBody, ErrorClass, ErrorCode};
pub use feature::{EarlierType, Feature};
pub use fixed_map::{FixedMap, FixedSet};
pub use ids::*;
pub use key::{KeyError, KeyType, KeyValue};
pub use map::ClusterMap;
pub use pool::Pool;
pub use position::Position;
pub use storage::{Storage, StorageError};
pub use types::{FeatureType, ItemType, Width};
pub use unit::Unit;
pub use value::Value;
