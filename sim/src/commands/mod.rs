//! The subcommands of `stoa-sim`, one per file. They only select seeds and print results; the library does the rest.

pub mod federation;
pub mod meta;
pub mod minimise;
pub mod options;
pub mod report;
pub mod scenarios;
pub mod sweep;
