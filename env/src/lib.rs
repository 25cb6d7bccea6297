//! Stoa's interface to the operating system: four small traits, each next to its real implementation. They are
//! [`Transport`] (network), [`Disk`] (files), [`Clock`] (time) and [`Entropy`] (randomness). No other crate opens a
//! file in the node's data directory, opens a socket or reads the time, so the simulator can replace all four.
//!
//! This crate must not know about Raft, the store or the layout of any message. It only moves bytes.
//!
//! It also has the utilities that every layer needs: [`task`]s and [`timer`]s that the simulator can pause, gauges for
//! bounded resources ([`Bounds`]), the budget for [`background`] work, and [`trace`] spans.
//!
//! Start reading at [`Clock`], then `disk/mod.rs` and `transport/mod.rs`.

pub mod background;
pub mod bounds;
pub mod clock;
mod compat;
pub mod disk;
pub mod entropy;
#[doc(hidden)]
pub mod os;
pub mod priority;
mod sharded;
pub mod task;
pub mod timer;
pub mod trace;
pub mod transport;

pub use background::Background;
pub use bounds::{BoundStats, Bounds, Gauge, GaugeGuard, Reservation};
pub use clock::{BootTime, Clock, RealClock, WallTime};
pub use disk::{BoxedDisk, BoxedFile, Disk, DiskFile, DiskMap, RealDisk};
pub use entropy::{Entropy, OsEntropy};
pub use sharded::Sharded;
pub use stoa_planted::planted;
pub use task::{JoinSet, Process, TaskGroup, spawn};
pub use timer::{Elapsed, sleep, timeout};
pub use transport::credentials::{Credentials, CredentialsError};
pub use transport::quic::{BindError, FRAME_BYTES_MAX, QuicOptions, QuicTransport};
pub use transport::{
    Address, BoxedTransport, Channel, ClientProtocol, FastPath, Handler, InvalidAddress, Peer, PeerIdentity,
    RealTransport, Transport, TransportError, Urgency,
};

#[doc(hidden)]
pub use compat::bounds::*;
#[doc(hidden)]
pub use compat::transport::{AnswerNow, Haste, NoAddress, Over};
