//! Runs a [`node`] in a real process, with sockets, files and clocks. It knows nothing about subcommands, which are in
//! `stoa-cli`.
//!
//! - [`config`] and [`certs`] provide a node's settings and certificates.
//! - `process` starts the node and the background tasks that need the operating system.
//! - `http` serves the REST API, probes, metrics and the console.
//! - [`operator`], [`statistics`], [`survey`] and [`api_key`] are client-side operations that the CLI and the REST API
//!   share.
//! - [`cli`], [`dev`], [`demo`], [`local_cluster`] and [`port`] are building blocks for commands, tests and benchmarks.
//!
//! Applications use this crate through the `stoa` library, so log events set their target to `stoa::MODULE`. Log
//! filters depend on these targets, so those of `process` are `stoa::machine`.
//!
//! Start at [`config`], then `process`.

pub mod api_key;
mod blocking;
pub mod certs;
pub mod cli;
mod compat;
pub mod config;
pub mod demo;
pub mod dev;
mod http;
mod local;
mod loops;
pub mod operator;
mod process;
pub mod statistics;
mod web;

use stoa_features as _;

pub use compat::{local_cluster, survey};
pub use local::port;
pub use stoa_definitions as definitions;
pub use stoa_load as load;
pub use stoa_node as node;
