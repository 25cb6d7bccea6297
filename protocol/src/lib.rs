//! What both ends of Stoa agree on: feature types and schemas, canonical keys and their hash, row batches, requests and
//! answers, error codes, and every limit.
//!
//! It must never know: tokio, sockets, Raft, clocks, chance. Everything here is bytes in, bytes out, and is tested by
//! itself. Foreign bytes are checked before anything is allocated for them; no input panics.
//!
//! Start reading at [`key`] (how an entity becomes bytes, and bytes a partition), then [`batch`] (rows on their way in),
//! [`read`] and [`row_block`] (rows on their way out), and [`frame`].

pub mod about;
pub mod access;
pub mod added_operations;
pub mod aggregate;
pub mod backlog;
pub mod backup;
pub mod batch;
pub mod calendar;
pub mod catalog;
pub mod change;
pub mod change_position;
pub mod change_stream;
pub mod codec;
pub mod columns;
pub mod drops;
pub mod erasure;
pub mod error;
pub mod evolution;
pub mod expression;
pub mod extension;
pub mod facts;
pub mod failover;
pub mod fate;
pub mod feature;
pub mod federation;
pub mod federation_status;
pub mod field_path;
pub mod fixed_map;
mod float16;
pub mod frame;
pub mod generation;
mod grown;
pub mod health;
pub mod history;
pub mod ids;
mod int8_scaled;
pub mod key;
pub mod limits;
pub mod listing;
pub mod loads;
pub mod map;
pub mod memory_quota;
pub mod message;
pub mod offline;
pub mod on_demand;
pub mod operations;
pub mod placement;
pub mod pool;
pub mod position;
pub mod pulse;
pub mod purge;
pub mod quota;
pub mod read;
pub mod rebuild;
pub mod recent_writes;
pub mod recovery;
pub mod repartition;
pub mod requirements;
pub mod revocation;
pub mod row_block;
pub mod row_count;
pub mod sample;
pub mod scan;
pub mod search;
pub mod source;
pub mod source_counts;
pub mod source_shape;
pub mod source_status;
pub mod storage;
pub mod stored_rows;
pub mod streams;
pub mod tagged;
pub mod text;
pub mod timeline;
pub mod traffic;
pub mod training;
pub mod types;
pub mod unit;
pub mod value;
pub mod versions;
pub mod view;
pub mod widen;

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
