//! One replica of one Raft group: openraft with our log, state machine and network. This is the top layer of the crate,
//! and knows nothing about the node that hosts it beyond [`ReplicaEnvironment`].
//!
//! Start at [`Replica::start`], then read [`proposals`] for writes, [`read_index`] for reads and [`handler`] for
//! incoming RPCs. The other modules each add one mechanism.
//!
//! A replica adds these rules to openraft:
//! - For [`RaftTiming::silence_after_start`] after a start, it neither votes nor campaigns. It may have granted a lease
//!   before the restart, which openraft renews without a margin for clock drift. A replica that has never written
//!   anything has granted no lease, and does not wait.
//! - Messages for another replica ID are rejected. IDs are never reused, so they were meant for a different replica.
//! - Proposals and incoming appends with commands are rejected for lack of log space before openraft sees them, because
//!   openraft could only halt. Heartbeats, votes and membership changes are always accepted.
//! - A storage error or a panic in apply halts only this group on this node. [`Replica::halt_reason`] reports it.
//! - It serves no reads until it has applied everything that was committed when it started
//!   ([`Replica::set_caught_up`]).

pub(crate) mod changes;
pub(crate) mod compaction;
pub(crate) mod first_entry;
pub(crate) mod forced_membership;
pub(crate) mod hydration;
pub(crate) mod leadership;
pub(crate) mod lifecycle;
pub(crate) mod machine_access;
pub(crate) mod membership;
pub(crate) mod proposals;
pub(crate) mod purge;
pub(crate) mod quiescence;
pub(crate) mod startup_check;
pub(crate) mod status;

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

use crate::log::group_log::{GroupLog, LogSize};
use crate::log::types::{Entry, Member, StoaTypes, decode_snapshot_meta};
use crate::machine::Machine;
use crate::machine::adapter::{Builds, StateMachine};
use crate::machine::apply_time::ApplyTime;
use crate::machine::scheduler::ApplyTurns;
use crate::network::backoff::Pauses;
use crate::network::batcher::Couriers;
use crate::network::envelope::{RaftAnswer, RaftCall};
use crate::network::link::GroupNetwork;
use crate::network::messages::Appended;
use crate::network::pacing::Pacing;
use crate::network::peers::Peers;
use crate::network::rollback_checks::Vouched;
use crate::network::snapshot_receiver::{Announcement, Incoming};
use crate::replica::forced_membership::ForcedMembership;
use crate::replica::hydration::thaw;
use crate::replica::proposals::budget::{GroupBudget, NodeBudget};
use crate::replica::proposals::{Proposer, Queue};
use crate::replica::quiescence::state::Rest;
use crate::replica::startup_check::check_seam;
use crate::runtime::timing::RaftTiming;
use crate::runtime::{NodeContext, NodeInstant, with_timing};
use crate::snapshot::store::SnapshotStore;
use crate::wal::{RecoveredGroup, Wal, WalError, WalErrorClass};

/// An upper bound on the bytes that the entry header and the WAL frame add to a command.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 96;

/// The resources that a node shares among all its replicas.
pub struct ReplicaEnvironment {
    /// The data directory.
    pub disk: BoxedDisk,
    /// The directory that holds the snapshots of all groups.
    pub snapshot_dir: std::path::PathBuf,
    /// The node's write-ahead log.
    pub wal: Wal,
    /// The RPC client for other nodes.
    pub peers: Peers,
    /// Batches the Raft requests of all groups.
    pub couriers: Couriers,
    /// The peers that have checked this node for a disk rollback. Raft messages go to no others.
    pub vouched: Vouched,
    /// The node's clock and randomness.
    pub context: NodeContext,
    /// The timing of heartbeats and elections.
    pub timing: RaftTiming,
    /// The limits on proposals and background work, over all groups.
    pub budget: NodeBudget,
    /// One permit for each replica that may hydrate at once.
    pub thawing: Arc<Semaphore>,
    /// Schedules the groups that apply large entries.
    pub applying: ApplyTurns,
}

/// One replica of one Raft group.
pub struct Replica {
    partition: PartitionId,
    id: ReplicaId,
    pub(crate) raft: openraft::Raft<StoaTypes, StateMachine>,
    /// Cached because creating a receiver costs more than reading it, and background loops read it for every group.
    metrics: WatchReceiverOf<StoaTypes, RaftMetrics<StoaTypes>>,
    pub(crate) log: GroupLog,
    wal: Wal,
    pub(crate) context: NodeContext,
    pub(crate) timing: RaftTiming,
    pub(crate) rest: Mutex<Rest>,
    /// Notified when the replica leaves quiescence.
    pub(crate) woken: Notify,
    pub(crate) incoming: Incoming,
    /// Proposals wait while this is write-locked: during a leadership transfer, and while an earlier proposal waits to
    /// wake the group.
    pub(crate) door: tokio::sync::RwLock<()>,
    pub(crate) pauses: Pauses,
    pub(crate) pacing: Arc<Pacing>,
    pub(crate) background: stoa_env::Background,
    silent_until: BootTime,
    caught_up: AtomicBool,
    /// The last term in which this replica began a leadership transfer, or 0.
    handed_over: AtomicU64,
    pub(crate) builds: Arc<Builds>,
    pub(crate) apply_time: ApplyTime,
    pub(crate) verdicts: Arc<crate::machine::apply_results::Verdicts>,
    pub(crate) budget: GroupBudget,
    pub(crate) proposals: Arc<Queue>,
    trouble: OnceLock<String>,
    tasks: TaskGroup,
}

