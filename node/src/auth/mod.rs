//! Authentication, authorization, quotas and the audit log.

pub mod audit;
pub mod gate;
pub(crate) mod rights;
