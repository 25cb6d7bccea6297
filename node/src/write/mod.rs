//! The write path: validation, flow control and memory admission.

pub(crate) mod lag;
pub(crate) mod pace;
mod recent;
pub(crate) mod room;
pub mod writes;
