//! Settings that are not in [`Config`](super::Config), because another field would break programs that construct it.

use serde::Deserialize;

use super::{ConfigProblem, check_range};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AddedConfig {
    pub erasure: ErasureConfig,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ErasureConfig {
    /// The time from an erasure to the deadline of its purge.
    pub purge_within_s: u64,
}

impl Default for ErasureConfig {
    fn default() -> Self {
        Self { purge_within_s: stoa_node::PURGE_PERIOD.as_secs() }
    }
}

impl AddedConfig {
    pub(super) fn check(&self) -> Result<(), ConfigProblem> {
        check_range("erasure.purge_within_s", self.erasure.purge_within_s, 10, 1 << 30)
    }
}
