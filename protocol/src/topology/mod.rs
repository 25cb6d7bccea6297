//! Where data is stored: the cluster map, splits and merges, and positions in the logs of partitions.
//!
//! It knows partitions only as ranges of key hashes, and nothing about the rows in them. Start at [`map`].

pub mod change_position;
pub mod map;
pub mod position;
pub mod repartition;
pub mod timeline;
pub mod zone;
