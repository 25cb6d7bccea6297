//! The directory and the in-process nodes of a `stoa dev` cluster.

mod node;
mod place;

pub use crate::machine::{DataDir, DataDirError};
pub use node::DevNode;
pub use place::{DIR, Place};
