//! TLS 1.3 over TCP, for the calls of clients: the port number, certificates and limits are those of QUIC.
//!
//! | file | duty |
//! |---|---|
//! | `messages.rs` | messages in a stream of bytes |
//! | `pipe.rs` | TLS around them; the handshake |
//! | `dial.rs`, `link.rs` | a client's connections; calls on one of them |
//! | `dial/spread.rs`, `greeting.rs` | additional connections to a node's other threads |
//! | `listen.rs` | a node takes connections, and hands each to a thread |
//! | `server.rs`, `guest.rs` | such a thread; one of its connections |
//! | `bulk.rs`, `run_delay.rs` | its partner for bulk responses; how long it waits for a core |
//! | `errands.rs` | its one task on the runtime, for small writes |
//! | `queue.rs`, `precedence.rs` | which requests may wait for it; its place on a busy core |

mod bulk;
pub(super) mod dial;
mod errands;
mod greeting;
mod guest;
mod link;
pub(super) mod listen;
pub mod messages;
mod pipe;
mod precedence;
mod queue;
mod run_delay;
mod server;

#[doc(hidden)]
pub use queue::Queue;
