//! Named objects in a directory or an S3-compatible bucket.
//!
//! [`Storage`] reads and writes whole objects under one location. [`Bucket`] reads byte ranges of large S3 objects.
//! Both need a Tokio runtime. This crate must never know what the objects contain.

mod bucket;
mod directory;
mod error;
mod settings;
mod storage;

pub use bucket::{Bucket, ObjectVersion};
pub use error::StorageError;
pub use settings::s3_options;
pub use storage::{Object, Storage, is_url};
