//! Stages the generation that a replacing load fills, and switches to it.

use stoa_client::{AdminError, CONFIRM_LIMIT, Client, Group};
use stoa_env::{Transport, spawn};
use stoa_protocol::about::FullName;
use stoa_protocol::generation::{Activation, Cause, FILL_SCHEMA, Fill, GenerationCommand, Generations};
use stoa_protocol::loads::{Load, LoadMode};
use stoa_protocol::text::timestamp;
use stoa_protocol::{FeatureGroup, OnExpired};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::concurrent_loads::ReplacementStart;
use super::job::{failed, refused};
use super::later_loads::LaterLoads;
use super::repeat::{renews_ttl, replaced_since};
use super::sources::await_checkpoints;
use super::{InputStats, LoadFailure, LoadRequest, OnBad, Tolerance, memory_check, quota};

/// A replacement starts over if its staged rows have used up more than one in this many parts of their TTL.
const TTL_PARTS: i64 = 20;

/// The live rows of a feature group around a replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Replaced {
    /// When it began.
    pub rows_before: u64,
    /// At the switch. In a dry run, the distinct keys of the input, which are estimated if there are many.
    pub rows_after: u64,
}

impl Replaced {
    /// Runs the checks of a replacement, and changes nothing.
    ///
    /// # Errors
    /// If the feature group would shrink too much or lose the values of a feature, memory is short, or a source is behind.
    pub async fn preview<T: Transport>(
        group: &Group<T>,
        input: &InputStats,
        tolerance: Tolerance,
    ) -> Result<Self, LoadFailure> {
        let replaced = Self { rows_before: live_rows(group).await?, rows_after: input.keys() };
        tolerance.check_features(group, input, replaced).await?;
        memory_check::check(group, input, false).await?;
        tolerance.check_rows(group.definition(), replaced)?;
        await_checkpoints(group).await.map(|()| replaced)
    }
}

pub(super) struct Replacement<T: Transport> {
    current: Group<T>,
    /// `None` if the replacement has been done before.
    pub staged: Option<Group<T>>,
    pub started_us: i64,
    /// Whether an earlier run staged the generation.
    pub is_resumed: bool,
    pub notes: Vec<String>,
    rows_before: u64,
    is_retry: bool,
    lease: Lease,
}

impl<T: Transport> Replacement<T> {
    pub async fn begin(
        opened: &Group<T>,
        request: &LoadRequest,
        fill: Fill,
        start: ReplacementStart,
    ) -> Result<Self, LoadFailure> {
        let (client, definition, name) = (opened.client(), opened.definition(), opened.definition().full_name());
        let lease = Lease::take(client, &name).await.map_err(failed(definition))?;
        // The last holder of the lease may have switched generations.
        let generations = client.generations(&name).await.map_err(failed(definition))?;
        let current = client.group(&name).await.map_err(LoadFailure::Group)?;
        let (started_us, rows_before) = (client.cluster_time_us().await, live_rows(&current).await?);
        let is_retry = generations.is_retry(fill, started_us);
        let mut this = Self {
            current,
            staged: None,
            started_us,
            is_resumed: false,
            notes: Vec::new(),
            rows_before,
            is_retry,
            lease,
        };
        match this.done_before(&generations, request, fill).await {
            Some(started_us) => this.started_us = started_us,
            // A rollback is meant to undo other loads.
            None if fill.cause != Cause::Replace => this.stage(&generations, request, fill).await?,
            None => {
                start.check_other_loads(&this.current).await?;
                this.stage(&generations, request, fill).await?;
                // A load that begins to write after this check is copied.
                if let Err(failure) = start.check_other_loads(&this.current).await {
                    this.discard().await;
                    return Err(failure);
                }
            }
        }
        if this.staged.as_ref().is_some_and(|staged| !has_same_columns(staged.definition(), definition)) {
            this.discard().await;
            return Err(refused(definition, "its definition changed during the replacement; run it again".into()));
        }
        Ok(this)
    }

