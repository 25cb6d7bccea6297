//! The write path: validation, flow control and memory admission.

pub(crate) mod check_failures;
pub(crate) mod checks;
mod event_ids;
pub(crate) mod lag;
pub(crate) mod memory_quota;
pub(crate) mod pace;
pub(crate) mod rates;
mod recent;
pub(crate) mod room;
pub mod writes;
