//! Commands that start a cluster on this machine.

pub(crate) mod demo;
pub(crate) mod dev;
