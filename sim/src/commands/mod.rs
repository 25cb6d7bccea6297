//! The subcommands of `stoa-sim`, one per file. They only select seeds and print results; the library does the rest.

pub mod federation;
pub mod meta;
pub mod minimise;
pub mod options;
pub mod play;
pub mod report;
pub mod sweep;
