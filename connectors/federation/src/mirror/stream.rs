//! One attempt of a mirror: it claims a writer epoch, and follows the change stream from its checkpoint.
//!
//! Any failure ends the attempt. The next one claims a new epoch, so that no delayed write can follow newer ones.
//! Repeating the changes since the checkpoint is harmless, because they are applied in their original order.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa_client::{After, Change, ChangePosition, Changes, ChangesError, GroupWriter, WriterOptions};
use stoa_env::{BootTime, Clock, Entropy, OsEntropy, RealClock, RealTransport};
use stoa_protocol::change_stream::HOLD_BYTES_MAX;
use stoa_protocol::federation::{FederationCommand, MirrorCheckpoint, ProgressRequest, mirror_consumer};
use stoa_protocol::message::Caller;
use stoa_protocol::{DecodeError, RowBatch};
use tokio::sync::Semaphore;

use super::Job;
use super::scan::Suspects;
use crate::{Agent, Client, PAUSE, now_us};

/// The changes that are written together. It bounds the memory of a mirror that is catching up.
const ROUND_BYTES: usize = 2 << 20;
/// A round also ends after this long, so that a steady trickle is not held back.
const ROUND_LIMIT: Duration = Duration::from_millis(20);
/// How often the checkpoint is stored. An idle mirror stores only its age, and less often.
const SAVE_EVERY: Duration = Duration::from_secs(2);
const SAVE_IDLE_EVERY: Duration = Duration::from_secs(30);
/// It covers an election.
const DEADLINE: Duration = Duration::from_secs(10);

pub(super) struct Stream<'a> {
    agent: &'a Agent,
    pub job: &'a Job,
    pub source: Client,
    /// It writes in this attempt's epoch.
    pub local: Client,
    pub changes: Changes<RealTransport>,
    pub checkpoint: MirrorCheckpoint,
    /// The number of gaps so far. Each restarts the scan.
    pub gaps: u64,
    pub suspects: Suspects,
    writer: GroupWriter<RealTransport>,
    consumer: String,
    saved: (BootTime, ChangePosition),
}

impl<'a> Stream<'a> {
    pub async fn open(agent: &'a Agent, job: &'a Job, source: Client) -> anyhow::Result<Self> {
        let caller = |project| Caller { project, principal: String::new() };
        let (source, group, name) =
            (source.on_behalf(caller(job.features.fingerprint())), job.group.id, job.group.full_name());
        let state = agent.state();
        let consumer =
            mirror_consumer(&state.catalog.federation().context("the cluster has left its federation")?.name);
        source.register_follower(&name, &consumer, HOLD_BYTES_MAX, DEADLINE).await?;
        let now = source.scan(&name).await?.position().clone();

        let epoch = agent.data.federate(&FederationCommand::Claim(group)).await?.id;
        let incarnation = state.map.set(job.group.set).context("the feature group has no partitions")?.incarnation;
        let saved = agent.data.agent_progress(&ProgressRequest::Load(group)).await?;
        let mut checkpoint = MirrorCheckpoint {
            group,
            epoch,
            incarnation,
            ttl: job.group.ttl,
            features: job.features.clone(),
            position: now.clone(),
            scan_from: Some(0),
            complete_us: saved.as_ref().and_then(|saved| saved.complete_us),
        };
        // After a recovery of either cluster, a restore or a move, the rows have to be compared again.
        if let Some(saved) = saved.filter(|saved| (saved.incarnation, &saved.features) == (incarnation, &job.features))
            && saved.ttl == job.group.ttl
            && saved.position.check_leads_to(&now, &source.repartitions().await?).is_ok()
            // Changes after the checkpoint may have been written here, and then rolled back in the source.
            && [now.timeline(), Default::default()].contains(&saved.position.timeline())
            && now.has_reached(&saved.position)
        {
            checkpoint = MirrorCheckpoint { epoch, ..saved };
        }
        let changes = source.changes(&name, After::Position(checkpoint.position.clone())).await?;
        let (ours, theirs) = (&job.group, changes.definition());
        let has_same_names = ours.features.iter().zip(&theirs.features).all(|(one, other)| one.name == other.name);
        ensure!(has_same_names && ours.entity == theirs.entity, "the source has a different definition");

        let local = agent.data.on_behalf(caller(epoch.to_string()));
        let options = WriterOptions { deadline: DEADLINE, session: Some(OsEntropy.next_u128()), ..Default::default() };
        let writer = local.group_of(job.group.clone()).writer(&[], options)?;
        let (saved, suspects) = ((RealClock.boot(), now), Suspects::default());
        let mut stream =
            Self { agent, job, source, local, changes, checkpoint, gaps: 0, suspects, writer, consumer, saved };
        // Before any write: the previous checkpoint may be for other features.
        stream.save().await?;
        Ok(stream)
    }

