//! One replica of one group: openraft around our log, machine and network, with the traps of openraft closed.
//!
//! - For [`RaftTiming::silence_after_start`] after a start it neither votes nor campaigns: it may have granted a lease
//!   before, which openraft renews without a margin for drift. A replica that never wrote anything has granted nothing and need not wait.
//! - Messages for another replica id are refused: ids are never reused, so these are of another life.
//! - Proposals, and appends of other replicas that carry commands, are refused for lack of log space before openraft sees
//!   them; afterwards it could only halt. Heartbeats, votes and memberships always go through.
//! - A storage error or a panic in apply halts this group on this node: [`Replica::trouble`] says so, and nothing else
//!   stops.
//! - It does not serve until it has applied what was committed when it started ([`Replica::catch_up`]).

use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::VoteResponse;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{EntryPayload, LinearizerOption, RaftMetrics};
use stoa_env::{BootTime, BoxedDisk, TaskGroup, planted};
use stoa_protocol::message::ReplicaStatus;
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex, NodeId, PartitionId, ReplicaId};

use tokio::sync::{Notify, Semaphore};

use crate::apply_time::ApplyTime;
use crate::budget::{GroupBudget, NodeBudget};
use crate::couriers::Couriers;
use crate::envelope::{RaftAnswer, RaftCall};
use crate::force::ForcedMembership;
use crate::log::{GroupLog, LogSize};
use crate::machine::Machine;
use crate::messages::Appended;
use crate::network::GroupNetwork;
use crate::options::RaftTiming;
use crate::pacing::Pacing;
use crate::pauses::Pauses;
use crate::peers::Peers;
use crate::proposals::{Proposer, Queue};
use crate::rest::Rest;
use crate::runtime::{NodeContext, NodeInstant, with_timing};
use crate::seam::check_seam;
use crate::snapshots::SnapshotStore;
use crate::state_machine::{Builds, StateMachine};
use crate::thawing::thaw;
use crate::transfer::{Announcement, Incoming};
use crate::turns::ApplyTurns;
use crate::types::{Entry, Member, StoaTypes, decode_snapshot_meta};
use crate::vouched::Vouched;
use crate::wal::{RecoveredGroup, Wal, WalError, WalErrorClass};

/// What an entry adds to its command, and the log to each entry of a batch.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 96;

/// Everything a replica needs from its node.
pub struct ReplicaEnvironment {
    /// Files.
    pub disk: BoxedDisk,
    /// The directory of all snapshots.
    pub snapshot_dir: std::path::PathBuf,
    /// The node's log.
    pub wal: Wal,
    /// The way to other nodes.
    pub peers: Peers,
    /// What gathers the calls of all groups to each of them.
    pub couriers: Couriers,
    /// Which of them vouch for this data directory: Raft speaks to no other.
    pub vouched: Vouched,
    /// Clock and chance.
    pub context: NodeContext,
    /// Timing.
    pub timing: RaftTiming,
    /// What proposals may hold, over all groups.
    pub budget: NodeBudget,
    /// One permit for each replica that may hydrate at once.
    pub thawing: Arc<Semaphore>,
    /// Whose turn it is to apply entries.
    pub applying: ApplyTurns,
}

/// One replica of one group.
pub struct Replica {
    partition: PartitionId,
    id: ReplicaId,
    pub(crate) raft: openraft::Raft<StoaTypes, StateMachine>,
    /// Kept, since to ask Raft for a receiver costs more than the look, and loops look at every group.
    metrics: WatchReceiverOf<StoaTypes, RaftMetrics<StoaTypes>>,
    pub(crate) log: GroupLog,
    wal: Wal,
    pub(crate) context: NodeContext,
    pub(crate) timing: RaftTiming,
    pub(crate) rest: Mutex<Rest>,
    /// Notified when it ceases to rest.
    pub(crate) woken: Notify,
    pub(crate) incoming: Incoming,
    /// Proposals pass it; it is closed while leadership is handed over, and while one waits to wake the group.
    pub(crate) door: tokio::sync::RwLock<()>,
    pub(crate) pauses: Pauses,
    pub(crate) pacing: Arc<Pacing>,
    pub(crate) background: stoa_env::Background,
    silent_until: BootTime,
    caught_up: AtomicBool,
    /// The last term in which this replica began to hand its leadership over; 0 for none.
    handed_over: AtomicU64,
    pub(crate) builds: Arc<Builds>,
    pub(crate) apply_time: ApplyTime,
    pub(crate) verdicts: Arc<crate::Verdicts>,
    pub(crate) budget: GroupBudget,
    pub(crate) proposals: Arc<Queue>,
    trouble: OnceLock<String>,
    tasks: TaskGroup,
}

