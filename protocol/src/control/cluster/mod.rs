//! Node membership, health, heartbeats, replica placement and recovery. Start at [`health`].

pub mod health;
pub mod hydration;
pub mod placement;
pub mod pulse;
pub mod recovery;
pub mod traffic;
