//! One attempt of a mirror: it claims a writer epoch, and follows the change stream from its checkpoint.
//!
//! Any failure ends the attempt. The next one claims a new epoch, so that no delayed write can follow newer ones.
//! Repeating the changes since the checkpoint is harmless, because they are applied in their original order.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa_client::{After, Change, ChangePosition, Changes, ChangesError, GroupWriter, WriterOptions};
use stoa_env::{BootTime, Transport, planted};
use stoa_protocol::change_stream::RETAINED_BYTES_MAX;
use stoa_protocol::federation::{FederationCommand, MirrorCheckpoint, ProgressRequest, mirror_consumer};
use stoa_protocol::message::Caller;
use stoa_protocol::offline::Unserved;
use stoa_protocol::{DecodeError, FeatureGroup, RowBatch};
use tokio::sync::Semaphore;

use super::Job;
use super::barrier::Barrier;
use super::generation::check_schema;
use super::late_events::Replayed;
use super::scan::Suspects;
use crate::records::is_flushed;
use crate::{Agent, Client, PAUSE};

/// The changes that are written together. It bounds the memory of a mirror that is catching up.
const ROUND_BYTES: usize = 2 << 20;
/// A round also ends after this long, so that a steady trickle is not held back.
pub(super) const ROUND_LIMIT: Duration = Duration::from_millis(20);
/// How often the checkpoint is stored. An idle mirror stores only its age, and less often.
const SAVE_EVERY: Duration = Duration::from_secs(2);
const SAVE_IDLE_EVERY: Duration = Duration::from_secs(30);
/// Long enough to outlast an election.
const DEADLINE: Duration = Duration::from_secs(10);

pub(super) struct Stream<'a, T: Transport> {
    pub agent: &'a Agent<T>,
    pub job: &'a Job,
    /// The generation that is written: the current one, or a staged one.
    pub group: FeatureGroup,
    pub source: Client<T>,
    /// It writes in this attempt's epoch.
    pub local: Client<T>,
    pub changes: Changes<T>,
    pub checkpoint: MirrorCheckpoint,
    /// The number of gaps so far. Each restarts the scan.
    pub gaps: u64,
    pub suspects: Suspects,
    pub barrier: Barrier,
    writer: GroupWriter<T>,
    consumer: String,
    is_offline: bool,
    /// The newest schema version of the source that is known to fit.
    checked: u32,
    saved: (BootTime, ChangePosition),
    /// A position after all changes up to the checkpoint, without the entries of others that have followed them.
    last_change: ChangePosition,
}