impl Replica {
    /// Starts the replica: newest snapshot, then the log after it, then Raft. `machine` is empty.
    pub async fn start(
        env: &ReplicaEnvironment,
        partition: PartitionId,
        id: ReplicaId,
        machine: impl Machine,
        recovered: &mut RecoveredGroup,
    ) -> std::io::Result<Arc<Self>> {
        Self::start_with(env, partition, id, machine, recovered, None).await
    }

    /// As [`start`](Self::start), with the membership that a recovery has decided, if any.
    pub async fn start_with(
        env: &ReplicaEnvironment,
        partition: PartitionId,
        id: ReplicaId,
        machine: impl Machine,
        recovered: &mut RecoveredGroup,
        forced: Option<ForcedMembership>,
    ) -> std::io::Result<Arc<Self>> {
        let log = GroupLog::new(partition, env.wal.clone(), recovered.clone())?;
        let started = Self::start_boxed(env, partition, id, Box::new(machine), log.clone(), forced).await;
        if started.is_err() {
            *recovered = log.recovered();
        }
        started
    }

    /// Boxed, so that openraft compiles in this crate and not in each caller's.
    fn start_boxed(
        env: &ReplicaEnvironment,
        partition: PartitionId,
        id: ReplicaId,
        machine: Box<dyn Machine>,
        log: GroupLog,
        forced: Option<ForcedMembership>,
    ) -> futures_util::future::BoxFuture<'_, std::io::Result<Arc<Self>>> {
        Box::pin(Self::start_on(env, partition, id, machine, log, forced))
    }

    async fn start_on(
        env: &ReplicaEnvironment,
        partition: PartitionId,
        id: ReplicaId,
        machine: Box<dyn Machine>,
        mut log: GroupLog,
        forced: Option<ForcedMembership>,
    ) -> std::io::Result<Arc<Self>> {
        let (snapshots, mut newest) =
            SnapshotStore::open(env.disk.clone(), Path::new(&env.snapshot_dir), partition, &env.context.bounds).await?;
        let covered = newest.as_ref().map(|handle| &handle.meta);
        check_seam(&env.disk, snapshots.dir(), partition, id, &mut log, covered).await?;
        if let Some(forced) = forced {
            Box::pin(forced.apply(id, &mut log, &snapshots, &mut newest)).await?;
        }
        let untouched = log.is_untouched(id) && newest.is_none();
        let verdicts = machine.verdicts();
        let background = env.budget.background.clone();
        let machine =
            StateMachine::open(machine, snapshots.clone(), newest, env.applying.clone(), background.clone()).await?;
        let (restored, builds, apply_time) = (machine.restored(), machine.builds(), machine.apply_time.clone());
        let pacing = Arc::new(Pacing::new(env, log.clone()));
        let network = GroupNetwork::new(env, partition, id, pacing.clone());
        let pauses = network.pauses.clone();
        let config = env.timing.openraft_config(partition).validate().map_err(std::io::Error::other)?;
        let now = env.context.clock.boot();
        let silence = if untouched || forgets_leases() { Duration::ZERO } else { env.timing.silence_after_start() };
        let raft = env
            .context
            .run(with_timing(
                env.timing,
                id,
                openraft::Raft::new(id.0, Arc::new(config), network, log.clone(), machine),
            ))
            .await
            .map_err(|error| std::io::Error::other(format!("cannot start partition {partition}: {error}")))?;
        pacing.attach(raft.metrics());
        let incoming = Incoming::new(snapshots, log.clone(), &env.context.bounds);
        let replica = Arc::new(Self {
            partition,
            id,
            metrics: raft.metrics(),
            raft,
            log,
            wal: env.wal.clone(),
            context: env.context.clone(),
            timing: env.timing,
            rest: Mutex::new(Rest::new(env.timing, now)),
            woken: Notify::new(),
            incoming,
            door: tokio::sync::RwLock::default(),
            pauses,
            pacing,
            background,
            silent_until: now.plus(silence),
            caught_up: AtomicBool::new(false),
            handed_over: AtomicU64::new(0),
            builds,
            apply_time,
            verdicts,
            budget: GroupBudget::new(partition, env.budget.clone(), &env.context.bounds),
            proposals: Arc::default(),
            trouble: OnceLock::new(),
            tasks: TaskGroup::new(),
        });
        let (queue, raft, context) = (replica.proposals.clone(), replica.raft.clone(), env.context.clone());
        let proposer = Proposer { partition, queue, raft, wal: env.wal.clone(), timing: env.timing };
        replica.tasks.spawn("propose", async move { context.run(proposer.run()).await });
        replica.tasks.spawn("campaign after silence", campaign_after_silence(Arc::downgrade(&replica)));
        replica.tasks.spawn("watch for a halt", watch_for_halt(Arc::downgrade(&replica)));
        replica
            .tasks
            .spawn("thaw the machine", thaw(Arc::downgrade(&replica), restored, env.thawing.clone(), untouched));
        Ok(replica)
    }

    /// The partition.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// This replica's number.
    pub fn id(&self) -> ReplicaId {
        self.id
    }

    /// What Raft has said last of itself. It waits while this is held.
    pub(crate) fn metrics(&self) -> impl Deref<Target = RaftMetrics<StoaTypes>> {
        self.metrics.borrow_watched()
    }

    /// Forms the group of these voters if it has not been formed. Safe to call on several of them, with equal members.
    pub async fn form(&self, members: &[(ReplicaId, NodeId)]) -> Result<(), ErrorBody> {
        if self.is_formed().await {
            return Ok(());
        }
        let members: std::collections::BTreeMap<u64, Member> =
            members.iter().map(|(replica, node)| (replica.0, Member { node: node.0 })).collect();
        self.with_rest(Rest::on_campaign);
        match self.context.run(self.raft.initialize(members)).await {
            Ok(()) | Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(ErrorBody::new(ErrorCode::Halted, error.to_string())),
        }
    }

    /// Whether the group has been formed, as far as this replica knows.
    pub async fn is_formed(&self) -> bool {
        self.ended().is_none() && self.context.run(self.raft.is_initialized()).await.unwrap_or(false)
    }

    /// Whether this replica leads, as far as it knows. For a hint, never for a verdict.
    pub fn leads(&self) -> bool {
        let metrics = self.metrics();
        // The last word of one that has halted names the leader that it knew then, itself maybe.
        metrics.current_leader == Some(self.id.0) && metrics.state == openraft::ServerState::Leader
    }

    /// The node that leads, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        let metrics = self.metrics();
        let leader = metrics.current_leader?;
        metrics.membership_config.membership().get_node(&leader).map(|member| member.node())
    }

    /// The voters, as far as this replica knows.
    pub fn voters(&self) -> Vec<(ReplicaId, NodeId)> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        membership
            .voter_ids()
            .filter_map(|id| membership.get_node(&id).map(|member| (ReplicaId(id), member.node())))
            .collect()
    }

    /// A commit index that a quorum has confirmed after this call began (read index). Only the leader can give one.
    pub async fn barrier(&self, limit: Duration) -> Result<LogIndex, ErrorBody> {
        self.confirm(ConfirmBy::ReadIndex, limit).await
    }

    /// A commit index that covers everything that was acknowledged before this call. Only the leader can give one, after it
    /// has made sure, for this call and no other, that nobody else has been elected. A new leader gives no lower one than
    /// that of its first own entry: before that is committed, it does not know what its predecessor has acknowledged.
    pub async fn confirm(&self, by: ConfirmBy, limit: Duration) -> Result<LogIndex, ErrorBody> {
        self.check_trouble()?;
        self.check_succeeded()?;
        if planted!(StrongReadWithoutQuorum) && self.leads() {
            return Ok(self.status().committed);
        }
        // Once it was in its lease, for as long as it believes that it leads.
        if planted!(CachedLeaseVerdict) && by == ConfirmBy::Lease && self.leads() {
            return Ok(self.status().committed);
        }
        // As if the lease counted from when the answer came, which is up to a heartbeat after it was asked for.
        if planted!(LeaseFromReceiveTime)
            && by == ConfirmBy::Lease
            && let Some(asked) = self.quorum_acked().filter(|_| self.leads())
            && self.context.clock.boot().since(asked) < self.timing.lease_read_age_max() + self.timing.heartbeat
        {
            return Ok(self.status().committed);
        }
        let age_max = match by {
            ConfirmBy::ReadIndex | ConfirmBy::Heartbeat => Duration::ZERO,
            ConfirmBy::Lease => self.timing.lease_read_age_max(),
        };
        // An acknowledgement that is too old is no refusal: a new one is asked for, or comes by itself. Raft waits no longer
        // than the caller.
        let (_waits, may_rest) = self.await_heartbeat();
        let asks = by != ConfirmBy::Heartbeat || may_rest;
        // Those who keep replicas fresh ask by heartbeat, and must not keep a group awake.
        if by != ConfirmBy::Heartbeat {
            self.stir();
        }
        let option = LinearizerOption::new(Some(age_max), asks).with_wait_timeout(limit);
        let asked = self.context.run(self.raft.get_read_linearizer(option));
        match stoa_env::timeout(limit, asked).await {
            // Whoever takes over need not wait for the lease. It is looked at after the verdict: had the handover begun
            // before, this would see it; what begins now cannot have made another leader before the verdict.
            Ok(Ok(_)) if by == ConfirmBy::Lease && self.hands_over(self.metrics().current_term) => {
                let message = format!("partition {}: a leadership transfer is in progress", self.partition);
                Err(ErrorBody::new(ErrorCode::NoQuorum, message))
            }
            Ok(Ok(linearizer)) => Ok(LogIndex(linearizer.read_log_id().index())),
            Ok(Err(RaftError::APIError(openraft::errors::LinearizableReadError::ForwardToLeader(forward)))) => {
                let message = format!("this node is not the leader of partition {}", self.partition);
                Err(ErrorBody {
                    leader: forward.leader_node.map(|member| member.node()),
                    ..ErrorBody::new(ErrorCode::NotLeader, message)
                })
            }
            Ok(Err(RaftError::Fatal(fatal))) => Err(self.halted(fatal.to_string())),
            Ok(Err(error)) => Err(ErrorBody::new(ErrorCode::NoQuorum, error.to_string())),
            Err(_elapsed) => {
                let message = format!("partition {}: no quorum confirmed the leader within {limit:?}", self.partition);
                Err(ErrorBody::new(ErrorCode::NoQuorum, message))
            }
        }
    }

    /// If this replica leads, when it sent what a quorum answered last; `None` if it does not, or nothing was answered yet.
    /// Beats count, so this is no lease.
    pub fn quorum_acked(&self) -> Option<BootTime> {
        let resting = self.with_rest(|rest, _| rest.confirmed());
        let metrics = self.metrics();
        let acked = metrics.last_quorum_acked.as_deref().copied().map(NodeInstant::boot)?;
        resting.max(Some(acked))
    }

    /// Waits until this replica has applied `index`.
    pub async fn wait_applied(&self, index: LogIndex, limit: Duration) -> Result<(), ErrorBody> {
        let wait = self.raft.wait(Some(limit));
        let waited = wait.applied_index_at_least(Some(index.0), "catching up");
        self.context.run(waited).await.map(drop).map_err(|_| {
            let message = format!("partition {}: index {index} was not applied within {limit:?}", self.partition);
            ErrorBody::new(ErrorCode::NotCaughtUp, message)
        })
    }

    /// Notes that what was committed when this replica started has been applied: from now on it serves.
    pub fn set_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    /// Whether this replica may serve reads.
    pub fn is_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// How much the log holds.
    pub fn log_size(&self) -> LogSize {
        self.log.size()
    }

    /// Asks Raft to hand leadership to another voter, and says whether it was asked: only a leader can, and only to a voter
    /// that has all of the log. Raft takes no proposals from then on, and would wait for one that lags for ever; one that
    /// dies on the way costs an election.
    pub async fn transfer_leader(&self, to: ReplicaId) -> bool {
        self.stir();
        let ready = {
            let metrics = self.metrics();
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&to.0)).and_then(|id| *id);
            let voter = metrics.membership_config.membership().voter_ids().any(|id| id == to.0);
            let ready = voter && to != self.id && matched.is_some_and(|id| Some(id.index) >= metrics.last_log_index);
            if ready {
                self.handed_over.store(metrics.current_term, Ordering::Relaxed);
            }
            ready
        };
        if ready && let Err(fatal) = self.context.run(self.raft.trigger().transfer_leader(to.0)).await {
            self.halted(fatal.to_string());
            return false;
        }
        ready
    }

    /// Whether it has begun to hand its leadership of this term over. It may go on leading if nobody takes it.
    pub(crate) fn hands_over(&self, term: u64) -> bool {
        self.handed_over.load(Ordering::Relaxed) == term
    }

    /// Where the replica stands; rows and bytes are the machine's to fill in.
    pub fn status(&self) -> ReplicaStatus {
        let leader = self.leader();
        let metrics = self.metrics();
        let index = |id: &Option<crate::types::LogId>| LogIndex(id.as_ref().map_or(0, |id| id.index));
        ReplicaStatus {
            partition: self.partition,
            leader,
            term: metrics.current_term,
            last: LogIndex(metrics.last_log_index.unwrap_or(0)),
            committed: index(&metrics.local_committed),
            applied: index(&metrics.last_applied),
            rows: 0,
            bytes: 0,
            trouble: self.trouble().unwrap_or_else(|| match self.is_caught_up() {
                true => String::new(),
                false => "catching up".into(),
            }),
        }
    }

    /// Entries that the slowest follower lacks, if this one leads.
    pub fn followers_lack(&self) -> u64 {
        let metrics = self.metrics();
        let reached = metrics.replication.iter().flatten().map(|(_, id)| id.as_ref().map_or(0, |id| id.index)).min();
        metrics.last_log_index.zip(reached).map_or(0, |(last, reached)| last.saturating_sub(reached))
    }

    /// Why the replica has halted, if it has.
    pub fn trouble(&self) -> Option<String> {
        self.trouble.get().cloned()
    }

    /// Whether it has halted, or ended.
    pub fn is_out(&self) -> bool {
        self.trouble.get().is_some()
    }

    pub(crate) fn check_trouble(&self) -> Result<(), ErrorBody> {
        match self.trouble() {
            // Asked before anything is done.
            Some(why) => Err(ErrorBody::new(ErrorCode::ReplicaOut, format!("partition {}: {why}", self.partition))),
            None => Ok(()),
        }
    }

    pub(crate) fn halted(&self, why: String) -> ErrorBody {
        if self.trouble.set(why.clone()).is_ok() {
            tracing::error!(partition = self.partition.0, why, "the replica has halted");
        }
        ErrorBody::new(ErrorCode::Halted, format!("partition {}: {why}", self.partition))
    }

    /// Answers a call of another replica.
    pub async fn handle(&self, call: RaftCall) -> RaftAnswer {
        let leader_commit = match &call {
            RaftCall::Append(append) => append.leader_commit.map(|id| id.index),
            _ => None,
        };
        let answer = self.context.run(self.handle_inner(call)).await.unwrap_or_else(RaftAnswer::Refused);
        self.note_answer(&answer, leader_commit);
        answer
    }

    /// Why Raft has ended here, if it has. Nothing may be asked of it then: each question would be another error in the log.
    pub(crate) fn ended(&self) -> Option<String> {
        self.metrics().running_state.as_ref().err().map(ToString::to_string)
    }

    /// Whether it has started so recently that it neither votes nor campaigns.
    pub(crate) fn is_silent(&self) -> bool {
        self.context.clock.boot() < self.silent_until
    }

    async fn handle_inner(&self, call: RaftCall) -> Result<RaftAnswer, String> {
        if let Some(why) = self.ended() {
            return Err(why);
        }
        let silent = self.is_silent();
        Ok(match call {
            RaftCall::Append(mut request) => {
                if let Err(error) = self.give_room(&mut request.entries) {
                    return Ok(RaftAnswer::NoRoom(error.to_string()));
                }
                let last = request.last_log_id();
                RaftAnswer::Append(Appended::of(
                    self.raft.append_entries(request).await.map_err(|e| e.to_string())?,
                    last,
                ))
            }
            RaftCall::Vote(_) | RaftCall::PreVote(_) if silent => {
                return Err(format!(
                    "replica {} started less than {:?} ago and does not vote yet",
                    self.id,
                    self.timing.silence_after_start()
                ));
            }
            RaftCall::PreVote(_) if self.with_rest(|rest, now| rest.stands_by_leader(now)) => {
                return Err("the Raft group is quiescent and its leader is alive".into());
            }
            RaftCall::Vote(candidacy) => {
                let request = candidacy.request(self.metrics().vote);
                RaftAnswer::Vote(self.raft.vote(request).await.map_err(|e| e.to_string())?)
            }
            RaftCall::PreVote(candidacy) => {
                let request = candidacy.request(self.metrics().vote);
                let theirs = request.last_log_id;
                let answer: VoteResponse<StoaTypes> = self.raft.pre_vote(request).await.map_err(|e| e.to_string())?;
                self.campaign_if_ahead(theirs, answer.last_log_id).await;
                RaftAnswer::Vote(answer)
            }
            RaftCall::Transfer(_) if silent => {
                return Err(format!("replica {} has just started and cannot accept leadership yet", self.id));
            }
            RaftCall::Transfer(_) if self.wal.stats().full => {
                return Err(format!("replica {} cannot accept leadership: its disk is full", self.id));
            }
            RaftCall::Transfer(request) => {
                RaftAnswer::Transfer(self.raft.handle_transfer_leader(request).await.map_err(|e| e.to_string())?)
            }
            RaftCall::SnapshotBegin { transfer, vote, meta, chunks } => {
                let meta = decode_snapshot_meta(&meta).map_err(|e| e.to_string())?;
                let asked = Announcement { transfer, vote, meta, chunks };
                // These are boxed: every heartbeat would have room for them.
                Box::pin(self.incoming.begin(&self.raft, self.context.clock.boot(), asked)).await?
            }
            RaftCall::SnapshotChunk { transfer, number, chunk } => {
                Box::pin(self.incoming.chunk(self.context.clock.boot(), transfer, number, 0, chunk.bytes)).await?
            }
            RaftCall::SnapshotSlice { transfer, number, offset, slice } => {
                Box::pin(self.incoming.chunk(self.context.clock.boot(), transfer, number, offset, slice.bytes)).await?
            }
            RaftCall::Reserve(bytes) => {
                self.incoming.touch(self.context.clock.boot());
                RaftAnswer::Reserved(Box::pin(self.pacing.throttle.reserve(&*self.context.clock, bytes as usize)).await)
            }
            RaftCall::SnapshotEnd { transfer, vote } => {
                Box::pin(self.incoming.install(&self.raft, &self.context, transfer, vote)).await?
            }
        })
    }

    /// Takes room for the entries of an append, before openraft has them: afterwards it could only halt. An append without
    /// commands, a heartbeat above all, needs none.
    fn give_room(&self, entries: &mut [Entry]) -> Result<(), WalError> {
        let commands = || {
            entries.iter().filter_map(|entry| match &entry.payload {
                EntryPayload::Normal(command) => Some(command.bytes.len() + ENTRY_OVERHEAD_BYTES),
                _ => None,
            })
        };
        if commands().next().is_none() {
            return Ok(());
        }
        let room = Arc::new(self.wal.admit(commands().sum())?);
        for entry in entries {
            if let EntryPayload::Normal(command) = &mut entry.payload {
                command.give_room(room.clone());
            }
        }
        Ok(())
    }

    /// Ends the replica: its tasks stop, and no callback touches the log or the snapshots afterwards.
    pub async fn shutdown(&self) {
        self.tasks.abort_all();
        self.incoming.close().await;
        self.trouble.get_or_init(|| "the replica has shut down".into());
        if let Err(error) = self.context.run(self.raft.try_shutdown()).await {
            tracing::warn!(partition = self.partition.0, %error, "a replica shut down with an error");
        }
        self.pauses.end_all();
    }
}

