//! Browsing and changing the catalog, access control, and reports on its objects. Start at [`change`].

pub mod access;
pub mod change;
pub mod data_health;
pub mod default_quota;
pub(crate) mod definitions;
pub mod drops;
pub mod hazard;
pub mod listing;
pub mod review;
pub mod search;
pub mod statistics;
pub mod trends;
