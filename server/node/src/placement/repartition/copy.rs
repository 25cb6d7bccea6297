//! Copies the rows of a source partition to its targets, through their logs.
//!
//! 1. Each round sends what has changed since the last round that all targets have completed. The first sends all rows.
//! 2. After a small round, or a quick one that follows many, the source reports to the metadata group. Once all sources
//!    have reported, each is *sealed*: it rejects writes.
//! 3. After a final round, the source *retires*, because the targets may now take over at any moment, and reports
//!    again. The metadata group then switches to the targets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt};
use stoa_env::{Channel, planted};
use stoa_protocol::codec::Wire;
use stoa_protocol::message::Kind;
use stoa_protocol::repartition::{Part, Repartition, Stage, TransferRequest};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, LogIndex, NodeId, PartitionId, PartitionSetId};
use stoa_raft::{COMMAND_BYTES_MAX, CallError, PartitionMachine};
use stoa_store::{Command, Export, ExportPart, Finish, RepartitionStep, Round};

use super::SEALED_MAX;
use crate::context::{LOOP_INTERVAL, PEER_TIMEOUT, lock};
use crate::placement::Placement;
use crate::replicas::HostedReplica;

/// After a round of at most this size, the next round is short enough that writes can be blocked during it.
const SMALL_BYTES: usize = 1 << 20;
/// After this many rounds, the source is sealed as soon as a round is quick, whatever the round's size.
const ROUNDS_USUAL: u32 = 8;
/// The most rounds of a copy. Even if each is only a seventh shorter than the last, this many get from a minute to
/// under a second.
const ROUNDS_MAX: u32 = 32;
/// The chunks that are sent concurrently, 1 MiB in total. Waiting for their commits paces the copy.
const CHUNKS_IN_FLIGHT: usize = 4;
/// The most attempts to send one chunk. With their pauses they outlast an election, because repeating the first round
/// is expensive.
const ATTEMPTS_MAX: usize = 60;
/// The pause between the rounds of a source that waits for the other source of a merge.
const WAIT: Duration = Duration::from_millis(200);
/// The value of `copied_through` for a target that has received everything.
const ALL: LogIndex = LogIndex(u64::MAX);

struct Copier<'a> {
    placement: &'a Placement,
    source: &'a HostedReplica,
    plan: Repartition,
    /// For each target, the source index up to which it has all rows.
    copied_through: Vec<LogIndex>,
    /// Schemas that all targets have.
    sent_schemas: BTreeSet<(FeatureGroupId, u32)>,
    /// The last known leader of each target.
    leaders: Mutex<BTreeMap<PartitionId, NodeId>>,
}

impl Placement {
    /// Runs the remaining steps above for a source partition that this node leads. `id` identifies the split or merge.
    pub(super) async fn copy(&self, source: &HostedReplica, id: PartitionSetId) -> Result<(), ErrorBody> {
        let partition = source.replica.partition();
        let plan = active_plan(self, id)?;
        self.propose_transfer(source, RepartitionStep::Begin(id.0)).await?;
        let mut copier = Copier {
            placement: self,
            source,
            plan,
            copied_through: Vec::new(),
            sent_schemas: BTreeSet::new(),
            leaders: Mutex::default(),
        };
        copier.copied_through =
            copier.send_to_all(|_| RepartitionStep::Mark(Round { source: partition, as_of: LogIndex(0) })).await?;
        let mut states = self.ctx.state.subscribe();
        for rounds in 1.. {
            let start = self.ctx.now();
            let (Finish { round, .. }, bytes) = copier.round().await?;
            let took = self.ctx.now().since(start);
            let query = Round { as_of: LogIndex(0), ..round };
            copier.copied_through = copier
                .send_to_all(|at| RepartitionStep::Mark(if copier.copied_through[at] == ALL { query } else { round }))
                .await?;
            let plan = active_plan(self, id)?;
            if plan.stage() == Stage::Copying && !may_seal(rounds, bytes, took)? {
                continue;
            }
            if plan.source(partition).is_some_and(|(_, stage)| *stage == Stage::Copying) {
                self.report_stage(id, partition, Stage::Sealing, Vec::new()).await?;
            }
            let is_due = states.wait_for(|state| state.repartition(id).is_none_or(|of| of.stage() > Stage::Copying));
            if stoa_env::timeout(WAIT, is_due).await.is_ok() {
                break;
            }
        }
        active_plan(self, id)?;
        let sealed = self.propose_transfer(source, RepartitionStep::Seal(id.0)).await?;
        let (finish, _) = copier.round().await?;
        let finished = copier.send_to_all(|_| RepartitionStep::Finish(finish.clone()));
        let (opened, _) = try_join(finished, self.propose_transfer(source, RepartitionStep::Retire(id.0))).await?;
        self.report_stage(id, partition, Stage::Switched, [vec![sealed], opened].concat()).await?;
        tracing::info!(partition = partition.0, "copied the partition's rows to the partitions that replace it");
        Ok(())
    }
}

