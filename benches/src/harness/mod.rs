//! Starts local Stoa clusters and connects clients to them. This module knows nothing about the rows or the load.
//!
//! Start at [`fixture`]. Its clients wrap their transport to count bytes, to reach only one node, or to emulate latency
//! between zones.

pub mod counting;
pub mod fixture;
pub mod health;
pub mod single_node;
pub mod zones;
