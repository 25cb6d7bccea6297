//! The [records of erasures](stoa_protocol::erasure_status). Clusters before version 18 reject these calls with
//! `WrongVersion`, unless noted.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::added_operations::{ListErasures, ListHistoryDestinations, ListHistoryWork, UpdateErasures};
use stoa_protocol::erasure::{ErasureScope, Salt};
use stoa_protocol::erasure_status::{ErasureId, ErasureQuery, ErasureStatus, ErasureStep, ErasureUpdate, HistoryWork};
use stoa_protocol::message::Empty;

use crate::cluster::client::Client;
use crate::cluster::older_nodes::or_empty;
use crate::error::AdminError;

/// The deadline of each call. It is long enough for a leader election.
const DEADLINE: Duration = Duration::from_secs(20);

impl<T: Transport> Client<T> {
    /// The state of erasures in this cluster.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn erasure_statuses(&self, query: &ErasureQuery) -> Result<Vec<ErasureStatus>, AdminError> {
        Ok(self.ask_added::<ListErasures>("erasure status request", query, DEADLINE).await?.erasures)
    }

    /// Changes the records. Only [`ErasureUpdate::Begin`] can return a salt.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller may erase in the record's scope, or write to the table's project.
    pub async fn update_erasures(&self, update: ErasureUpdate) -> Result<Option<Salt>, AdminError> {
        self.ask_added::<UpdateErasures>("erasure record", &update, DEADLINE).await
    }

    /// Records the progress of an erasure.
    ///
    /// # Errors
    /// As for [`Self::update_erasures`].
    pub async fn advance_erasure(&self, id: ErasureId, step: ErasureStep) -> Result<(), AdminError> {
        self.update_erasures(ErasureUpdate::Step((id, step))).await.map(drop)
    }

    /// The pending erasures of the history tables that the caller may write. An older cluster has none.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn history_work(&self) -> Result<HistoryWork, AdminError> {
        or_empty(self.ask_added::<ListHistoryWork>("pending erasure listing", &Empty, DEADLINE).await)
    }

    /// The current and former history destinations that can have tables in a scope. An older cluster has none.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller may erase in the scope.
    pub async fn history_destinations(&self, scope: &ErasureScope) -> Result<Vec<String>, AdminError> {
        let found = self.ask_added::<ListHistoryDestinations>("history destination listing", scope, DEADLINE).await;
        Ok(or_empty(found)?.locations)
    }
}
