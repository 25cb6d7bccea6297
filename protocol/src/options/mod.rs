//! The options that extend the frozen definition types, such as checks, freshness targets and memory quotas.
//!
//! It defines and validates options, but does not know the requests that carry them. Start at [`extension`]. Every
//! other module here implements some options.

pub mod checks;
pub mod drift;
pub mod extension;
pub mod freshness;
pub mod loaded_data;
pub mod logging;
pub mod memory_quota;
pub mod source_shape;
