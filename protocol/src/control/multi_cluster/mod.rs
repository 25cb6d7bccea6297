//! Federation of clusters, and failover between them. Start at [`federation`].

pub mod failover;
pub mod federation;
pub mod federation_status;
