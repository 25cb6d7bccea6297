//! Decodes records through the crate's public interface.
#![allow(clippy::unwrap_used)] // helpers of tests

mod json;
mod support;
