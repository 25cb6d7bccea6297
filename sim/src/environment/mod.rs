//! Simulated implementations of the `stoa-env` traits (clocks, disks and the network), and the recording of what
//! happens in them. Nothing here knows about nodes, Raft or checkers. Start reading at [`net`] and [`disk`].

pub mod clock;
pub mod disk;
pub mod links;
pub mod log;
pub mod net;
pub mod panics;
pub mod trace;
