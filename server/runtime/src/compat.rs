//! The former paths and names of public items. The former names are hidden from the documentation, and new code must not
//! use them.

use std::path::Path;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use stoa_env::{Clock, QuicTransport, Transport};

use crate::cli::NodeCommand;
use crate::config::{Config, RaftConfig};
use crate::local::cluster::LocalCluster;
use crate::process::{DataDir, DataDirError};

/// A cluster of real node processes on this machine, for the demo, tests and benchmarks.
pub mod local_cluster {
    pub use crate::local::cluster::*;
    #[doc(hidden)]
    pub use crate::local::cluster::{ZoneHost as Place, disk_space_hint as lack_of_room};
}

/// Combines the cluster's health with each node's own status, for `stoa status` and the console.
pub mod survey {
    pub use crate::operator::survey::*;
    #[doc(hidden)]
    pub use crate::operator::survey::{all_serving as serves, node_statuses as ask, replica_problems as lacks};
}

#[doc(hidden)]
impl LocalCluster {
    pub fn last_words(&self) -> String {
        self.log_tails()
    }

    pub fn runs(&mut self, node: u64) -> anyhow::Result<bool> {
        self.is_running(node)
    }

    pub async fn ended(&mut self, node: u64, limit: Duration) -> anyhow::Result<ExitStatus> {
        self.wait_for_exit(node, limit).await
    }
}

#[doc(hidden)]
impl NodeCommand {
    pub fn run_over<T: Transport>(
        self,
        wrap: impl FnOnce(&Config, QuicTransport) -> anyhow::Result<T>,
    ) -> anyhow::Result<u8> {
        self.run_with_transport(wrap)
    }

    pub fn run_by<T: Transport>(
        self,
        clock: Arc<dyn Clock>,
        wrap: impl FnOnce(&Config, QuicTransport) -> anyhow::Result<T>,
    ) -> anyhow::Result<u8> {
        self.run_with_clock(clock, wrap)
    }
}

#[doc(hidden)]
impl RaftConfig {
    pub fn doubt(&self) -> Option<String> {
        self.timing_warning()
    }
}

#[doc(hidden)]
impl DataDir {
    pub fn take(dir: &Path) -> Result<Self, DataDirError> {
        Self::lock(dir)
    }

    pub fn sign(&self) {
        self.write_pid();
    }
}