    pub async fn run(mut self, scans: &Semaphore) -> anyhow::Result<Infallible> {
        let (group, mut is_ready, mut drained) = (self.job.group.id, false, None);
        loop {
            if self.checkpoint.scan_from.is_some() {
                match scans.try_acquire() {
                    Ok(_permit) => Box::pin(self.scan()).await?,
                    Err(_) => _ = self.apply_changes(PAUSE).await?,
                }
                continue;
            }
            if !std::mem::replace(&mut is_ready, true) {
                let ready = ((group, self.checkpoint.epoch), self.job.features.clone());
                self.agent.data.federate(&FederationCommand::Ready(ready)).await?;
            }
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

    /// Writes the changes that have arrived, after waiting up to `wait` for the first. Returns whether the round was full.
    pub async fn apply_changes(&mut self, mut wait: Duration) -> anyhow::Result<bool> {
        let (mut batches, mut bytes, mut first) = (Vec::new(), 0, None);
        let mut oldest_us = i64::MAX;
        while bytes < ROUND_BYTES && first.is_none_or(|at| RealClock.boot().since(at) < ROUND_LIMIT) {
            match self.changes.next(std::mem::take(&mut wait)).await {
                Ok(Some(Change::Batch { batch, .. })) => {
                    first.get_or_insert(RealClock.boot());
                    (bytes, oldest_us) = (bytes + batch.rows.bytes().len(), oldest_us.min(batch.stamp_us));
                    batches.push(batch.rows);
                }
                Ok(Some(Change::Gap { .. })) => (self.checkpoint.scan_from, self.gaps) = (Some(0), self.gaps + 1),
                Ok(None) | Err(ChangesError::Unavailable(_)) => break,
                Err(error) => return Err(error.into()),
            }
        }
        let heard_us = self.changes.silence().map(|silence| now_us() - silence.as_micros() as i64);
        self.write(&batches).await?;
        self.checkpoint.position.clone_from(self.changes.position());
        if let Some(heard_us) = heard_us.filter(|_| self.checkpoint.scan_from.is_none()) {
            self.checkpoint.complete_us = Some(heard_us.min(oldest_us));
        }
        self.report()?;
        let is_idle = self.saved.1 == self.checkpoint.position;
        if RealClock.boot().since(self.saved.0) >= if is_idle { SAVE_IDLE_EVERY } else { SAVE_EVERY } {
            self.save().await?;
        }
        Ok(bytes >= ROUND_BYTES)
    }

    pub async fn save(&mut self) -> anyhow::Result<()> {
        self.agent.data.agent_progress(&ProgressRequest::Save(self.checkpoint.clone())).await?;
        self.saved = (RealClock.boot(), self.checkpoint.position.clone());
        // If this fails, the source retains more of its log until the next checkpoint.
        _ = self.source.release_changes(&self.consumer, &self.checkpoint.position, PAUSE).await;
        Ok(())
    }

    async fn write(&mut self, batches: &[RowBatch]) -> anyhow::Result<()> {
        let newer = |_: DecodeError| anyhow::anyhow!("the source has a newer schema than this cluster");
        let batches = RowBatch::repack(batches, &self.job.group).map_err(newer)?;
        batches.iter().for_each(|batch| self.suspects.note_written(batch));
        for written in self.writer.write_batches(&batches).await? {
            written.result.context("writing to the mirror")?;
        }
        Ok(())
    }

    /// The available partitions go on while others are stalled. If all are, the source may have new addresses.
    fn report(&self) -> anyhow::Result<()> {
        let (stalled, all) = (self.changes.stalled().len(), self.checkpoint.position.ranges.len());
        let problem = || format!("{stalled} of {all} partitions of cluster {} are unavailable", self.job.source);
        ensure!(stalled < all, problem());
        let incarnation = self.agent.state().map.set(self.job.group.set).map(|set| set.incarnation);
        ensure!(incarnation == Some(self.checkpoint.incarnation), "this cluster was recovered");
        self.agent.update_mirror(self.job.group.id, |report| {
            (report.scan_from, report.complete_us) = (self.checkpoint.scan_from, self.checkpoint.complete_us);
            if stalled > 0 || self.changes.silence().is_some() {
                report.problem = (stalled > 0).then(problem);
            }
        });
        Ok(())
    }

    /// The ID of the promotion that moves the group's project to this cluster.
    fn promotion(&self) -> Option<u64> {
        let catalog = &self.agent.state().catalog;
        let promotion = catalog.promotion(&self.job.group.project)?;
        (promotion.to == catalog.federation()?.name).then_some(promotion.id)
    }

    async fn drain(&mut self, promotion: u64) -> anyhow::Result<()> {
        let partitions = self.source.committed_position(self.changes.definition()).await?;
        let end = self.source.fence(partitions, promotion).await.context("fencing the source")?;
        self.changes.hurry_to(end.clone());
        while !self.checkpoint.position.has_reached(&end) {
            // The home cluster cancels a promotion that takes too long.
            ensure!(self.promotion() == Some(promotion), "the promotion was cancelled");
            self.apply_changes(ROUND_LIMIT).await?;
        }
        Ok(())
    }
}