    /// False if it was done before, or an earlier run was interrupted just before the switch.
    pub fn needs_rows(&self) -> bool {
        self.staged.as_ref().is_some_and(|staged| staged.definition().is_filling())
    }

    pub async fn check_input(&mut self, input: &InputStats, tolerance: Tolerance) -> Result<(), LoadFailure> {
        let expected = Replaced { rows_before: self.rows_before, rows_after: input.keys() };
        tolerance.check_features(&self.current, input, expected).await?;
        let room = memory_check::check(&self.current, input, self.is_retry).await?;
        if !room.to_discard.is_empty() {
            // A replacement that is going to be refused must not cost a previous generation.
            tolerance.check_rows(self.current.definition(), expected)?;
        }
        self.notes.extend(room.note.into_iter().chain(quota::discard(&self.current, &room.to_discard).await?));
        Ok(())
    }

    /// `input_rows` limits the count in the shrink check, so that concurrent writes cannot hide an empty input.
    pub async fn switch(&mut self, input_rows: u64, tolerance: Tolerance) -> Result<Option<Replaced>, LoadFailure> {
        let Some(staged) = &self.staged else { return Ok(None) };
        let (client, definition) = (staged.client(), staged.definition());
        let replaced = Replaced { rows_before: self.rows_before, rows_after: live_rows(staged).await? };
        let own = Replaced { rows_after: replaced.rows_after.min(input_rows), ..replaced };
        if self.needs_rows() {
            tolerance.check_rows(definition, own)?;
        }
        let (sealed, mut activation) =
            (client.seal(definition).await.map_err(failed(definition))?, Activation::default());
        activation.generations.push((definition.id, Some(sealed.position)));
        client.change_generation(&GenerationCommand::Switch(activation)).await.map_err(failed(definition))?;
        for (node, why) in client.unconfirmed_nodes(CONFIRM_LIMIT).await.unwrap_or_default() {
            self.notes.push(format!("node {node} may serve the earlier rows until it catches up ({why})"));
        }
        Ok(Some(replaced))
    }

    /// Whether the cluster or another command has removed the staged generation.
    pub async fn was_discarded(&self) -> bool {
        let Some(group) = self.staged.as_ref().map(Group::definition) else { return false };
        let found = stoa_env::timeout(CONFIRM_LIMIT, self.current.client().generations(&group.full_name())).await;
        matches!(found, Ok(Ok(of)) if of.staged.iter().chain([&of.current]).all(|one| one.id != group.id))
    }

    /// If this fails, the cluster discards the generation later.
    pub async fn discard(&self) {
        if let Some(staged) = &self.staged {
            _ = staged.client().change_generation(&GenerationCommand::Discard(staged.definition().id)).await;
        }
    }

    pub async fn release(self) {
        self.lease.release().await;
    }

    /// The start of the run that makes this one unnecessary.
    async fn done_before(&mut self, generations: &Generations, request: &LoadRequest, fill: Fill) -> Option<i64> {
        let same = *generations.switches.iter().rfind(|switch| {
            (switch.fill.cause, switch.fill.input) == (fill.cause, fill.input)
                && generations.keeps(switch.to, switch.at_us)
        })?;
        if let Some(name) = &request.name {
            let later = LaterLoads::find(&self.current, (name, fill.input), same.at_us).await;
            if later == LaterLoads::WithSameName {
                return None;
            }
            let is_overwritten = later != LaterLoads::None || replaced_since(Some(generations), same.at_us);
            self.notes.extend(is_overwritten.then(LaterLoads::note));
            return Some(same.fill.started_us);
        }
        let group = self.current.definition();
        // Rows that were skipped for being in the future may be valid now.
        let depends_on_time =
            renews_ttl(group, request.at_us) || (request.on_bad == OnBad::Skip && group.event_time.is_some());
        let is_done = (same.to, FILL_SCHEMA + 1) == (group.id, group.schema_version)
            && generations.staged.is_none()
            && !depends_on_time
            && self.current.recent_writes(0).await?.iter().all(|recent| recent.has_only_fill);
        is_done.then_some(same.fill.started_us)
    }

