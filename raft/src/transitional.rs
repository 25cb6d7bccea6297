//! Old names that other crates still use.
#![allow(missing_docs)]

pub mod root {
    pub use crate::metadata::{diff as difference, *};
}
