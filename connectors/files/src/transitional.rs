//! Former names that other crates of the workspace still use.

#[doc(hidden)]
pub use crate::parquet_file::is_panic_caught as panic_is_told;
