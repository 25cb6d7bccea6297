//! Reads a whole partition in key hash order, for snapshots, exports and scans, and restores one from a snapshot.
//!
//! This module decides which rows to encode. It leaves the bytes to [`crate::format`], and does not know about files.
//! Start at [`source`] and [`restore`].

pub(crate) mod export;
mod group_parts;
mod live;
mod merge;
mod removed;
mod restore;
mod rows;
pub(crate) mod scan;
pub(crate) mod source;
