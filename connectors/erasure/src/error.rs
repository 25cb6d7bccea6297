//! Why an erasure ended without a receipt. Partial failures are in [`crate::Receipt::problems`].

use stoa_client::{AdminError, WriteError};
use stoa_files::LoadError;

/// A failure to plan, run or lift an erasure.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ErasureError {
    /// The request or a key is invalid. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has no record with this ID that the caller may see.
    #[error("there is no record of erasure {0} that you may see; old records are discarded, and a restore has none")]
    Unknown(stoa_protocol::erasure_status::ErasureId),
    /// The keys cannot be read. Nothing was changed.
    #[error(transparent)]
    Keys(Box<LoadError>),
    /// A feature group in the plan cannot be opened. Nothing was changed.
    #[error(transparent)]
    Group(#[from] WriteError),
    /// A request to the cluster failed. Nothing was erased.
    #[error(transparent)]
    Cluster(#[from] AdminError),
    /// A request failed after the erasure had started.
    #[error("the erasure may be incomplete; it is safe to run the command again")]
    Interrupted(#[source] AdminError),
}

impl From<LoadError> for ErasureError {
    fn from(error: LoadError) -> Self {
        Self::Keys(Box::new(error))
    }
}
