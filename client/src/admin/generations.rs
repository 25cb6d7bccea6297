//! Replaces the rows of a feature group by filling a hidden [generation](stoa_protocol::generation) and switching to
//! it.
//!
//! 1. [`Client::stage`] creates the generation. From then on, leaders copy every write to it.
//! 2. The caller fills it.
//! 3. [`Client::seal`] waits until the replicas have applied the rows.
//! 4. [`Client::change_generation`] switches.
//!
//! Steps 1 and 3 *fence* each partition: its leader logs the schema version of that step and waits for earlier
//! writes. Such a fence is a barrier in the log, and does not pause writes.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::added_operations::{AddedKind, AnyKind, ListGenerations};
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::consequence::{Consequence, ConsequenceKind};
use stoa_protocol::generation::{Fenced, Fill, GenerationCommand, Generations, Origin};
use stoa_protocol::message::{Empty, NodeStatus, ReplicaStatus};
use stoa_protocol::rebuild::{RebuildCommand, Redefinition};
use stoa_protocol::review::ReviewRequest;
use stoa_protocol::versions::{EXACT_VERSION, GENERATIONS_VERSION};
use stoa_protocol::{DecodeError, ErrorClass, FeatureGroup, FeatureGroupId, NodeId, ViewId, Wire};

use crate::admin::backup::RETRY_LIMIT;
use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::{ATTEMPT_LIMIT, Resend};
use crate::cluster::older_nodes::operation_upgrade_needed;
use crate::error::{AdminError, WriteError, admin_error, local_error};

const FENCES_IN_FLIGHT_MAX: usize = 32;
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// A node that does not respond within this time is not waited for.
const STATUS_LIMIT: Duration = Duration::from_millis(500);
/// A replica that is still behind after this time is no longer waited for. It rejects reads of the generation until it
/// has caught up.
const REPLICA_LIMIT: Duration = Duration::from_secs(30);

/// A generation after a fence: every partition has logged its schema, and each earlier write has been applied or never
/// will be.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FencedGeneration {
    /// Its definition.
    pub definition: FeatureGroup,
    /// A position after those writes. A retired generation has no later ones.
    pub position: ChangePosition,
    /// Its rows, including expired ones.
    pub rows: u64,
    /// When a row last changed, as far as the leaders know.
    pub written_us: Option<i64>,
    /// Whether all leaders with rows know that. One that has started from a snapshot may not.
    pub knows_last_write: bool,
}

impl<T: Transport> Client<T> {
    /// The generations of a feature group, such as `shop/prices@1`.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the caller cannot see it, or with `WrongVersion` by nodes of earlier releases.
    pub async fn generations(&self, group: &str) -> Result<Generations, AdminError> {
        let name = FullName::parse("the name of a feature group", group)?;
        let found = self.list_generations(Some(name), RETRY_LIMIT).await?.pop();
        Ok(found.ok_or_else(|| DecodeError::invalid("the list of generations", "empty", group))?)
    }

    /// The feature groups with a staged, previous or unfinished generation, without positions and earlier switches.
    ///
    /// # Errors
    /// [`AdminError`]: rejected with `WrongVersion` by nodes of earlier releases.
    pub async fn all_generations(&self, deadline: Duration) -> Result<Vec<Generations>, AdminError> {
        self.list_generations(None, deadline).await
    }

    /// A client whose lookups, scans and change streams of a feature group use this generation, even if it is hidden.
    #[must_use]
    pub fn for_generation(&self, id: FeatureGroupId) -> Self {
        let caller = self.inner.shared.caller.borrow().by_view(ViewId(id.0));
        self.on_behalf(caller)
    }

    /// Stages a generation, or finds the one for the same input. It gets every write that starts after this call.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator.
    pub async fn stage(&self, entry: &CatalogEntry, fill: Fill) -> Result<FeatureGroup, AdminError> {
        let Some(Subject::Group(name)) = entry.definition.subject() else {
            return Err(DecodeError::invalid("the staged definition", entry.definition.id(), "a feature group").into());
        };
        self.change_generation(&GenerationCommand::Stage((entry.clone().into(), fill))).await?;
        self.fence_staged(&name.to_string(), fill).await
    }