impl Replica {
    /// Starts a replica: restores the newest snapshot into the empty `machine`, replays the log after it, and starts
    /// Raft. After a failure, `recovered` holds the log for another attempt.
    pub async fn start(
        env: &ReplicaEnvironment,
        partition: PartitionId,
        id: ReplicaId,
        machine: impl Machine,
        recovered: &mut RecoveredGroup,
    ) -> std::io::Result<Arc<Self>> {
        Self::start_with(env, partition, id, machine, recovered, None).await
    }

    /// Like [`start`](Self::start), with the membership that a recovery has decided, if any.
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

    /// This replica's ID.
    pub fn id(&self) -> ReplicaId {
        self.id
    }

    /// Openraft's latest metrics. Holding the guard blocks the Raft core.
    pub(crate) fn metrics(&self) -> impl Deref<Target = RaftMetrics<StoaTypes>> {
        self.metrics.borrow_watched()
    }

    /// Initializes the group with these voters, unless it is already initialized. Several replicas may call this with
    /// the same members.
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

    /// Whether the group is initialized, as far as this replica knows.
    pub async fn is_formed(&self) -> bool {
        self.ended().is_none() && self.context.run(self.raft.is_initialized()).await.unwrap_or(false)
    }

    /// Whether this replica believes that it is the leader. This is only a hint: use [`Self::confirm_leadership`] where
    /// correctness depends on it.
    pub fn leads(&self) -> bool {
        let metrics = self.metrics();
        // The last metrics of a halted replica still name a leader, which may be the replica itself.
        metrics.current_leader == Some(self.id.0) && metrics.state == openraft::ServerState::Leader
    }

    /// The leader's node, as far as this replica knows.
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

    /// ReadIndex: returns a commit index that a quorum has confirmed after this call began. It fails on any replica but
    /// the leader.
    pub async fn barrier(&self, limit: Duration) -> Result<LogIndex, ErrorBody> {
        self.confirm(ConfirmBy::ReadIndex, limit).await
    }