impl<'a, T: Transport> Stream<'a, T> {
    pub async fn open(agent: &'a Agent<T>, job: &'a Job, source: Client<T>) -> anyhow::Result<Self> {
        let (state, name) = (agent.state(), &job.name);
        let cluster = &state.catalog.federation().context("the cluster has left its federation")?.name;
        let consumer = mirror_consumer(cluster);
        source.register_consumer(name, &consumer, RETAINED_BYTES_MAX, DEADLINE).await?;
        let scan = source.scan_stored(name).await?;
        let now = scan.position().clone();
        Box::pin(agent.protect_last_copy(job, &source, &scan)).await?;
        let group = Box::pin(agent.choose_generation(job, &source, &scan)).await?;
        let features = state.catalog.features_at(cluster, &group);
        let caller = |project| Caller { project, principal: String::new() };
        let source = source.on_behalf(caller(state.catalog.mirror_fingerprint(&features, &group)));

        let epoch = agent.data.federate(&FederationCommand::Claim(group.id)).await?.id;
        let incarnation = state.map.set(group.set).context("the feature group has no partitions")?.incarnation;
        let saved = agent.data.agent_progress(&ProgressRequest::Load(group.id)).await?;
        let mut checkpoint = MirrorCheckpoint {
            group: group.id,
            epoch,
            incarnation,
            ttl: group.ttl,
            features: features.clone(),
            position: now.clone(),
            scan_from: Some(0),
            complete_us: saved.as_ref().and_then(|saved| saved.complete_us),
        };
        // After a recovery of either cluster, a restore or a move, the rows have to be compared again.
        if let Some(saved) = saved.filter(|saved| (saved.incarnation, &saved.features) == (incarnation, &features))
            && saved.ttl == group.ttl
            && saved.position.check_leads_to(&now, &source.repartitions().await?).is_ok()
            // Changes after the checkpoint may have been written here, and then rolled back in the source.
            && [now.timeline(), Default::default()].contains(&saved.position.timeline())
            && now.has_reached(&saved.position)
        {
            checkpoint = MirrorCheckpoint { epoch, ..saved };
            if planted!(MirrorSkipsBacklog) {
                checkpoint.position = now.clone();
            }
        }
        let changes = source.changes(name, After::Position(checkpoint.position.clone())).await?;
        check_schema(&group, changes.definition())?;

        let local = agent.data.on_behalf(caller(epoch.to_string()));
        let options =
            WriterOptions { deadline: DEADLINE, session: Some(agent.entropy.next_u128()), ..Default::default() };
        let writer = local.group_of(group.clone()).writer(&[], options)?;
        let (saved, suspects) = ((agent.clock.boot(), now), Suspects::default());
        let mut stream = Self {
            is_offline: state.catalog.is_offline(&group),
            agent,
            job,
            group,
            source,
            local,
            changes,
            last_change: checkpoint.position.clone(),
            checkpoint,
            gaps: 0,
            suspects,
            barrier: Barrier::default(),
            writer,
            consumer,
            checked: 0,
            saved,
        };
        // Before any write: the previous checkpoint may be for other features.
        stream.save().await?;
        Ok(stream)
    }

    pub async fn run(&mut self, scans: &Semaphore) -> anyhow::Result<Infallible> {
        if self.is_staged() {
            return Box::pin(self.fill_and_switch(scans)).await;
        }
        let (group, mut drained) = (self.job.id, None);
        self.fill(scans).await?;
        if self.agent.state().catalog.check_readable(group, &[]).is_err() {
            // A replica that is behind would report the last rows as missing.
            self.local.wait_for_replicas(&self.local.committed_position(&self.group).await?).await;
        }
        self.make_readable().await?;
        loop {
            self.fill(scans).await?;
            if self.agent.state().unserved(&self.group) == Some(Unserved::Unfilled) {
                Box::pin(self.finish_refill()).await?;
            }
            self.serve_barrier().await?;
            match self.promotion().filter(|promotion| drained != Some(*promotion)) {
                Some(promotion) => {
                    Box::pin(self.drain(promotion)).await?;
                    drained = self.checkpoint.scan_from.is_none().then_some(promotion);
                    self.agent.update_mirror(group, |report| report.drained = drained);
                }
                None => _ = self.apply_changes(PAUSE).await?,
            }
        }
    }

    pub fn is_staged(&self) -> bool {
        self.group.id != self.job.id
    }

    /// Returns once no scan is pending.
    pub async fn fill(&mut self, scans: &Semaphore) -> anyhow::Result<()> {
        while self.checkpoint.scan_from.is_some() {
            self.barrier.withdraw();
            match scans.try_acquire() {
                Ok(_permit) => Box::pin(self.scan()).await?,
                Err(_) => _ = self.apply_changes(PAUSE).await?,
            }
        }
        Ok(())
    }

    pub async fn make_readable(&self) -> anyhow::Result<()> {
        let ready = ((self.group.id, self.checkpoint.epoch), self.checkpoint.features.clone());
        Ok(self.agent.data.federate(&FederationCommand::Ready(ready)).await.map(drop)?)
    }

    /// Checks that rows of a schema version of the source can be applied by position.
    pub fn check_source(&self, theirs: &FeatureGroup, schema_version: u32) -> anyhow::Result<()> {
        ensure!(theirs.id == self.checkpoint.position.group, "the source has replaced its rows");
        ensure!(theirs.schema_version >= schema_version, "the source's catalog is behind its rows");
        check_schema(&self.group, theirs)
    }

