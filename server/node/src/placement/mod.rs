//! Automatic placement, node lifecycle, replica moves, leader balancing, splits and merges.

pub(crate) mod controller;
mod empty_disk;
pub(crate) mod leaders;
mod lifecycle;
pub(crate) mod moves;
pub(crate) mod rebuild;
pub(crate) mod repartition;
pub(crate) mod scaling;
