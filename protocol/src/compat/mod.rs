//! Compatibility with older releases: the cluster version that each definition needs.
//!
//! Nothing else in this crate depends on it.

pub mod requirements;
