//! The standalone benchmarks, with one module per subcommand. Each defines its options, runs its measurements and
//! prints the results. None depends on the performance targets in [`crate::targets`].
//!
//! Start at [`cluster`], which is the simplest use of a dataset and the load generator.

pub mod against;
pub mod aggregates;
pub mod backup;
pub mod catalog;
pub mod chains;
pub mod changes;
pub mod clients;
pub mod cluster;
pub mod encoders;
pub mod fanout;
pub mod federation;
pub mod file_load;
pub mod http;
pub mod ingest;
pub mod logging;
pub mod neighbor;
pub mod python;
pub mod rebuild;
pub mod sales_day;
pub mod smoke;
pub mod start;
pub mod workloads;
