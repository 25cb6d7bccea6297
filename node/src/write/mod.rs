//! The write path: validation, flow control and memory admission.

pub(crate) mod lag;
pub(crate) mod pace;
pub(crate) mod room;
pub mod writes;
