//! The node's replicas: started as the root state says, their groups formed; stopped and erased when they have been
//! replaced.
//!
//! A replica may vote, and has voted: it is started by the data directory that it was placed on, and by no other, and
//! never on files that are not its own. What the files are of stands beside them ([`Life`]). With R the replica that the
//! root state places here, and M the one that the files are of:
//!
//! | found | done |
//! |---|---|
//! | nothing | R starts, empty: nobody has spoken here |
//! | M = R | R goes on |
//! | M < R, or R is begun | what M left is erased, once it is spared, and R starts, empty |
//! | M > R, or R is gone | nothing: this copy of the root state is old |
//! | no R, M known to the root state | M was replaced: it is stopped and erased, once it is spared |
//!
//! A replica that gives its place to one on its own node, or whose move has been redirected, is still a voter of its group,
//! and what was acknowledged may lie on its disk and one other. So before it is stopped, and again when it is, the leader
//! is asked whether the group can spare it ([`Replica::can_spare`]): all other voters have everything. The answer holds
//! from the stop on, since nothing is acknowledged with its help any more. A node that starts anew meanwhile asks anew, and
//! starts the voter once more if it is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use stoa_catalog::KnownView;
use stoa_env::{BootTime, JoinSet, planted};
use stoa_protocol::map::{NodeInfo, PartitionInfo, PartitionSet, ReplicaInfo};
use stoa_protocol::message::{Caller, Kind, SpareRequest, encode_request};
use stoa_protocol::{FeatureGroupId, MapVersion, NodeId, PartitionId, ROOT_PARTITION, ReplicaId};
use stoa_raft::root::RootState;
use stoa_raft::root::command::FIRST_REPLICAS;
use stoa_raft::root::moves::NO_INCARNATION;
use stoa_raft::{Life, PartitionMachine, Replica};
use stoa_store::{LaneOrders, StoreOptions};

use super::Replicas;
use super::failures::Failure;
use super::hosted::HostedReplica;
use super::removed::RemovedPartitions;
use super::restart::forced_membership;
use crate::context::BLOCKING_CHANNEL;
use crate::context::tasks::join_each;

/// How long a voter that is not the preferred leader waits before it forms a group that nobody has formed.
const FORM_DELAY: Duration = Duration::from_secs(3);
/// And for each replica that has started with it: the preferred leaders have those to start and to form, too.
const FORM_DELAY_PER_REPLICA: Duration = Duration::from_millis(20);
/// Groups that are formed in one look. Hundreds of elections at once would all be too late.
const FORMS_MAX: usize = 64;

/// How long a replica that is to be stopped waits for another one to lead, to which it may hand leadership over.
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a leader may take to say whether its group can spare a voter, and the pause before it is asked again.
const REMOVAL_CHECK_TIMEOUT: Duration = Duration::from_millis(300);
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Replicas that start side by side, unless the node has more threads: each waits for the device, and applies its log.
const CONCURRENT_STARTS: usize = 4;
/// And new ones, which only wait for syncs, and share them.
const CONCURRENT_FIRST_STARTS: usize = 32;

/// What the loop remembers between two looks.
#[derive(Debug, Default)]
pub(crate) struct LoopState {
    /// Replicas whose group may not have been formed, and when the preferred leader is overdue with that.
    unformed: BTreeMap<PartitionId, BootTime>,
    /// Those of them that have voted, and when the first entry is overdue.
    voted: BTreeMap<PartitionId, BootTime>,
    /// Replicas that are to be stopped, and since when they wait for another one to lead.
    leaving: BTreeMap<PartitionId, BootTime>,
    /// Voters that are to go, and when their groups were last asked to spare them.
    removal_checks: BTreeMap<PartitionId, BootTime>,
    /// Voters that this process has stopped: it knows no more what their log has, and does not start them again.
    stopped: BTreeSet<PartitionId>,
    /// Whether a group has been asked in this look.
    has_checked_removal: bool,
    /// Groups that may still be formed in this look.
    forms_left: usize,
    /// Those that are being formed. Each waits for a sync, which they share.
    forming: JoinSet<()>,
    removed: RemovedPartitions,
    /// What [`LoopState::lane_orders`] said last, and of which root state.
    lane_orders: Option<(MapVersion, Arc<LaneOrders>)>,
}