    /// Returns a commit index that covers every write acknowledged before this call. The leader first confirms, for
    /// this call specifically, that no other leader has been elected.
    ///
    /// A new leader returns at least the index of the first entry of its term. Until that entry commits, it does not
    /// know which entries its predecessor committed.
    pub async fn confirm(&self, by: ConfirmBy, limit: Duration) -> Result<LogIndex, ErrorBody> {
        self.check_trouble()?;
        self.check_succeeded()?;
        if planted!(StrongReadWithoutQuorum) && self.leads() {
            return Ok(self.status().committed);
        }
        // Once it has had a lease, it serves reads for as long as it believes that it leads.
        if planted!(CachedLeaseVerdict) && by == ConfirmBy::Lease && self.leads() {
            return Ok(self.status().committed);
        }
        // Counts the lease from the response, which arrives up to one heartbeat interval after the request was sent.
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
        // If the last acknowledgement is too old, Raft sends a heartbeat or waits for the next one, for no longer than
        // `limit`.
        let (_waits, may_rest) = self.await_heartbeat();
        let asks = by != ConfirmBy::Heartbeat || may_rest;
        // Staleness refreshes confirm by heartbeat, and must not keep a group awake.
        if by != ConfirmBy::Heartbeat {
            self.stir();
        }
        let option = LinearizerOption::new(Some(age_max), asks).with_wait_timeout(limit);
        let asked = self.context.run(self.raft.get_read_linearizer(option));
        match stoa_env::timeout(limit, asked).await {
            // A transfer's target does not wait for the lease. Checking after the confirmation is safe: an earlier
            // transfer is seen here, and a later one cannot have elected a leader before the confirmation.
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

    /// On the leader, the send time of the last message that a quorum acknowledged. It is `None` on other replicas and
    /// before the first acknowledgement. Coalesced heartbeats count, so this does not prove a lease.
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

    /// Records that the replica has applied everything that was committed when it started, so that it may serve reads.
    pub fn set_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    /// Whether this replica may serve reads.
    pub fn is_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// The size of the log.
    pub fn log_size(&self) -> LogSize {
        self.log.size()
    }

    /// Asks Raft to transfer leadership, and returns whether it did so. This replica must be the leader, and `to` a
    /// voter with the whole log: Raft accepts no proposals during a transfer, and would wait forever for a lagging
    /// target. If the target dies meanwhile, the group holds an election.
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

    /// Whether this replica has begun a leadership transfer in `term`. It may remain the leader if the transfer fails.
    pub(crate) fn hands_over(&self, term: u64) -> bool {
        self.handed_over.load(Ordering::Relaxed) == term
    }

    /// The status for operators. The caller fills in `rows` and `bytes` from the state machine.
    pub fn status(&self) -> ReplicaStatus {
        let leader = self.leader();
        let metrics = self.metrics();
        let index = |id: &Option<crate::log::types::LogId>| LogIndex(id.as_ref().map_or(0, |id| id.index));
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

    /// The number of entries that the slowest follower lacks, or 0 if this replica is not the leader.
    pub fn followers_lack(&self) -> u64 {
        let metrics = self.metrics();
        let reached = metrics.replication.iter().flatten().map(|(_, id)| id.as_ref().map_or(0, |id| id.index)).min();
        metrics.last_log_index.zip(reached).map_or(0, |(last, reached)| last.saturating_sub(reached))
    }

    /// Why the replica has halted, if it has.
    pub fn trouble(&self) -> Option<String> {
        self.trouble.get().cloned()
    }

    /// Whether the replica has halted or shut down.
    pub fn is_out(&self) -> bool {
        self.trouble.get().is_some()
    }

    pub(crate) fn check_trouble(&self) -> Result<(), ErrorBody> {
        match self.trouble() {
            // Callers check before they act, so the request has had no effect.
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

    /// Handles an RPC from another replica.
    pub async fn handle(&self, call: RaftCall) -> RaftAnswer {
        let leader_commit = match &call {
            RaftCall::Append(append) => append.leader_commit.map(|id| id.index),
            _ => None,
        };
        let answer = self.context.run(self.handle_inner(call)).await.unwrap_or_else(RaftAnswer::Refused);
        self.note_answer(&answer, leader_commit);
        answer
    }

    /// The reason why the Raft core has stopped, if it has. Callers must then not use it, because every call would log
    /// another error.
    pub(crate) fn ended(&self) -> Option<String> {
        self.metrics().running_state.as_ref().err().map(ToString::to_string)
    }

    /// Whether the replica started so recently that it neither votes nor campaigns.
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
                // The snapshot futures are boxed to keep the future of every heartbeat small.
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

    /// Reserves WAL space for the entries of an append. This must happen before openraft has them, because it could
    /// only halt. An append without commands, such as a heartbeat, needs none.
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

    /// Stops the replica and its tasks. No callback touches the log or the snapshots afterwards.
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

/// The injected bug in which a restart forgets a granted lease, both in the voting delay and in openraft's stored vote.
pub(crate) fn forgets_leases() -> bool {
    planted!(VoteAfterRestart)
}

/// The error for a proposal that the WAL does not admit.
pub(crate) fn log_refusal(partition: PartitionId, error: &WalError) -> ErrorBody {
    let (code, retry_after_ms) = match error {
        // Space returns only when an operator frees it or snapshots release old segments, which takes a while.
        WalError::Full { .. } | WalError::Overgrown { .. } => (ErrorCode::DiskFull, 500),
        _ if error.class() == WalErrorClass::Retry => (ErrorCode::Overloaded, 5),
        _ => (ErrorCode::LogFailed, 0),
    };
    ErrorBody { retry_after_ms, ..ErrorBody::new(code, format!("partition {partition}: {error}")) }
}

async fn campaign_after_silence(replica: std::sync::Weak<Replica>) {
    // Loop, because a sleep ends early if the boot clock is slower than the monotonic clock.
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
    // This watch rarely changes, and closes when the core stops. The metrics would change with every message from the
    // leader.
    let Some(mut votes) = replica.upgrade().map(|replica| replica.raft.watch_vote_progress()) else { return };
    loop {
        let Some(strong) = replica.upgrade() else { return };
        if let Some(why) = strong.ended() {
            strong.halted(why);
            return;
        }
        drop(strong);
        if votes.changed().await.is_err() {
            // The core has stopped. This records the reason, unless a shutdown has already set one.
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
        let (_dir, replica) = crate::testing::start().await;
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

    /// The real clock, plus the nanoseconds of a simulated suspension.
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
        let (_dir, replica) = crate::testing::start_by(clock.clone()).await;
        replica.form(&[(replica.id(), NodeId(1))]).await.unwrap();
        assert!(replica.until(limit, || replica.leads()).await);
        let propose =
            || replica.propose(crate::machine::metadata::RootCommand::RaiseVersion(1).to_bytes().into(), limit);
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