/// Whether writes may be blocked for another round like the last. Fails if the copy cannot catch up with the writes.
fn may_seal(rounds: u32, bytes: usize, took: Duration) -> Result<bool, ErrorBody> {
    match rounds {
        _ if bytes <= SMALL_BYTES => Ok(true),
        ..ROUNDS_MAX => Ok(rounds >= ROUNDS_USUAL && took <= SEALED_MAX / 4),
        _ if took < SEALED_MAX => Ok(true),
        _ => Err(ErrorBody::new(ErrorCode::TooLarge, "rows are written faster than they can be copied")),
    }
}

fn active_plan(placement: &Placement, id: PartitionSetId) -> Result<Repartition, ErrorBody> {
    let plan = placement.ctx.state().repartition(id).filter(|of| !of.has_switched()).cloned();
    plan.ok_or_else(|| ErrorBody::new(ErrorCode::NotFound, format!("split or merge {id} is no longer in progress")))
}

impl Copier<'_> {
    /// Sends the rows that the targets lack. Returns the command that would finish the copy at this point, and the
    /// bytes sent.
    async fn round(&mut self) -> Result<(Finish, usize), ErrorBody> {
        let mut export = self.export().await?;
        let (finish, mut bytes, mut sent_schemas) = (export.finish(self.plan.sources.len() as u8), 0, Vec::new());
        let mut sent = FuturesUnordered::new();
        let is_left_out = planted!(MergeOneHalf) && self.plan.sources[0].0.partition != self.source.replica.partition();
        while let Some(part) = self.placement.ctx.background().run_unpaced(|| export.next()) {
            match part.map_err(|error| ErrorBody::new(ErrorCode::ReplicaOut, error.to_string()))? {
                ExportPart::Group(group) if !self.sent_schemas.contains(&(group.id, group.schema_version)) => {
                    sent_schemas.push((group.id, group.schema_version));
                    let (command, targets) =
                        (Command::Define(group).encode(), self.plan.targets.iter().zip(&self.copied_through));
                    let lacking = targets.filter(|(_, copied_through)| **copied_through != ALL);
                    try_join_all(lacking.map(|(target, _)| self.send(target, command.clone()))).await?;
                }
                ExportPart::Rows(at, import) if self.copied_through[at] != ALL && !is_left_out => {
                    let size = import.rows.len();
                    bytes += size;
                    sent.push(self.send(&self.plan.targets[at], self.entry(RepartitionStep::Rows(import))));
                    // Only the first round is rate-limited. Later ones race against writes, and the last blocks them.
                    if self.copied_through[at] == LogIndex(0) {
                        let mut quota = Box::pin(self.placement.ctx.env.wait_to_send(size));
                        loop {
                            tokio::select! {
                                biased;
                                Some(done) = sent.next() => { done?; }
                                () = &mut quota => break,
                            }
                        }
                    }
                    if sent.len() == CHUNKS_IN_FLIGHT {
                        sent.next().await.transpose()?;
                    }
                }
                _ => tokio::task::yield_now().await,
            }
        }
        sent.try_collect::<Vec<_>>().await?;
        self.sent_schemas.extend(sent_schemas);
        Ok((finish, bytes))
    }

    async fn export(&self) -> Result<Export, ErrorBody> {
        let (state, source) = (self.placement.ctx.state(), self.source.replica.partition());
        let after = self.copied_through.iter().copied().min().unwrap_or_default();
        let targets = self.plan.targets.iter().map(Part::hashes).collect();
        let export = move |machine: &PartitionMachine| {
            machine.partition().export(source, after, targets, |group| !state.is_deleted(group))
        };
        self.source.replica.query_machine(export).await
    }

    /// Sends each target the step that `transfer` returns for its position in the plan. Returns the targets' results.
    async fn send_to_all(&self, transfer: impl Fn(usize) -> RepartitionStep) -> Result<Vec<LogIndex>, ErrorBody> {
        let targets = self.plan.targets.iter().enumerate();
        let sent: Vec<_> = targets.map(|(at, target)| self.send(target, self.entry(transfer(at)))).collect();
        try_join_all(sent).await
    }

    /// Encodes a command with the source's time, so that a target's time is never behind it.
    fn entry(&self, transfer: RepartitionStep) -> Bytes {
        let stamp_us = self.placement.clock.stamp(self.source).us.max(self.source.view.reader().time_us());
        Command::Repartition { stamp_us, transfer }.encode()
    }

    /// Sends a command with retries. All of these commands are idempotent.
    async fn send(&self, target: &Part, command: Bytes) -> Result<LogIndex, ErrorBody> {
        if command.len() > COMMAND_BYTES_MAX {
            let message =
                format!("a row of {} bytes is too large to copy; the limit is {COMMAND_BYTES_MAX}", command.len());
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let request = TransferRequest { partition: target.partition, command: command.into() };
        let (mut attempts, mut hint) = (0, None);
        loop {
            attempts += 1;
            let to = hint.take().map_or_else(|| self.leader_of(target.partition, attempts), Ok)?;
            let error = match self.call(to, &request).await {
                Ok(response) => {
                    lock(&self.leaders).insert(target.partition, to);
                    return Ok(response);
                }
                Err(error) => error,
            };
            lock(&self.leaders).remove(&target.partition);
            let is_final =
                error.code == ErrorCode::MemoryFull || error.code.class() == stoa_protocol::ErrorClass::Reject;
            if is_final || attempts == ATTEMPTS_MAX || !self.source.replica.is_leader() {
                return Err(error);
            }
            hint = error.leader.filter(|leader| *leader != to);
            if hint.is_none() {
                stoa_env::sleep(LOOP_INTERVAL).await;
            }
        }
    }

    /// The known leader of a target, or else each of its replicas in turn.
    fn leader_of(&self, target: PartitionId, attempt: usize) -> Result<NodeId, ErrorBody> {
        active_plan(self.placement, self.plan.id)?;
        let known = lock(&self.leaders).get(&target).copied();
        let here = self
            .placement
            .table
            .hosted(target)
            .map(|hosted| hosted.replica.live_leader().unwrap_or(self.placement.ctx.info.id));
        let state = self.placement.ctx.state();
        let in_turn = || state.map.partition(target).map(|of| of.replicas[(attempt - 1) % of.replicas.len()].node);
        let to = here.filter(|_| !attempt.is_multiple_of(4)).or(known).or_else(in_turn);
        to.ok_or_else(|| ErrorBody::new(ErrorCode::NotFound, format!("there is no partition {target}")))
    }

    async fn call(&self, to: NodeId, request: &TransferRequest) -> Result<LogIndex, ErrorBody> {
        if to == self.placement.ctx.info.id {
            return self.placement.handle_repartition_command(request.clone(), PEER_TIMEOUT).await;
        }

        match self.placement.ctx.call(to, Channel::Snapshot, Kind::Transfer, request, PEER_TIMEOUT).await {
            Ok(response) => Ok(LogIndex::from_bytes(&response)?),
            Err(CallError::Refused(error)) => Err(error),
            Err(error) => Err(ErrorBody::new(ErrorCode::NoQuorum, error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_not_paused_for_a_round_that_would_take_too_long() {
        let after = |rounds, mib: usize, seconds| may_seal(rounds, mib << 20, Duration::from_secs(seconds)).ok();
        assert_eq!([after(1, 1, 9), after(8, 50, 1), after(32, 300, 3)], [Some(true); 3]);
        assert_eq!([after(7, 50, 1), after(8, 300, 3), after(31, 900, 9)], [Some(false); 3]);
        assert_eq!(after(32, 900, 9), None);
    }
}