impl LoopState {
    /// In which order replicas that start now pack their columns into lanes: by the views of the catalog as this node knows it. A
    /// replica keeps to that for as long as it runs, whatever views come, and another one of its partition may know others: it
    /// costs lines of the cache and nothing else.
    fn column_orders(&mut self, state: &RootState) -> Arc<LaneOrders> {
        let version = state.map.version;
        let known = self.lane_orders.take().filter(|(of, _)| *of == version);
        let (_, orders) = self.lane_orders.insert(known.unwrap_or_else(|| (version, Arc::new(orders_of(state)))));
        orders.clone()
    }

    /// The replica has started that is placed here, one of so many.
    fn note_start(&mut self, partition: &PartitionInfo, replica: ReplicaId, of: usize, now: BootTime) {
        self.stopped.remove(&partition.id);
        // Only the first replicas form a group. Where one of them has been replaced, the group has been formed, by them: to
        // form it again, with others, would give the same place in the log another meaning.
        if partition.replicas.iter().all(|other| other.id.0 <= FIRST_REPLICAS) && replica.0 <= FIRST_REPLICAS {
            self.unformed.insert(partition.id, now.plus(FORM_DELAY + FORM_DELAY_PER_REPLICA * of as u32));
        }
    }

    fn forget_forming(&mut self, partition: PartitionId) {
        self.unformed.remove(&partition);
        self.voted.remove(&partition);
    }
}

fn orders_of(state: &RootState) -> LaneOrders {
    LaneOrders::by_views(state.catalog.views().flat_map(|KnownView { view, .. }| {
        let mut groups: BTreeMap<FeatureGroupId, Vec<u16>> = BTreeMap::new();
        view.features.iter().for_each(|feature| groups.entry(feature.group).or_default().push(feature.feature));
        groups
    }))
}

/// Keeps the replicas on this node as the root state says.
pub(crate) async fn host_partitions(replicas: Arc<Replicas>) {
    let mut loop_state = LoopState::default();
    loop {
        host_placed(&replicas, &mut loop_state).await;
        replicas.ctx.scan_sleep(replicas.table.scan_interval()).await;
    }
}

/// One look at the map: starts what is placed here and has not been started, forms what nobody has formed, stops and
/// erases what has been replaced.
pub(crate) async fn host_placed(replicas: &Arc<Replicas>, loop_state: &mut LoopState) {
    let state = replicas.ctx.state();
    // Nothing is placed on a removed node, so it stops and erases what it still has.
    if state.map.node(replicas.ctx.info.id).is_none() && !state.placement().was_removed(&replicas.ctx.info) {
        return;
    }
    if let Some(known) = state.map.node(replicas.ctx.info.id)
        && known.incarnation != replicas.ctx.info.incarnation
        && !planted!(ReuseNodeId)
    {
        // Its data was given up: it joins anew, and then its replicas are built anew.
        if known.incarnation == NO_INCARNATION {
            return;
        }
        let why = format!(
            "node {} is registered with data directory {:016x}, but this one is {:016x}",
            known.id, known.incarnation, replicas.ctx.info.incarnation
        );
        return match replicas.table.all_hosted().is_empty() {
            true => replicas.table.reject_data_directory(why),
            false => replicas.ctx.fail(format!("{why}: another process has taken this node ID")),
        };
    }
    replicas.table.accept_data_directory();
    loop_state.has_checked_removal = false;
    let served = replicas.stop_earlier_incarnations(&state).await;
    // Other nodes start their replicas at about the same time, and a vote that is asked for too early costs an election.
    loop_state.forms_left = if start_concurrently(replicas, &state, loop_state).await { 0 } else { FORMS_MAX };
    replicas.resume_reads(served);
    for set in &state.map.sets {
        for partition in &set.partitions {
            host_one(replicas, &state, set, partition, loop_state).await;
        }
    }
    join_each(std::mem::take(&mut loop_state.forming), drop).await;
    loop_state.removed.erase(replicas, &state).await;
}

