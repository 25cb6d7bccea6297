//! The Stoa server and command line, as a library. It only re-exports `stoa-runtime` and `stoa-cli`.

pub use stoa_runtime::*;

/// The `stoa` command and its building blocks.
pub mod cli {
    pub use stoa_cli::{Cli, main, main_of};
    pub use stoa_runtime::cli::*;
}

/// The `stoa demo` command, its data set and its expected values.
pub mod demo {
    pub use stoa_cli::DemoCommand;
    pub use stoa_runtime::demo::*;
}
