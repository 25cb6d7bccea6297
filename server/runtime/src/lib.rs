//! Runs a [`node`] on a real machine: configuration, certificates, the HTTP API, the console and local clusters. It owns
//! sockets, files and clocks. Subcommands are in `stoa-cli`.
//!
//! Applications use it through the `stoa` library, so log events name their target as `stoa::MODULE`.
//!
//! Start at [`config`], then `machine`.

pub mod api_key;
pub mod certs;
pub mod cli;
pub mod config;
pub mod demo;
pub mod dev;
mod http;
pub mod local_cluster;
mod machine;
pub mod operator;
pub mod port;
pub mod statistics;
pub mod survey;
mod web;

pub use stoa_definitions as definitions;
pub use stoa_load as load;
pub use stoa_node as node;
