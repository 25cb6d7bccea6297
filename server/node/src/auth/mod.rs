//! Authentication, authorization, quotas and the audit log.

pub(crate) mod anonymous;
pub mod audit;
pub mod gate;
pub(crate) mod rights;