/// Starts side by side those replicas that go on with their own files, as all do after a restart, and those that find none. Says whether
/// there were any. All other cases are for [`host_one`].
async fn start_concurrently(replicas: &Arc<Replicas>, state: &Arc<RootState>, loop_state: &mut LoopState) -> bool {
    let threads = tokio::runtime::Handle::current().metrics().num_workers();
    let (mut starts, mut begun) = (JoinSet::new(), Vec::new());
    for (incarnation, partition) in missing(replicas, state) {
        let id = partition.id;
        let Some(replica) = state.replica_on(partition, replicas.ctx.info.id) else { continue };
        let concurrency = match replicas.ctx.env.life_of(id).await {
            Ok(None) => CONCURRENT_FIRST_STARTS,
            Ok(Some(Life::Lives(found))) if found == replica => CONCURRENT_STARTS.max(threads),
            _ => continue,
        };
        while starts.len() >= concurrency {
            if let Some(Err(error)) = starts.join_next().await
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
        }
        begun.push((partition, replica));
        let (replicas, state, orders) = (replicas.clone(), state.clone(), loop_state.column_orders(state));
        starts.spawn(async move {
            match start_one(&replicas, &state, incarnation, (id, replica), orders).await {
                Ok(hosted) => replicas.add_hosted(hosted),
                Err(error) => replicas.table.fail_replica(id, Failure::of_start(replica, &error, replicas.ctx.now())),
            }
        });
    }
    join_each(starts, |()| {}).await;
    begun.retain(|(partition, _)| replicas.table.hosted(partition.id).is_some());
    for (partition, replica) in &begun {
        loop_state.note_start(partition, *replica, begun.len(), replicas.ctx.now());
    }
    !begun.is_empty()
}

/// The partitions of which no replica runs here, and none has failed or is damaged; each with the incarnation of its set.
fn missing<'a>(replicas: &Replicas, state: &'a RootState) -> Vec<(u32, &'a PartitionInfo)> {
    let all = state.map.sets.iter().flat_map(|set| set.partitions.iter().map(|of| (set.incarnation, of)));
    let is_missing = |id| {
        replicas.table.hosted(id).is_none()
            && replicas.table.failure(id).is_none()
            && replicas.table.damaged(id, false).is_none()
    };
    all.filter(|(_, partition)| is_missing(partition.id)).collect()
}

async fn host_one(
    replicas: &Arc<Replicas>,
    state: &RootState,
    set: &PartitionSet,
    partition: &PartitionInfo,
    loop_state: &mut LoopState,
) {
    let placed = state.replica_on(partition, replicas.ctx.info.id);
    if let Some(hosted) = replicas.table.hosted(partition.id) {
        if placed == Some(hosted.replica.id()) {
            return form_if_needed(replicas, partition, &hosted, loop_state).await;
        }
        if !is_removable(replicas, state, partition, hosted.replica.id(), loop_state).await {
            return;
        }
        if !stop_replaced(replicas, &hosted, loop_state).await {
            // The next look asks at once whether it can be spared still: an election takes less than the pause.
            loop_state.removal_checks.remove(&partition.id);
            return;
        }
        loop_state.removal_checks.remove(&partition.id);
    }
    let done = match placed {
        Some(replica) => start_placed(replicas, state, set, partition, replica, loop_state).await,
        None => erase_replaced(replicas, state, partition, loop_state).await,
    };
    if let Err(error) = done {
        let replica = placed.unwrap_or_default();
        replicas
            .table
            .fail_replica(partition.id, Failure::of_start(replica, &error, replicas.ctx.env.context.clock.boot()));
    }
}

