//! The node and the command line of Stoa: it wires the other crates together, and owns sockets, files and clocks.
//!
//! Start reading at [`node`] (what a process of the cluster is), then [`cli`] (what a person types).

mod api_key;
pub mod certs;
pub mod cli;
pub mod config;
pub mod demo;
mod dev;
mod http;
pub mod local_cluster;
mod machine;
pub mod port;
pub mod survey;
mod web;

pub use stoa_definitions as definitions;
pub use stoa_load as load;
pub use stoa_node as node;