    /// Like [`Self::stage`], for [a load](stoa_protocol::generation::Cause::is_load): the definition stays the same.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller may write the feature group, or during a restore.
    pub async fn stage_load(&self, current: &FeatureGroup, mut fill: Fill) -> Result<FeatureGroup, AdminError> {
        self.change_generation(&GenerationCommand::StageLoad((current.id, fill))).await?;
        let staged = self.fence_staged(&current.full_name(), fill).await?;
        fill.origin = Some(Origin::new(self.map().cluster, current.id, fill.data_as_of_us));
        self.change_generation(&GenerationCommand::Describe((staged.id, fill))).await?;
        Ok(staged)
    }

    /// Like [`Self::stage`], for [a rebuild](stoa_protocol::rebuild). Events with origins are not copied to it.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller owns the project and a rebuild can make this change.
    pub async fn stage_rebuild(
        &self,
        current: &FeatureGroup,
        fill: Fill,
        change: Redefinition,
    ) -> Result<FeatureGroup, AdminError> {
        let step = (current.id, RebuildCommand::Stage((fill.input, change)));
        self.change_generation(&GenerationCommand::Rebuild(step.into())).await?;
        self.fence_staged(&current.full_name(), fill).await
    }

    async fn fence_staged(&self, name: &str, fill: Fill) -> Result<FeatureGroup, AdminError> {
        let Generations { current, staged, .. } = self.generations(name).await?;
        let staged = staged.filter(|staged| staged.fill.is_some_and(|found| found.input == fill.input));
        let staged = staged.ok_or_else(|| DecodeError::invalid("the staged generation", "gone", "the new one"))?;
        self.fence_generation(name, current.id).await?;
        self.for_generation(staged.id).definition_of(name).await
    }

    /// Ends the fill of a staged generation, and waits until the serving replicas have applied it.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the generation was discarded.
    pub async fn seal(&self, staged: &FeatureGroup) -> Result<FencedGeneration, AdminError> {
        self.change_generation(&GenerationCommand::Seal(staged.id)).await?;
        let sealed = self.fence_generation(&staged.full_name(), staged.id).await?;
        self.wait_for_replicas(&sealed.position).await;
        Ok(sealed)
    }

    /// Commits a change of generations.
    ///
    /// # Errors
    /// [`AdminError`]. Writers may replace rows, and owners may also roll back and discard. All else needs an operator.
    /// It is `Unaccepted` unless [the consequences](Self::assess_generation) are [accepted](Self::accepting).
    pub async fn change_generation(&self, command: &GenerationCommand) -> Result<(), AdminError> {
        let kind = ("generation change", AnyKind::Added(AddedKind::ChangeGeneration));
        let to_review = || ReviewRequest::Generation(command.clone());
        let done = Box::pin(self.ask_to_change::<Empty>(kind, command.to_bytes(), to_review, RETRY_LIMIT)).await;
        done.map_err(|error| operation_upgrade_needed(error, GENERATIONS_VERSION))?;
        self.sync_version().await;
        Ok(())
    }

    /// What a rebuild or rollback would destroy or break. A rejection is left to the command itself.
    ///
    /// # Errors
    /// [`AdminError`], if the cluster does not respond.
    pub async fn assess_generation(&self, command: GenerationCommand) -> Result<Vec<Consequence>, AdminError> {
        let kinds: &[_] = match command {
            GenerationCommand::Rollback(_) => &[ConsequenceKind::UndoWrites],
            _ => &[ConsequenceKind::ExpireRows, ConsequenceKind::ClearFeatures, ConsequenceKind::ChangeModelInputs],
        };
        let assessment = Box::pin(self.assess(&ReviewRequest::Generation(command), Vec::new(), RETRY_LIMIT)).await;
        match assessment.failure {
            Some(AdminError::Rejected { .. }) if self.is_before_exact_version().await => {
                let unchecked = |kind: &ConsequenceKind| {
                    let message = format!("cannot check for {} until its nodes are upgraded", kind.name());
                    Consequence { kind: *kind, subject: "the cluster".into(), count: None, message }
                };
                Ok(kinds.iter().map(unchecked).collect())
            }
            None | Some(AdminError::Rejected { .. }) => Ok(assessment.consequences().cloned().collect()),
            Some(error) => Err(error),
        }
    }

    async fn is_before_exact_version(&self) -> bool {
        for node in self.inner.shared.routes().nodes() {
            if let Ok(status) = self.status(node, STATUS_LIMIT).await {
                return status.cluster_version < EXACT_VERSION;
            }
        }
        false
    }

