//! The thin client of Stoa: it knows keys, the partition map and the deadline.
//!
//! It must never know: how rows are stored, Raft, or what a value means. What it decides (which replica is asked, when
//! another is asked beside it, when a node is left out) is decided by state machines without a clock; the thin async
//! edge around them sends frames.
//!
//! | file | duty |
//! |---|---|
//! | `plan.rs`, `rows.rs`, `split.rs`, `distinct.rs` | a view's needs; rows become sections, each entity once |
//! | `multi_get.rs` | one read as a state machine: replicas, hedges, failures, the deadline |
//! | `peers.rs`, `latency.rs`, `budget.rs` | how nodes do: percentiles, ejection, the budget of hedges |
//! | `admission.rs`, `turns.rs` | which reads begin under overload, and over a quota |
//! | `routes.rs`, `leaders.rs`, `retry.rs` | nearest replicas; the search for a leader; pauses |
//! | `exchange.rs`, `shared.rs`, `housekeeper.rs` | one frame and its answer; the client's state; pings and maps |
//! | `client.rs`, `connect.rs`, `contact.rs` | a client, over any transport; over the network; how it finds the cluster |
//! | `view.rs`, `answer.rs`, `columnar.rs` | reads; their columns, value by value and whole |
//! | `split/deferred.rs`, `hidden.rs` | null keys and chained lookups; hidden features |
//! | `on_demand.rs`, `inputs.rs` | on-demand features; their request inputs |
//! | `redefinition.rs` | following a view that is redefined, or moves to another cluster |
//! | `writer.rs`, `group_writer.rs`, `fates.rs` | batches; many rows; what became of keys |
//! | `pipeline.rs`, `lanes.rs` | many batches on their way, of writers and of loads |
//! | `admin.rs`, `drops.rs` | definitions, placement, what nodes know of themselves; what leaves the catalog |
//! | `forget.rs`, `erasures.rs`, `erasure_records.rs` | erasing keys; the erasure lists; the state of erasures |
//! | `repartitions.rs` | splits and merges |
//! | `definitions.rs` | definitions as files have them, search, lineage |
//! | `buffered_writer.rs` | background writes with a queue for each partition |
//! | `row_writer.rs` | buffered single rows for applications, on the same queues |
//! | `changes.rs`, `change_source.rs`, `followers.rs` | the change stream; which replica tells it; for whom logs are held |
//! | `generations.rs` | staging, switching and rolling back the rows of a feature group |
//! | `federation.rs`, `locate.rs` | the administration of a federation; finding the cluster of a project |
//! | `sample.rs` | random samples of values, for statistics |
//! | `scan.rs`, `arrow.rs` | scans; scanned and changed rows in Arrow's layout |
//! | `history.rs`, `chunks.rs` | the archiver's reader; batches as rows of a history table |
//!
//! Start reading at [`Client`] and [`multi_get`].
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use stoa_client::{Client, ReadOptions, Rows, ValueStatus};
//! # use stoa_env::{OsEntropy, RealClock, Transport};
//! # use stoa_protocol::message::Caller;
//! # async fn example<T: Transport>(transport: T) -> Result<(), Box<dyn std::error::Error>> {
//! let caller = Caller { project: "shop".into(), principal: String::new() };
//! let seeds = vec!["10.0.0.1:7400".parse()?, "10.0.0.2:7400".parse()?];
//! let client = Client::with(transport, seeds, "zone-a", caller, Arc::new(RealClock), Arc::new(OsEntropy)).await?;
//!
//! let view = client.view("shop/rank_products@1").await?;
//! let mut rows = Rows::new(&["household_id", "product_id", "store_id"]);
//! for product in [1001, 1002, 1003] {
//!     rows.push(&[7.into(), product.into(), 3.into()])?;
//! }
//! let answer = view.get(&rows, &ReadOptions::default()).await?;
//! for column in answer.columns() {
//!     for row in 0..answer.rows() {
//!         match column.status(row) {
//!             ValueStatus::Present => println!("{} {row}: {}", column.name(), column.to_value(row)),
//!             other => println!("{} {row}: {other:?}", column.name()),
//!         }
//!     }
//! }
//! # Ok(()) }
//! ```

mod admin;
mod cluster;
pub mod error;
mod read;
mod stream;
mod write;

pub use admin::definitions::CONFIRM_LIMIT;
pub use admin::drops;
pub use admin::drops::Droppable;
pub use admin::forget::{ErasedGroup, Forgotten};
pub use admin::gather::Gathered;
pub use admin::generations::FencedGeneration;
pub use admin::loads::RunningLoad;
pub use admin::project_memory::ClusterMemory;
pub use admin::sample::Sample;
pub use admin::statistics::Facts;
pub use cluster::client::Client;
pub use cluster::connect::{credentials, credentials_or_ca};
pub use cluster::shared::{READS_MAX, WRITES_MAX};
pub use cluster::{budget, client, latency, leaders, peers, retry, routes};
pub use error::{AdminError, CallError, ConnectError, ReadError, RowsError, WriteError};
pub use read::answer::{Column, ValueStatus, ViewAnswer};
pub use read::columnar::Columnar;
pub use read::multi_get::{Hedging, ReadStats};
pub use read::on_demand::ON_DEMAND_GROUP;
pub use read::rows::Rows;
pub use read::view::{ReadOptions, View};
pub use read::{answer, inputs, multi_get, plan, rows, split, view};
pub use stoa_env::trace::{Span, Trace};
pub use stoa_env::{Credentials, CredentialsError};
pub use stoa_protocol::aggregate::Origin;
pub use stoa_protocol::change_position::ChangePosition;
pub use stoa_protocol::read::{ConfirmBy, OnStale, ReadLevel};
pub use stoa_protocol::scan::{ScanCursor, ScanPage};
pub use stream::changes::{After, Change, Changes, ChangesError};
pub use stream::chunks::{Chunk, ChunkBuilder};
pub use stream::erasure_filter::ErasureFilter;
pub use stream::history::{HistoryError, HistoryReader};
pub use stream::scan::{Scan, ScanError};
pub use stream::{arrow, changes, chunks, history, scan};
pub use write::buffered_writer::{BufferStatus, BufferedWriter};
pub use write::group_writer::{BatchResult, GroupWriter, WriteRow, WriterOptions};
pub use write::row_writer::{BufferError, BufferOptions, FailedRows, RowWriter};
pub use write::stream_writer::{StreamEvent, StreamWriter};
pub use write::writer::{Group, OnLostAnswer, WriteOptions};
pub use write::{group_writer, pipeline, writer};
