//! Emulates latency between zones without kernel support for delaying packets.
//!
//! The client and every node wrap their normal [`Transport`](stoa_env::Transport) in a [`DelayedTransport`], which
//! follows a [`ZonePlan`].
//!
//! There is no shared bandwidth, so messages do not queue behind each other, and none is lost. Delaying costs a node a
//! few microseconds per message, which it would not pay in production.

mod delayed;
mod node;
mod plan;
mod timer;

pub use delayed::DelayedTransport;
pub use node::BenchNode;
pub use plan::ZonePlan;