    /// Writes the changes that have arrived, after waiting up to `wait` for the first. Returns whether the round was full.
    pub async fn apply_changes(&mut self, mut wait: Duration) -> anyhow::Result<bool> {
        let (mut batches, mut bytes, mut first) = (Vec::new(), 0, None);
        let (mut oldest_us, gaps, mut last_change) = (i64::MAX, self.gaps, self.last_change.clone());
        while bytes < ROUND_BYTES && first.is_none_or(|at| self.agent.clock.boot().since(at) < ROUND_LIMIT) {
            let next = tokio::select! {
                biased;
                next = self.changes.next(wait) => next,
                () = self.barrier.requested(), if !wait.is_zero() => break,
            };
            wait = Duration::ZERO;
            match next {
                Ok(Some(Change::Batch { partition, batch })) => {
                    last_change
                        .ranges
                        .iter_mut()
                        .filter(|of| of.partition == partition)
                        .for_each(|of| of.index = batch.index);
                    if batch.rows.schema_version() > self.checked {
                        self.check_source(self.changes.definition(), batch.rows.schema_version())?;
                        self.checked = batch.rows.schema_version();
                    }
                    first.get_or_insert(self.agent.clock.boot());
                    (bytes, oldest_us) = (bytes + batch.rows.bytes().len(), oldest_us.min(batch.stamp_us));
                    batches.push(batch.rows);
                }
                Ok(Some(Change::Gap { .. })) => {
                    // If the source's volumes were reverted, the same version can be another schema.
                    self.check_source(self.changes.definition(), 0)?;
                    (self.checkpoint.scan_from, self.gaps, self.checked) = (Some(0), self.gaps + 1, 0);
                }
                Ok(None) | Err(ChangesError::Unavailable(_)) => break,
                Err(error) => return Err(error.into()),
            }
        }
        let heard_us = self.changes.silence().map(|silence| self.agent.now_us() - silence.as_micros() as i64);
        if self.changes.position().timeline() != self.checkpoint.position.timeline() {
            // The next attempt finds out whether the mirror has rows that the source has lost.
            let was_checked = self.checkpoint.position.timeline() != Default::default();
            ensure!(gaps == self.gaps || !was_checked, "the source may have been rolled back");
            self.checkpoint.position.incarnation = self.changes.position().incarnation;
            self.last_change.incarnation = self.checkpoint.position.incarnation;
            last_change.incarnation = self.last_change.incarnation;
            self.save_locally().await?;
        }
        let has_superseded = self.write(&batches).await?;
        Box::pin(self.reconcile_late_events(Replayed { batches: &batches, oldest_us, has_superseded })).await?;
        self.checkpoint.position.clone_from(self.changes.position());
        let is_exact = gaps == self.gaps && last_change.check_fits(&self.checkpoint.position).is_ok();
        self.last_change = if is_exact { last_change } else { self.checkpoint.position.clone() };
        if let Some(heard_us) = heard_us.filter(|_| self.checkpoint.scan_from.is_none()) {
            self.checkpoint.complete_us = Some(heard_us.min(oldest_us));
        }
        self.report()?;
        let is_idle = self.saved.1 == self.checkpoint.position;
        if self.agent.clock.boot().since(self.saved.0) >= if is_idle { SAVE_IDLE_EVERY } else { SAVE_EVERY } {
            self.save().await?;
        }
        Ok(bytes >= ROUND_BYTES)
    }

    /// The last checkpoint of a move tells an archiver how far the history table must have come.
    pub async fn save_locally(&self) -> anyhow::Result<()> {
        let mut checkpoint = self.checkpoint.clone();
        if self.promotion().is_some() && self.agent.state().catalog.history(self.job.id).is_some() {
            checkpoint.position.clone_from(&self.last_change);
        }
        Ok(self.agent.data.agent_progress(&ProgressRequest::Save(checkpoint)).await.map(drop)?)
    }

    pub async fn save(&mut self) -> anyhow::Result<()> {
        self.save_locally().await?;
        self.saved = (self.agent.clock.boot(), self.checkpoint.position.clone());
        // If this fails, the source retains more of its log until the next checkpoint.
        _ = self.source.acknowledge_changes(&self.consumer, &self.checkpoint.position, PAUSE).await;
        Ok(())
    }

