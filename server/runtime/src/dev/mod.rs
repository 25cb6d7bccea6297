//! The directory and the in-process nodes of a `stoa dev` cluster.

mod directory;
mod node;

pub use crate::process::{DataDir, DataDirError};
pub use directory::{DIR, Place};
pub use node::DevNode;