/// Stops a replica that the root state does not place here any more; false if it should wait for another one to lead: the
/// vote that it gives may be the one that counts.
async fn stop_replaced(replicas: &Arc<Replicas>, hosted: &Arc<HostedReplica>, loop_state: &mut LoopState) -> bool {
    let partition = hosted.replica.partition();
    let now = replicas.ctx.env.context.clock.boot();
    let since = *loop_state.leaving.entry(partition).or_insert(now);
    let leads = hosted.replica.leads();
    let follows = hosted.replica.leader().is_some_and(|leader| leader != replicas.ctx.info.id);
    // One that is no member has no vote to give.
    let waits = leads || !follows && hosted.replica.is_member();
    if waits && now.since(since) < TRANSFER_WAIT_MAX {
        // Asked again each time: a voter that lags now may have caught up at the next look.
        let voters = if leads { hosted.replica.voters() } else { Vec::new() };
        for (voter, _) in voters {
            if hosted.replica.transfer_leader(voter).await {
                break;
            }
        }
        return false;
    }
    tracing::info!(partition = partition.0, replica = hosted.replica.id().0, "stopped a replica that was replaced");
    loop_state.leaving.remove(&partition);
    loop_state.forget_forming(partition);
    loop_state.stopped.insert(partition);
    replicas.table.partitions.write().unwrap_or_else(|e| e.into_inner()).remove(&partition);
    // What it has written is to be erased, now or at the next attempt.
    replicas.table.recovered.lock().unwrap_or_else(|e| e.into_inner()).entry(partition.0).or_default();
    hosted.replica.shutdown().await;
    true
}

/// Whether a replica's data may go: it is no voter of its group any more, or the group can do without it.
async fn is_removable(
    replicas: &Arc<Replicas>,
    state: &RootState,
    partition: &PartitionInfo,
    replica: ReplicaId,
    loop_state: &mut LoopState,
) -> bool {
    if state.move_of(partition.id).is_none_or(|moved| moved.from.id != replica) {
        return true;
    }
    let now = replicas.ctx.now();
    // One group a look: the other partitions must not wait for nodes that do not answer.
    if loop_state.has_checked_removal || loop_state.removal_checks.get(&partition.id).is_some_and(|removal_checks| now.since(*removal_checks) < REMOVAL_CHECK_INTERVAL) {
        return false;
    }
    loop_state.has_checked_removal = true;
    loop_state.removal_checks.insert(partition.id, now);
    replicas.is_removable_voter(state, partition, replica).await
}

impl Replicas {
    fn add_hosted(&self, hosted: HostedReplica) {
        let partition = hosted.replica.partition();
        self.table.forget_recovered(partition);
        self.table.partitions.write().unwrap_or_else(|e| e.into_inner()).insert(partition, Arc::new(hosted));
    }

    /// Whether the leader of a group says that it can do without a voter: all others have everything.
    pub(crate) async fn is_removable_voter(&self, state: &RootState, partition: &PartitionInfo, replica: ReplicaId) -> bool {
        if let Some(hosted) = self.table.hosted(partition.id).filter(|hosted| hosted.replica.leads()) {
            return hosted.replica.can_spare(replica, REMOVAL_CHECK_TIMEOUT).await.is_ok();
        }
        let request = SpareRequest { partition: partition.id, replica };
        let body: Arc<[u8]> = encode_request(&Caller::default(), &request).into();
        let mut nodes: BTreeSet<NodeId> = partition.replicas.iter().map(|replica| replica.node).collect();
        nodes.extend(state.move_of(partition.id).map(|moved| moved.to.node));
        let mut calls = JoinSet::new();
        for to in nodes.into_iter().filter(|to| *to != self.ctx.info.id) {
            let (peers, body) = (self.ctx.env.peers.clone(), body.clone());
            calls.spawn(async move { peers.call(to, BLOCKING_CHANNEL, Kind::Spare, &body, REMOVAL_CHECK_TIMEOUT).await });
        }
        // The leader alone answers with yes.
        while let Some(answered) = calls.join_next().await {
            match answered {
                Ok(Ok(_)) => return true,
                Ok(Err(error)) => {
                    tracing::debug!(partition = partition.id.0, %error, "cannot check if a replica can be discarded");
                }
                Err(error) => tracing::error!(%error, "cannot check if a replica can be discarded"),
            }
        }
        false
    }
}