    /// Sends [`RebuildCommand::KeepArchived`], unless the cluster is too old to record corrections.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the generation was discarded.
    pub async fn keep_archived(&self, staged: FeatureGroupId, newest_us: i64) -> Result<(), AdminError> {
        if self.is_before_exact_version().await {
            return Ok(());
        }
        let step = (staged, RebuildCommand::KeepArchived(newest_us));
        self.change_generation(&GenerationCommand::Rebuild(step.into())).await
    }

    /// Makes every partition of a feature group log the newest schema of one of its generations, and waits until each
    /// earlier write has been applied or never will be. Later writes are not blocked.
    ///
    /// # Errors
    /// [`AdminError`], if a partition has no quorum, or the caller may neither write nor define the feature group.
    pub async fn fence_generation(&self, group: &str, id: FeatureGroupId) -> Result<FencedGeneration, AdminError> {
        // Unlike a lookup, this fails if the newest metadata version is unknown.
        self.generations(group).await?;
        let definition = self.for_generation(id).definition_of(group).await?;
        let (shared, end) = (&self.inner.shared, self.inner.shared.now().plus(RETRY_LIMIT));
        loop {
            shared.wait_for_seen_map(OPEN_DEADLINE).await;
            let last = match self.fence_partitions(&definition).await {
                Ok(fenced) => return Ok(fenced),
                Err(
                    WriteError::Rejected(last)
                    | WriteError::NotTaken { last, .. }
                    | WriteError::OutcomeUnknown { last, .. },
                ) => *last,
                Err(other) => local_error(other.to_string()),
            };
            if last.class() == ErrorClass::Reject || shared.now() >= end {
                return Err(admin_error("generation fence", last, RETRY_LIMIT, 1));
            }
            stoa_env::sleep(POLL_PAUSE).await;
        }
    }

    /// Waits up to 30 s until the replicas on all responsive nodes have applied a position.
    pub async fn wait_for_replicas(&self, position: &ChangePosition) {
        let is_behind = |replica: &ReplicaStatus| {
            replica.trouble.is_empty()
                && position.ranges.iter().any(|of| of.partition == replica.partition && replica.applied < of.index)
        };
        let wait = |node: NodeId| async move {
            while self.status(node, STATUS_LIMIT).await.is_ok_and(|of: NodeStatus| of.replicas.iter().any(is_behind)) {
                stoa_env::sleep(POLL_PAUSE).await;
            }
        };
        let nodes = self.inner.shared.routes().nodes();
        _ = stoa_env::timeout(REPLICA_LIMIT, join_all(nodes.into_iter().map(wait))).await;
    }

    async fn list_generations(
        &self,
        name: Option<FullName>,
        deadline: Duration,
    ) -> Result<Vec<Generations>, AdminError> {
        let list = self.ask_added::<ListGenerations>("generation listing", &name, deadline).await?;
        self.inner.shared.observe_version(list.version);
        Ok(list.groups)
    }

    async fn fence_partitions(&self, definition: &FeatureGroup) -> Result<FencedGeneration, WriteError> {
        let (map, kind) = (self.map(), AnyKind::Added(AddedKind::FenceGeneration));
        let missing = || WriteError::NoPartition { what: "no partition set".into(), map_version: map.version.0 };
        let mut position =
            ChangePosition::start(map.cluster, definition.id, map.set(definition.set).ok_or_else(missing)?);
        position.incarnation = self.inner.shared.timelines.current().label(position.incarnation);
        let fences = stream::iter(position.ranges.clone()).map(|range| async move {
            self.ask_leader::<_, Fenced>(
                range.partition,
                kind,
                &(range.partition, definition.id),
                ATTEMPT_LIMIT,
                Resend::Always,
            )
            .await
        });
        let fences: Vec<Fenced> = fences.buffered(FENCES_IN_FLIGHT_MAX).try_collect().await?;
        position.ranges.iter_mut().zip(&fences).for_each(|(range, fenced)| range.index = fenced.index);
        Ok(FencedGeneration {
            definition: definition.clone(),
            position,
            rows: fences.iter().map(|fenced| fenced.rows).sum(),
            written_us: fences.iter().filter_map(|fenced| fenced.written_us).max(),
            knows_last_write: fences.iter().all(|fenced| fenced.written_us.is_some() || fenced.rows == 0),
        })
    }
}
