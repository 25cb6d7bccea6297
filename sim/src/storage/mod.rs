//! Reads logs and snapshots from simulated disks, as a power loss would leave them. This is a second implementation of
//! the formats in docs/internals/storage.md, and must not use the production readers. Start reading at [`disk_log`].

pub mod disk_log;
pub mod frames;
pub mod snapshots;