/// Erases what a replica left that the root state does not place here any more, if it left anything.
async fn erase_replaced(
    replicas: &Arc<Replicas>,
    state: &RootState,
    info: &PartitionInfo,
    loop_state: &mut LoopState,
) -> std::io::Result<()> {
    let partition = info.id;
    let found = replicas.table.recovered.lock().unwrap_or_else(|e| e.into_inner()).contains_key(&partition.0);
    let failed = replicas.table.failure(partition);
    if (!found && failed.is_none())
        || failed.as_ref().is_some_and(|failure| !failure.allows_start(ReplicaId(0), replicas.ctx.now()))
    {
        return Ok(());
    }
    match replicas.ctx.env.life_of(partition).await? {
        // A replica that this copy of the root state has not heard of yet may be placed here.
        Some(marker) if !state.knows_replica(marker.id()) => return Ok(()),
        Some(Life::Lives(id)) if !is_removable(replicas, state, info, id, loop_state).await => return Ok(()),
        Some(marker) => {
            replicas.ctx.env.end_life(partition, marker.id()).await?;
            replicas.table.forget_recovered(partition);
        }
        // Nobody has spoken here; what the log has may stay until somebody does.
        None => {
            replicas.table.recovered.lock().unwrap_or_else(|e| e.into_inner()).remove(&partition.0);
            if let Some(failure) = failed {
                replicas.table.fail_replica(partition, Failure::of_replica(ReplicaId(0), failure.why));
            }
        }
    }
    Ok(())
}

/// Starts the replica that the root state places here; the table above.
async fn start_placed(
    replicas: &Arc<Replicas>,
    state: &RootState,
    set: &PartitionSet,
    partition: &PartitionInfo,
    replica: ReplicaId,
    loop_state: &mut LoopState,
) -> std::io::Result<()> {
    let failed = replicas.table.failure(partition.id);
    if failed.as_ref().is_some_and(|failure| !failure.allows_start(replica, replicas.ctx.now())) {
        return Ok(());
    }
    let marker = replicas.ctx.env.life_of(partition.id).await?;
    match marker {
        Some(Life::Lives(found)) if found == replica => {}
        Some(Life::Gone(found)) if found == replica => return Ok(()),
        Some(marker) if marker.id() > replica => return Ok(()),
        Some(Life::Lives(id)) if !is_removable(replicas, state, partition, id, loop_state).await => {
            // It is a voter by its own files, and needed. One that has doubts about them waits until it is not.
            let stopped = loop_state.stopped.contains(&partition.id);
            let failed = failed.is_some_and(|failure| !failure.allows_start(id, replicas.ctx.now()));
            if stopped || failed || replicas.table.damaged(partition.id, false).is_some() {
                return Ok(());
            }
            let hosted =
                match start_one(replicas, state, set.incarnation, (partition.id, id), loop_state.column_orders(state)).await {
                    Ok(hosted) => hosted,
                    // It is this one that failed, and not the one that is to take its place.
                    Err(error) => {
                        replicas.table.fail_replica(partition.id, Failure::of_start(id, &error, replicas.ctx.now()));
                        return Ok(());
                    }
                };
            replicas.add_hosted(hosted);
            return Ok(());
        }
        Some(_) => {
            replicas.ctx.env.begin_life(partition.id, replica).await?;
            replicas.table.forget_recovered(partition.id);
        }
        None => {}
    }
    // What was erased has no damage any more; all else that recovery has doubts about does not start.
    if let Some(damage) = replicas.table.damaged(partition.id, marker.is_some_and(|marker| marker != Life::Lives(replica))) {
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, damage));
    }
    replicas.add_hosted(
        start_one(replicas, state, set.incarnation, (partition.id, replica), loop_state.column_orders(state)).await?,
    );
    loop_state.note_start(partition, replica, 1, replicas.ctx.now());
    Ok(())
}

