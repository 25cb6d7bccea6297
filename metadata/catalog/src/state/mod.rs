//! The catalog's data: its maps and indexes, their encoding, and the differences between two versions.
//!
//! This folder validates nothing and knows no permissions. Start reading at `catalog.rs`.

pub(crate) mod catalog;
pub(crate) mod diff;
pub(crate) mod entries;
pub(crate) mod names;
