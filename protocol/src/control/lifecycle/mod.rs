//! Backing up, replacing and erasing rows. Start at [`backup`], [`generation`] or [`erasure`].

pub mod backup;
pub mod erasure;
pub mod erasure_status;
pub mod erasure_work;
pub mod external_record;
pub mod generation;
pub mod kept_drop;
pub mod purge;
pub mod rebuild;
pub mod restore_step;
pub mod revocation;
pub mod revoked_certificates;
