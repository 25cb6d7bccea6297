//! Generated rows, keys and expressions. This module does no I/O and knows nothing about clusters.
//!
//! Start at [`rows`], which derives every value from a row's ID and version.

pub mod expressions;
pub mod rows;
