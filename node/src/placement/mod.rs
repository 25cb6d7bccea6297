//! Replica moves, leader balancing, splits and merges.

pub(crate) mod leaders;
pub(crate) mod moves;
pub(crate) mod rebuild;
pub(crate) mod repartition;
