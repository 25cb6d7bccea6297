//! The client of Stoa. It knows keys, the partition map and deadlines.
//!
//! It must not know how rows are stored, what their values mean, or anything about Raft. Decisions such as which
//! replica to ask, when to hedge and when to eject a node are made by state machines that take the time as an argument.
//! A thin async layer around them sends the frames.
//!
//! | Folder | Purpose | Uses | Cargo feature |
//! |---|---|---|---|
//! | `cluster` | Connections, the partition map, node health and requests to leaders | | |
//! | `read` | Reads of feature views | `cluster` | |
//! | `write` | Writes to feature groups | `cluster` | |
//! | `log` | Feature logging | `read`, `write` | |
//! | `stream` | Change streams, scans and history | `cluster` | `stream` |
//! | `admin` | Definitions, nodes, backups, erasures and federation | `cluster`, `write` | `admin` |
//!
//! Both features are on by default. An application that only reads and writes can set `default-features = false`.
//!
//! Start reading at [`Client`] and [`View::get`].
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

#[cfg(feature = "admin")]
mod admin;
mod cluster;
mod compat;
pub mod error;
mod log;
mod read;
#[cfg(feature = "stream")]
mod stream;
mod write;

#[cfg(feature = "admin")]
pub use admin::{
    assessment::Assessment,
    certificates::identify_certificate,
    definitions::CONFIRM_LIMIT,
    drops,
    drops::Droppable,
    forget::{ErasedGroup, Forgotten},
    gather::Gathered,
    generations::FencedGeneration,
    holds::HoldWatch,
    initialize::UnformedCluster,
    loads::RunningLoad,
    nodes::ClusterMemory,
    sample::Sample,
    statistics::Statistics,
    undo_plan::UndoPlan,
    usage::Usage,
};
pub use cluster::client::Client;
pub use cluster::connect::{credentials, credentials_or_ca};
pub use cluster::shared::{READS_MAX, WRITES_MAX};
pub use cluster::{budget, client, latency, leaders, peers, retry, routes};
#[cfg(feature = "admin")]
#[doc(hidden)]
pub use compat::Facts;
pub use compat::{multi_get, split};
pub use error::{AdminError, CallError, ConnectError, MatrixError, ReadError, RowsError, WriteError};
pub use log::LogCounts;
pub use log::entry::LogEntry;
pub use log::logger::{LogError, LogOptions, Logger};
pub use read::answer::{Column, ValueStatus, ViewAnswer};
pub use read::columnar::Columnar;
pub use read::multi_get::{Hedging, ReadStats};
pub use read::on_demand::ON_DEMAND_GROUP;
#[doc(hidden)]
pub use read::on_demand::StoredAnswer;
pub use read::row_state::RowState;
pub use read::rows::Rows;
pub use read::view::{ReadOptions, View};
pub use read::{answer, inputs, plan, rows, view};
pub use stoa_env::trace::{Span, Trace};
pub use stoa_env::{Credentials, CredentialsError};
pub use stoa_protocol::aggregate::Origin;
pub use stoa_protocol::change_position::ChangePosition;
pub use stoa_protocol::consequence::{Accepted, Consequence, ConsequenceKind, Unaccepted};
pub use stoa_protocol::read::{ConfirmBy, OnStale, ReadLevel};
pub use stoa_protocol::scan::{ScanCursor, ScanPage};
#[cfg(feature = "stream")]
pub use stream::{
    arrow, changes,
    changes::{After, Change, Changes, ChangesError},
    chunks,
    chunks::{Chunk, ChunkBuilder},
    erasure_filter::ErasureFilter,
    history,
    history::{HistoryError, HistoryReader},
    scan,
    scan::{Scan, ScanError},
};
pub use write::buffered_writer::{BufferStatus, BufferedWriter};
pub use write::group_writer::{BatchResult, GroupWriter, WriteRow, WriterOptions};
pub use write::kept_rows::{KeptRows, StoredRows};
pub use write::row_writer::{BufferError, BufferOptions, FailedRows, RowWriter};
pub use write::stream_writer::{StreamEvent, StreamWriter};
pub use write::writer::{Group, OnLostAnswer, WriteOptions};
pub use write::{group_writer, pipeline, writer};
