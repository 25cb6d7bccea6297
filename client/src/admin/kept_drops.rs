//! Lists, undoes and discards [kept drops](stoa_protocol::kept_drop). Each call applies only to this cluster.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::FeatureGroupId;
use stoa_protocol::about::DefinitionId;
use stoa_protocol::added_operations::{ChangeKeptDrop, ListKeptDrops};
use stoa_protocol::consequence::{Consequence, ConsequenceKind};
use stoa_protocol::hazard::Hazard;
use stoa_protocol::kept_drop::{KeptDrop, KeptDropCommand};

use crate::admin::backup::RETRY_LIMIT;
use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::older_nodes::or_empty;
use crate::error::{AdminError, WriteError, admin_error, local_error};

impl<T: Transport> Client<T> {
    /// The dropped feature groups and views that can be brought back, newest first. A cluster before version 25 has
    /// none.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn kept_drops(&self, project: Option<&str>, deadline: Duration) -> Result<Vec<KeptDrop>, AdminError> {
        let request = project.map(str::to_owned);
        let list = or_empty(self.ask_added::<ListKeptDrops>("listing of drops", &request, deadline).await)?;
        self.inner.shared.observe_version(list.version);
        Ok(list.drops)
    }

    /// The loss of the rows of a feature group that has taken the name of a dropped one, and that an undo drops.
    pub async fn assess_undo(&self, kept: &KeptDrop) -> Vec<Consequence> {
        let replaced = kept.undo.replaces.map(|_| DefinitionId::Of(kept.subject.clone()));
        let mut hazards = Vec::from_iter(replaced.iter().flat_map(Hazard::of_deletion));
        hazards.retain(|hazard| hazard.kind() == ConsequenceKind::DeleteRows);
        let measured = Box::pin(self.measure(hazards, RETRY_LIMIT)).await.all.into_iter();
        measured.map(|(_, consequence)| consequence).filter(|consequence| !consequence.is_harmless()).collect()
    }

    /// Brings back a feature group with its rows, or a view with its named training sets. The rows of keys that were
    /// erased meanwhile are deleted first.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller owns the project, or with a remedy if a newer definition is in the
    /// way. [`AdminError::Unaccepted`] unless [its consequences](Self::assess_undo) are [accepted](Self::accepting).
    /// After a failure, list the drops again before a retry.
    pub async fn undo_drop(&self, kept: &KeptDrop) -> Result<(), AdminError> {
        let shared = &self.inner.shared;
        shared.accepted.check(&self.assess_undo(kept).await)?;
        shared.wait_for_seen_map(OPEN_DEADLINE).await;
        if let Some(set) = kept.set {
            for (salt, _) in &kept.undo.erasures {
                let scanned = self.scan_set(*salt, (set, FeatureGroupId(kept.undo.id.number)), |_| {}).await;
                scanned.map_err(scan_failure)?;
            }
        }
        self.change_kept_drop(&KeptDropCommand::Undo(kept.undo.clone())).await
    }

    /// Deletes what is kept of a drop for good, which frees its memory within seconds to minutes.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller owns the project.
    pub async fn discard_drop(&self, kept: &KeptDrop) -> Result<(), AdminError> {
        self.change_kept_drop(&KeptDropCommand::Discard(kept.undo.id)).await
    }

    async fn change_kept_drop(&self, command: &KeptDropCommand) -> Result<(), AdminError> {
        self.ask_added::<ChangeKeptDrop>("change of a drop", command, RETRY_LIMIT).await?;
        self.sync_version().await;
        self.wait_for_nodes(self.inner.shared.now().plus(RETRY_LIMIT)).await;
        Ok(())
    }
}

fn scan_failure(error: WriteError) -> AdminError {
    let last = match error {
        WriteError::Rejected(last) | WriteError::NotTaken { last, .. } | WriteError::OutcomeUnknown { last, .. } => {
            *last
        }
        other => local_error(other.to_string()),
    };
    admin_error("scan for erased rows", last, RETRY_LIMIT, 1)
}
