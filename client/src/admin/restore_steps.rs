//! The [steps that restores and promotions leave to others](stoa_protocol::restore_step).

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::generation::GenerationCommand;
use stoa_protocol::history::{HistoriesAnswer, HistoryStatus};
use stoa_protocol::message::{Empty, Kind};
use stoa_protocol::restore_step::{HistoryTakeover, HistoryTakeovers, RestoreStep, TAKEOVERS, UNDECIDED_TAKEOVERS};
use stoa_protocol::tagged::{Tag, Tagged};

use crate::cluster::client::Client;
use crate::cluster::older_nodes::upgrade_needed;
use crate::error::AdminError;

impl<T: Transport> Client<T> {
    /// Records a step.
    ///
    /// # Errors
    /// [`AdminError`]: rejected before cluster version 23, and unless the caller is an operator. An archiver may end a
    /// takeover.
    pub async fn restore_step(&self, step: RestoreStep) -> Result<(), AdminError> {
        self.change_generation(&GenerationCommand::Restore(step.into())).await
    }

    /// Like [`Self::histories`], with the takeovers that archivers have yet to finish.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn histories_with_takeovers(
        &self,
        deadline: Duration,
    ) -> Result<(Vec<HistoryStatus>, Vec<HistoryTakeover>), AdminError> {
        self.histories_with(TAKEOVERS, deadline).await
    }

    /// The takeovers that a recovery has offered, and nobody has confirmed or declined.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn undecided_takeovers(&self, deadline: Duration) -> Result<Vec<HistoryTakeover>, AdminError> {
        Ok(self.histories_with(UNDECIDED_TAKEOVERS, deadline).await?.1)
    }

    async fn histories_with(
        &self,
        tag: Tag<HistoryTakeovers>,
        deadline: Duration,
    ) -> Result<(Vec<HistoryStatus>, Vec<HistoryTakeover>), AdminError> {
        let request = self.ask_metadata("history status request", Kind::Histories, &Empty, deadline);
        let Tagged::<HistoriesAnswer> { message, fields } = request.await.map_err(upgrade_needed)?;
        self.inner.shared.observe_version(message.version);
        Ok((message.histories, fields.value(tag)?.unwrap_or_default().all))
    }
}
