//! Old names that other crates still use.
#![allow(missing_docs)]

pub use crate::{consumers as followers, diff as difference};
