//! The layout of a row in memory, and operations on a single row: building it, its event times and its digest.
//!
//! This module does not know about the index, commands or snapshots. Start at [`plan`].

pub(crate) mod batch_columns;
pub(crate) mod column_order;
pub(crate) mod digest;
mod full_row;
pub(crate) mod plan;
pub(crate) mod row;
pub(crate) mod times;
