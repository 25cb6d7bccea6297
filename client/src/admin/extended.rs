//! Changes to definitions that have [extensions](stoa_protocol::extension).
//!
//! These changes use separate operations, because an older node would ignore a tagged field and so lose the extensions.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::added_operations::{BackupExtended, ChangeExtended, FederateExtended, PlanExtended};
use stoa_protocol::backup::BackupCommand;
use stoa_protocol::change::{ChangeAnswer, ChangeRequest};
use stoa_protocol::extension::Extended;
use stoa_protocol::federation::{FederationCommand, FederationOutcome};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::error::AdminError;

impl<T: Transport> Client<T> {
    /// [`Self::change`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: also rejected if an extension is invalid or needs a newer cluster version.
    pub async fn change_extended(
        &self,
        request: &Extended<ChangeRequest>,
        deadline: Duration,
    ) -> Result<ChangeAnswer, AdminError> {
        if request.extensions.is_empty() {
            return self.change(&request.base, deadline).await;
        }
        let started = self.inner.shared.now();
        let answer = self.ask_added::<ChangeExtended>("catalog update", request, deadline).await?;
        self.finish_change(&request.base, answer, started.plus(deadline)).await;
        Ok(answer)
    }

    /// [`Self::plan`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected as the change would be.
    pub async fn plan_extended(&self, request: &Extended<ChangeRequest>) -> Result<ChangeAnswer, AdminError> {
        if request.extensions.is_empty() {
            return self.plan(&request.base).await;
        }
        self.sync_version().await;
        self.ask_added::<PlanExtended>("plan request", request, OPEN_DEADLINE).await
    }

    /// [`Self::backup_command`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator.
    pub async fn backup_command_extended(&self, command: &Extended<BackupCommand>) -> Result<(), AdminError> {
        if command.extensions.is_empty() {
            return self.backup_command(&command.base).await;
        }
        self.ask_added::<BackupExtended>("metadata update", command, crate::admin::backup::RETRY_LIMIT).await.map(drop)
    }

    /// [`Self::federate`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator.
    pub async fn federate_extended(
        &self,
        command: &Extended<FederationCommand>,
    ) -> Result<FederationOutcome, AdminError> {
        if command.extensions.is_empty() {
            return self.federate(&command.base).await;
        }
        let outcome = self
            .ask_added::<FederateExtended>("federation command", command, crate::admin::federation::DEADLINE)
            .await?;
        self.sync_version().await;
        Ok(outcome)
    }
}