/// As if a start ended the lease that was granted before: neither the silence nor openraft keeps it.
pub(crate) fn forgets_leases() -> bool {
    planted!(VoteAfterRestart)
}

/// What a proposer is told that the log does not take.
pub(crate) fn log_refusal(partition: PartitionId, error: &WalError) -> ErrorBody {
    let (code, retry_after_ms) = match error {
        // Space comes back when somebody makes room, or when snapshots have let old segments go: not in an instant.
        WalError::Full { .. } | WalError::Overgrown { .. } => (ErrorCode::DiskFull, 500),
        _ if error.class() == WalErrorClass::Retry => (ErrorCode::Overloaded, 5),
        _ => (ErrorCode::LogFailed, 0),
    };
    ErrorBody { retry_after_ms, ..ErrorBody::new(code, format!("partition {partition}: {error}")) }
}

async fn campaign_after_silence(replica: std::sync::Weak<Replica>) {
    // A sleep ends early by a boot clock that is slower than the monotonic one.
    while let Some(strong) = replica.upgrade() {
        let left = strong.silent_until.since(strong.context.clock.boot());
        if left.is_zero() {
            return strong.with_rest(|rest, _| strong.set_timers(rest));
        }
        drop(strong);
        stoa_env::sleep(left).await;
    }
}