async fn form_if_needed(
    replicas: &Arc<Replicas>,
    partition: &PartitionInfo,
    hosted: &HostedReplica,
    loop_state: &mut LoopState,
) {
    let Some(overdue) = loop_state.unformed.get(&partition.id).copied() else { return };
    if !hosted.replica.voters().is_empty() || partition.replicas.iter().any(|other| other.id.0 > FIRST_REPLICAS) {
        return loop_state.forget_forming(partition.id);
    }
    let preferred = partition.replicas.first().map(|replica| replica.node) == Some(replicas.ctx.info.id);
    // A request for votes goes to no node that has yet to vouch for this one, and the group would wait for a second election.
    let is_reachable = |of: &&ReplicaInfo| of.node == replicas.ctx.info.id || replicas.ctx.env.vouched.by(of.node);
    let has_quorum = partition.replicas.iter().filter(is_reachable).count() > partition.replicas.len() / 2;
    if loop_state.forms_left > 0 && (preferred && has_quorum || replicas.ctx.now() > overdue) {
        let has_voted = hosted.replica.is_formed().await;
        if has_voted {
            // For one that has formed the group, and sends the first entry unless it is lost.
            let due = *loop_state.voted.entry(partition.id).or_insert_with(|| replicas.ctx.now().plus(FORM_DELAY));
            if replicas.ctx.now() < due || hosted.replica.receives_snapshot() {
                return;
            }
        }
        loop_state.forms_left -= 1;
        let mut members: Vec<_> = partition.replicas.iter().map(|replica| (replica.id, replica.node)).collect();
        let mate = |other: &&NodeInfo| other.zone == replicas.ctx.info.zone && other.id != replicas.ctx.info.id;
        if planted!(TwoReplicasInOneZone)
            && let Some(mate) = replicas.ctx.state().map.nodes.iter().find(mate)
        {
            members[2].1 = mate.id;
        }
        if has_voted {
            tracing::info!(
                partition = partition.id.0,
                "a replica has voted but received no log entries; it will initialize its Raft group itself"
            );
            loop_state.forget_forming(partition.id);
            replicas.table.partitions.write().unwrap_or_else(|e| e.into_inner()).remove(&partition.id);
            // The next look starts it again.
            replicas.table.keep_recovered(partition.id, hosted.replica.end_formed(&members).await);
        } else {
            let replica = hosted.replica.clone();
            loop_state.forming.spawn(async move {
                if let Err(error) = replica.form(&members).await {
                    tracing::warn!(partition = replica.partition().0, %error, "cannot initialize a Raft group");
                }
            });
        }
    }
}

/// Starts a replica by what recovery found of it. That stays until the start has succeeded: a start that fails for a
/// reason that passes must not make the next one begin empty.
async fn start_one(
    replicas: &Arc<Replicas>,
    state: &RootState,
    incarnation: u32,
    (partition, replica): (PartitionId, ReplicaId),
    lane_orders: Arc<LaneOrders>,
) -> std::io::Result<HostedReplica> {
    assert_ne!(partition, ROOT_PARTITION, "the root group is no partition of a set");
    let seed = state.index_seed(partition);
    let options = StoreOptions {
        index_seed: seed.ok_or_else(|| std::io::Error::other("its partition set has no seed"))?,
        incarnation,
        logical_bytes_max: Some(replicas.ctx.options.partition_bytes_max),
        lane_orders,
        ..StoreOptions::default()
    };
    let clock = replicas.ctx.env.context.clock.clone();
    let (machine, view) = PartitionMachine::new(options, replicas.ctx.options.versions.1, clock);
    let states = replicas.ctx.state.subscribe();
    let machine = machine.in_cluster(move || states.borrow().cluster_version);
    let mut recovered = replicas.table.recovered_of(partition);
    let forced = forced_membership(state, partition, replica);
    let started = Replica::start_with(&replicas.ctx.env, partition, replica, machine, &mut recovered, forced).await;
    let replica = started.inspect_err(|_| replicas.table.keep_recovered(partition, recovered))?;
    Ok(HostedReplica {
        is_repartition_target: state.is_coming(partition),
        incarnation,
        ..HostedReplica::new(replica, view, replicas.ctx.now(), &replicas.ctx.gauges)
    })
}