    /// Returns whether newer events or tombstones may have superseded any of the rows.
    pub async fn write(&mut self, batches: &[RowBatch]) -> anyhow::Result<bool> {
        batches.iter().for_each(|batch| self.suspects.note_written(batch));
        if self.group.has_aggregates() && !planted!(MirrorReplaysEvents) {
            return Box::pin(self.copy_changed_rows(batches)).await.map(|()| false);
        }
        let newer = |_: DecodeError| anyhow::anyhow!("the source has a newer schema than this cluster");
        let batches = RowBatch::repack(batches, &self.group).map_err(newer)?;
        let mut has_superseded = false;
        for written in self.writer.write_batches(&batches).await? {
            let answer = written.result.context("writing to the mirror")?;
            // The response to a resent batch does not list its rows.
            has_superseded |= answer.repeated || !answer.older.is_empty();
        }
        Ok(has_superseded)
    }

    /// The available partitions go on while others are stalled. If all are, the source may have new addresses.
    fn report(&self) -> anyhow::Result<()> {
        let (stalled, all) = (self.changes.stalled().len(), self.checkpoint.position.ranges.len());
        let problem = || format!("{stalled} of {all} partitions of cluster {} are unavailable", self.job.source);
        ensure!(stalled < all, problem());
        let incarnation = self.agent.state().map.set(self.group.set).map(|set| set.incarnation);
        ensure!(incarnation == Some(self.checkpoint.incarnation), "this cluster was recovered");
        self.agent.update_mirror(self.job.id, |report| {
            // The lag is that of the rows that are served.
            (report.scan_from, report.complete_us) = match self.is_staged() {
                true => (self.checkpoint.scan_from.or(Some(u64::MAX)), report.complete_us),
                false => (self.checkpoint.scan_from, self.checkpoint.complete_us),
            };
            if stalled > 0 || self.changes.silence().is_some() {
                report.problem = (stalled > 0).then(problem);
            }
        });
        Ok(())
    }

    /// Catches up with a source that was offline-only. It refuses to be scanned until it has been refilled.
    async fn finish_refill(&mut self) -> anyhow::Result<()> {
        ensure!(!self.is_offline, "the feature group is no longer offline-only");
        self.source.scan_stored(&self.job.name).await?.next().await?;
        let end = self.source.committed_position(self.changes.definition()).await?;
        self.changes.catch_up_to(end.clone());
        while !self.checkpoint.position.has_reached(&end) {
            self.apply_changes(ROUND_LIMIT).await?;
        }
        ensure!(self.checkpoint.position.set_incarnation() == end.set_incarnation(), "the source was recovered");
        if self.checkpoint.scan_from.is_none() {
            self.agent.data.finish_refill(&self.local.committed_position(&self.group).await?).await?;
        }
        Ok(())
    }

    /// The ID of the promotion that moves the group's project to this cluster.
    pub fn promotion(&self) -> Option<u64> {
        let catalog = &self.agent.state().catalog;
        let promotion = catalog.promotion(&self.group.project)?;
        (promotion.to == catalog.federation()?.name).then_some(promotion.id)
    }

    async fn drain(&mut self, promotion: u64) -> anyhow::Result<()> {
        let partitions = self.source.committed_position(self.changes.definition()).await?;
        let end = self.source.fence(partitions, promotion).await.context("fencing the source")?;
        self.changes.catch_up_to(end.clone());
        while !self.checkpoint.position.has_reached(&end) && !planted!(PromoteWithoutDrain) {
            // The home cluster cancels a promotion that takes too long.
            ensure!(self.promotion() == Some(promotion), "the promotion was cancelled");
            self.apply_changes(ROUND_LIMIT).await?;
        }
        let is_comparable = self.checkpoint.position.incarnation == end.incarnation;
        ensure!(is_comparable, "the source was restarted or recovered during the promotion");
        // The source sends no rows of an offline-only feature group, so any entry may have been a change.
        if self.is_offline && !Box::pin(is_flushed(end.group, &self.source)).await {
            self.last_change.clone_from(&self.checkpoint.position);
        }
        self.save_locally().await
    }
}
