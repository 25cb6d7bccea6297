//! The rules for creating, changing, dropping and restoring definitions.
//!
//! Changes do not check permissions, which the caller must do first. Start reading at `define.rs` for single
//! definitions, and at `transaction.rs` for atomic changes. `views.rs`, `lookups.rs` and `on_demand.rs` validate views.

mod backup;
pub(crate) mod define;
mod drops;
pub(crate) mod extensions;
mod histories;
mod log_columns;
mod logs;
mod lookups;
mod offline;
mod on_demand;
mod orphaned_logs;
pub(crate) mod pools;
mod recovery;
mod shares;
pub(crate) mod sizes;
pub(crate) mod transaction;
mod views;