    async fn stage(&mut self, before: &Generations, request: &LoadRequest, mut fill: Fill) -> Result<(), LoadFailure> {
        let (client, group, name) = (self.current.client(), self.current.definition(), before.name.to_string());
        let earlier = before.staged.as_ref().and_then(|staged| Some((staged.id, staged.fill?)));
        let mut resumes = false;
        if let Some((id, earlier)) = earlier.filter(|(_, of)| (of.cause, of.input) == (fill.cause, fill.input)) {
            let is_aged = group.ttl.is_some_and(|ttl| self.started_us - earlier.started_us > ttl.after_us / TTL_PARTS);
            // The rows of another load were copied, but this later command is meant to replace them.
            let loads = client.loads(&name).await.map_err(failed(group))?.loads;
            let is_other = |load: &Load| load.identity != fill.input || load.mode != LoadMode::Replace;
            let is_overtaken = loads.iter().any(|load| load.started_us > earlier.started_us && is_other(load));
            resumes = !(is_overtaken || (is_aged && renews_ttl(group, request.at_us)));
            if !resumes {
                client.change_generation(&GenerationCommand::Discard(id)).await.map_err(failed(group))?;
            }
        }
        // A rollback from history keeps all Kafka records, with their offsets.
        if !resumes && fill.cause == Cause::Replace {
            await_checkpoints(&self.current).await?;
            fill.data_as_of_us = client.cluster_time_us().await;
        }
        let staged = client.stage_load(group, fill).await.map_err(failed(group))?;
        let fill = client.generations(&name).await.map_err(failed(group))?.staged.and_then(|staged| staged.fill);
        self.started_us = fill.map_or(self.started_us, |fill| fill.started_us);
        self.is_resumed = earlier.is_some_and(|(id, _)| id == staged.id);
        if self.is_resumed {
            self.notes
                .push(format!("this resumes a replacement, and keeps the writes since {}", timestamp(self.started_us)));
        }
        self.staged = Some(client.group_of(staged));
        Ok(())
    }
}

/// Reads return no row with an earlier event time.
pub(super) fn served_from_us(group: &FeatureGroup, now_us: i64) -> i64 {
    if group.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast) {
        i64::MIN
    } else {
        group.expired_before(now_us)
    }
}

async fn live_rows<T: Transport>(group: &Group<T>) -> Result<u64, LoadFailure> {
    // Every row is older than the lowest TTL.
    group.count_rows(group.definition().ttl.map(|_| i64::MIN)).await.map_err(LoadFailure::Group)
}

fn has_same_columns(a: &FeatureGroup, b: &FeatureGroup) -> bool {
    let features = |of: &FeatureGroup| Vec::from_iter(of.live_features().map(|(at, of)| (at, of.name.clone(), of.ty)));
    (&a.entity.keys, &a.event_time, features(a)) == (&b.entity.keys, &b.event_time, features(b))
}

/// Renewed in the background until it is dropped.
pub(super) struct Lease {
    held: oneshot::Sender<()>,
    task: JoinHandle<Option<Result<(), AdminError>>>,
}

impl Lease {
    pub async fn release(self) {
        drop(self.held);
        _ = self.task.await;
    }

    pub async fn take<T: Transport>(client: &Client<T>, group: &str) -> Result<Self, AdminError> {
        let (client, name) = (client.clone(), FullName::parse("the name of a feature group", group)?);
        let ((held, released), (taken, is_taken)) = (oneshot::channel(), oneshot::channel());
        let wait = async move {
            _ = taken.send(());
            _ = released.await;
        };
        let task = spawn("load: lease", async move { client.holding(vec![name], wait).await });
        match is_taken.await {
            Ok(()) => Ok(Self { held, task }),
            Err(_) => Err(task.await.ok().flatten().and_then(Result::err).expect("only an error ends the task early")),
        }
    }
}
