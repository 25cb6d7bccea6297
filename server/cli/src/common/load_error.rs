//! The error of a failed load.

use stoa_load::LoadFailure;
use stoa_protocol::ErrorCode;

/// A load's failure, with the code that a node returned for the failed batch.
#[derive(Debug)]
pub(crate) struct FailedLoad {
    pub failure: LoadFailure,
    pub code: Option<ErrorCode>,
}

impl std::fmt::Display for FailedLoad {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.failure.fmt(f)
    }
}

impl std::error::Error for FailedLoad {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.failure.source()
    }
}