async fn watch_for_halt(replica: std::sync::Weak<Replica>) {
    // It changes seldom, and closes with the core. Metrics change with each message of a leader.
    let Some(mut votes) = replica.upgrade().map(|replica| replica.raft.watch_vote_progress()) else { return };
    loop {
        let Some(strong) = replica.upgrade() else { return };
        if let Some(why) = strong.ended() {
            strong.halted(why);
            return;
        }
        drop(strong);
        if votes.changed().await.is_err() {
            // The core has gone: say why, if it did not go because we shut it down.
            if let Some(strong) = replica.upgrade() {
                strong.halted(strong.ended().unwrap_or_else(|| "its Raft core has stopped".into()));
            }
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use stoa_env::{Clock, RealClock};
    use stoa_protocol::Wire;

    use super::*;

    #[tokio::test]
    async fn a_leader_that_has_ended_leads_no_more() {
        let (_dir, replica) = crate::lone::start().await;
        replica.form(&[(replica.id(), NodeId(1))]).await.unwrap();
        let leads = async {
            while !replica.leads() {
                stoa_env::sleep(Duration::from_millis(10)).await;
            }
        };
        stoa_env::timeout(Duration::from_secs(30), leads).await.unwrap();
        replica.shutdown().await;
        assert!(!replica.leads());
    }

    /// The machine's clock, and the nanoseconds for which that was suspended.
    #[derive(Default)]
    struct Suspended(AtomicU64);

    impl Clock for Suspended {
        fn boot(&self) -> BootTime {
            BootTime(RealClock.boot().0 + self.0.load(Ordering::Relaxed))
        }
        fn wall(&self) -> stoa_env::WallTime {
            RealClock.wall()
        }
    }

    #[tokio::test]
    async fn a_leader_that_was_suspended_beyond_the_limit_of_a_proposal_does_not_acknowledge_it() {
        let (clock, limit) = (Arc::new(Suspended::default()), Duration::from_secs(30));
        let (_dir, replica) = crate::lone::start_by(clock.clone()).await;
        replica.form(&[(replica.id(), NodeId(1))]).await.unwrap();
        assert!(replica.until(limit, || replica.leads()).await);
        let propose = || replica.propose(crate::root::RootCommand::RaiseVersion(1).to_bytes().into(), limit);
        let in_time = propose().await.unwrap();
        let mut late = std::pin::pin!(propose());
        assert!(late.as_mut().now_or_never().is_none());
        replica.wait_applied(LogIndex(in_time.index.0 + 1), limit).await.unwrap();
        clock.0.store(limit.as_nanos() as u64, Ordering::Relaxed);
        assert_eq!(late.await.unwrap_err().code, ErrorCode::OutcomeUnknown);
    }

    #[test]
    fn a_full_device_a_full_log_and_a_full_queue_are_told_apart() {
        let cases = [
            (WalError::Full { wanted: 1 }, ErrorCode::DiskFull),
            (WalError::Overgrown { live: 2, limit: 1 }, ErrorCode::DiskFull),
            (WalError::Busy { queued: 2, limit: 1 }, ErrorCode::Overloaded),
            (WalError::Closed, ErrorCode::LogFailed),
        ];
        for (error, code) in cases {
            let refusal = log_refusal(PartitionId(2), &error);
            assert_eq!(refusal.code, code);
            assert_eq!(refusal.retry_after_ms > 0, code != ErrorCode::LogFailed, "{refusal}");
        }
    }
}
