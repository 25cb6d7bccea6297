//! The basics of the wire format: the binary codec, frames, IDs, error codes, limits and cluster versions.
//!
//! This is the lowest layer, and it knows nothing about features or individual operations. Start at [`codec`], then
//! [`frame`].

pub mod codec;
pub(crate) mod envelope;
pub mod error;
pub mod frame;
pub mod ids;
pub mod limits;
pub mod tagged;
pub mod versions;
