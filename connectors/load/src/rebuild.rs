//! The cluster's side of `stoa rebuild`. `python/package/stoa/offline/_repair/rebuild.py` fills the generation.

use stoa_client::{AdminError, CONFIRM_LIMIT, Group};
use stoa_env::{Entropy, OsEntropy, Transport};
use stoa_protocol::backup::RestoreSource;
use stoa_protocol::generation::{Cause, Fill, GenerationCommand};
use stoa_protocol::rebuild::{Handover, RebuildCommand, Redefinition};

use super::job::failed;
use super::replacement::Lease;
use super::{LoadFailure, memory_check};

/// A staged rebuild, with the lease on its feature group.
pub struct Rebuild<T: Transport> {
    current: Group<T>,
    staged: Group<T>,
    lease: Lease,
}

impl<T: Transport> Rebuild<T> {
    /// Checks that this many keys fit into memory beside the current rows. Returns a note for the user.
    ///
    /// # Errors
    /// If they do not.
    pub async fn check_memory(current: &Group<T>, keys: u64) -> Result<Option<String>, LoadFailure> {
        Self::check_memory_with_values(current, keys, 0).await
    }

    /// The same for rows that each have `value_bytes` in values of variable length, in case there are no current rows.
    ///
    /// # Errors
    /// If they do not fit.
    pub async fn check_memory_with_values(
        current: &Group<T>,
        keys: u64,
        value_bytes: u64,
    ) -> Result<Option<String>, LoadFailure> {
        let bytes_if_empty = crate::estimate::fixed_row_bytes(current.definition(), 1) as u64 + value_bytes;
        let rows = memory_check::NewRows { keys, bytes_each: None, bytes_if_empty, remedy: "Add memory" };
        Ok(memory_check::check_rows(current, rows, false).await?.note)
    }

    /// Stages an empty generation, in place of any that an interrupted command has left.
    ///
    /// # Errors
    /// If the cluster refuses the change, or another command is replacing the rows.
    pub async fn begin(current: &Group<T>, change: Redefinition) -> Result<Self, LoadFailure> {
        let (client, group) = (current.client(), current.definition());
        let lease = Lease::take(client, &group.full_name()).await.map_err(failed(group))?;
        let fill = Fill::new(Cause::Rebuild, OsEntropy.next_u64(), 0);
        let staged = client.stage_rebuild(group, fill, change).await.map_err(|error| match error {
            AdminError::Unaccepted(refusal) => refusal.into(),
            other => failed(group)(other),
        })?;
        Ok(Self { current: current.clone(), staged: client.group_of(staged), lease })
    }

    /// The generation to fill.
    pub fn staged(&self) -> &Group<T> {
        &self.staged
    }

    /// Returns once the current generation accepts no more events with origins.
    ///
    /// # Errors
    /// If the generation was discarded, or a definition has changed.
    pub async fn pause(&self, duration_us: i64) -> Result<(), LoadFailure> {
        self.step(RebuildCommand::Pause(duration_us)).await?;
        let group = self.current.definition();
        self.current.client().fence_generation(&group.full_name(), group.id).await.map(drop).map_err(failed(group))
    }

    /// Seals the generation and makes it current. Returns notes for the user.
    ///
    /// # Errors
    /// As [`Self::pause`], or if the pause has ended.
    pub async fn switch(&self, sources: Vec<RestoreSource>) -> Result<Vec<String>, LoadFailure> {
        let (client, group) = (self.staged.client(), self.staged.definition());
        let sealed = client.seal(group).await.map_err(failed(group))?;
        self.step(RebuildCommand::Switch(Handover::new(sealed.position, sources))).await?;
        let behind = client.unconfirmed_nodes(CONFIRM_LIMIT).await.unwrap_or_default().into_iter();
        Ok(behind
            .map(|(node, why)| format!("node {node} may serve the earlier rows until it catches up ({why})"))
            .collect())
    }

    /// Discards the generation if it is still staged, which also ends a pause. On failure, the cluster does it later.
    pub async fn end(self) {
        let (client, group) = (self.staged.client(), self.staged.definition());
        let found = stoa_env::timeout(CONFIRM_LIMIT, client.generations(&group.full_name())).await;
        if matches!(found, Ok(Ok(of)) if of.staged.as_ref().is_some_and(|staged| staged.id == group.id)) {
            _ = client.change_generation(&GenerationCommand::Discard(group.id)).await;
        }
        self.lease.release().await;
    }

    async fn step(&self, command: RebuildCommand) -> Result<(), LoadFailure> {
        let group = self.staged.definition();
        let command = GenerationCommand::Rebuild((group.id, command).into());
        self.staged.client().change_generation(&command).await.map_err(failed(group))
    }
}
