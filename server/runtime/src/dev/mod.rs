//! The directory and the in-process nodes of a `stoa dev` cluster.
//!
//! Start at [`Place`]. [`settle`] prepares a directory that was moved or copied, before its nodes serve anybody.

mod directory;
mod marker;
mod node;
mod origin;
mod separation;
mod settle;
mod transport;

pub use crate::process::{DataDir, DataDirError};
pub use directory::{DIR, HISTORY_DIR, Place};
pub use node::DevNode;
pub(crate) use settle::check_not_copied;
pub use settle::{Copied, is_settled, settle};
