//! The write path: validation, timestamps, flow control and memory admission.

pub(crate) mod clocks;
pub(crate) mod lag;
pub(crate) mod pace;
pub(crate) mod room;
pub mod writes;
