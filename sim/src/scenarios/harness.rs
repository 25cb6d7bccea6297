//! The cluster that scenarios run on: one partition, three nodes, and a client in each node's zone.

use std::time::Duration;

use stoa_client::{ConfirmBy, ReadLevel};
use stoa_protocol::ReplicaId;
use stoa_raft::RaftTiming;

use crate::checkers::Violation;
use crate::cluster::machine::Crash;
use crate::cluster::world::World;
use crate::environment::clock::now;
use crate::environment::links::{Effect, Rule, Selector};
use crate::environment::panics;
use crate::environment::trace::Trace;
use crate::model::history::{ConflictRule, History, RequiredWrites};
use crate::plan::{FaultKind, Plan};
use crate::run::{FORM_LIMIT, connect, open, runtime};
use crate::workload::{CATALOG, Shared, Worker};

/// The resolution of simulated timers.
pub(super) const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// A linearizable read that is confirmed by the leader's lease.
pub(super) const BY_LEASE: ReadLevel = ReadLevel::Linearizable { by: ConfirmBy::Lease };
/// A linearizable read that is confirmed by ReadIndex.
pub(super) const BY_READ_INDEX: ReadLevel = ReadLevel::Linearizable { by: ConfirmBy::ReadIndex };
/// A linearizable read that is confirmed by the leader's next heartbeat.
pub(super) const BY_HEARTBEAT: ReadLevel = ReadLevel::Linearizable { by: ConfirmBy::Heartbeat };

/// A lease of 2 s with a much shorter minimum election timeout, so that candidates campaign while the others' leases
/// still run.
pub(super) fn long_lease(clock_drift_ppm: u32) -> RaftTiming {
    let election_max = Duration::from_secs(2);
    RaftTiming { election_max, clock_drift_ppm, ..RaftTiming::default() }
}

/// The cluster of a scenario, with its clients.
pub(super) struct ScenarioCluster {
    pub(super) world: World,
    shared: Shared,
    /// One client in each zone, in the order of the machines.
    pub(super) workers: Vec<Worker>,
}

/// The index of the machine in each role.
#[derive(Debug, Clone, Copy)]
pub(super) struct Roles {
    /// The partition's leader.
    pub(super) leader: usize,
    /// The follower that clients ask first when they know no leader.
    pub(super) successor: usize,
    /// The other follower.
    pub(super) voter: usize,
}

/// Runs a script with `seed` and returns its violations. A step of the script that fails is one of them.
pub(super) fn run_script(
    seed: u64,
    timing: RaftTiming,
    configure: fn(&mut World),
    script: impl AsyncFnOnce(&mut ScenarioCluster) -> Result<(), String>,
) -> Vec<Violation> {
    panics::watch();
    let plan = Plan { timing, ..Plan::fault_free(seed, 1, Duration::ZERO) };
    let runtime = runtime(seed).expect("a runtime without I/O needs nothing");
    runtime.block_on(async {
        let trace = Trace::new(now(), None).expect("a trace without a file needs nothing");
        let shared = Shared::new(History::new(ConflictRule::Newest), trace.clone(), &plan).with_faults();
        let mut world = World::new(plan, trace, now());
        // Only the script may move leadership.
        world.machines.iter_mut().for_each(|machine| machine.set_lead_after(None));
        configure(&mut world);
        let mut cluster = ScenarioCluster { world, shared, workers: Vec::new() };
        let result = match cluster.open().await {
            Ok(()) => script(&mut cluster).await,
            Err(reason) => Err(reason),
        };
        cluster.world.machines.iter_mut().for_each(|machine| machine.crash(Crash::Process));
        cluster.world.check_bounds();
        cluster.world.check_exits();
        let read = cluster.shared.counts().rows_read;
        let mut violations = cluster.shared.violations();
        if read == 0 {
            let message = "no row was read: nothing was judged".into();
            violations.push(Violation { checker: "a scenario can be played", message });
        }
        violations.append(&mut cluster.world.violations);
        violations.extend(cluster.world.observer.take_violations());
        violations.extend(result.err().map(|message| Violation { checker: "a scenario can be played", message }));
        violations.extend(panics::take().into_iter().map(|message| Violation { checker: "nothing panics", message }));
        violations
    })
}

impl ScenarioCluster {
    async fn open(&mut self) -> Result<(), String> {
        self.world.machines.iter_mut().for_each(|machine| machine.start());
        for number in 0..self.world.machines.len() {
            let client = connect(&mut self.world, number).await?;
            if number == 0 {
                let definitions = stoa_definitions::parse_definitions("catalog", CATALOG).map_err(|e| e.to_string())?;
                client.apply(definitions, FORM_LIMIT).await.map_err(|e| format!("the catalog was not taken: {e}"))?;
            }
            self.workers.push(open(&mut self.world, number, &client, &self.shared).await?);
        }
        Ok(())
    }

    /// Transfers leadership to the machine `wanted`, or else to any machine but the one that clients ask first, and
    /// returns the roles.
    pub(super) async fn assign_roles(&mut self, wanted: Option<usize>) -> Result<Roles, String> {
        let end = now() + FORM_LIMIT;
        let (successor, replicas) = self.replicas()?;
        let may_lead = |index: usize| index != successor && wanted.is_none_or(|wanted| wanted == index);
        let to = replicas.iter().find(|(index, _)| may_lead(*index)).map(|(_, id)| *id);
        let to = to.ok_or("the machine that should lead is the one that clients ask first")?;
        while now() < end {
            match self.leader() {
                Some(leader) if may_lead(leader) => {
                    let voter = (0..3).find(|index| *index != leader && *index != successor).expect("there are three");
                    return Ok(Roles { leader, successor, voter });
                }
                Some(leader) => {
                    let hosted = self.world.machines[leader].node().and_then(|node| node.all_hosted().pop());
                    if let Some(hosted) = hosted {
                        hosted.replica.start_leadership_transfer(to).await;
                    }
                }
                None => {}
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Err("the partition does not get the leader that is wanted".into())
    }

    /// The machine index of the partition's first replica in the map, and the machine index and ID of every replica.
    fn replicas(&self) -> Result<(usize, Vec<(usize, ReplicaId)>), String> {
        let node = self.world.machines[0].node().ok_or("the first node does not run")?;
        let state = node.state();
        let partition = state.map.sets.first().and_then(|set| set.partitions.first()).ok_or("there is no partition")?;
        let replicas: Vec<_> = partition.replicas.iter().map(|r| (r.node.0 as usize - 1, r.id)).collect();
        Ok((replicas.first().ok_or("the partition has no replica")?.0, replicas))
    }

    /// Whether the machine's replica believes that it is the leader.
    pub(super) fn leads(&self, index: usize) -> bool {
        let node = self.world.machines[index].node();
        node.is_some_and(|node| node.all_hosted().iter().any(|hosted| hosted.replica.is_leader()))
    }

    /// The index of the leader's machine, if there is exactly one leader.
    pub(super) fn leader(&self) -> Option<usize> {
        let mut leaders = (0..self.world.machines.len()).filter(|index| self.leads(*index));
        leaders.next().filter(|_| leaders.next().is_none())
    }

    /// Waits until one of these machines leads.
    pub(super) async fn until_one_leads(&self, indexes: &[usize], limit: Duration) -> Result<(), String> {
        let end = now() + limit;
        while !indexes.iter().any(|index| self.leads(*index)) {
            if now() > end {
                return Err(format!("none of the machines {indexes:?} leads within {limit:?}"));
            }
            tokio::time::sleep(TIMER_RESOLUTION).await;
        }
        Ok(())
    }

    /// Cuts the link between two machines in both directions.
    pub(super) fn cut(&self, one: usize, other: usize) {
        let name = |index: usize| Selector::Process(format!("n{}", self.world.machines[index].id()));
        self.add_rule(name(one), name(other), Effect::Cut);
        self.add_rule(name(other), name(one), Effect::Cut);
    }

    /// Delays all messages from one machine to another by up to `late`.
    pub(super) fn delay(&self, from: usize, to: usize, late: Duration) {
        let name = |index: usize| Selector::Process(format!("n{}", self.world.machines[index].id()));
        self.add_rule(name(from), name(to), Effect::Late(1_000_000, late));
    }

    /// Drops all messages from a client to a machine.
    pub(super) fn cut_client(&self, client: usize, machine: usize) {
        let node = format!("n{}", self.world.machines[machine].id());
        self.add_rule(Selector::Process(format!("c{client}")), Selector::Process(node), Effect::Cut);
    }

    fn add_rule(&self, from: Selector, to: Selector, effect: Effect) {
        let rule = Rule { fault: FaultKind::CutZone, from, to, effect };
        self.world.net.links(|links| {
            links.add(rule);
        });
    }

    /// All shared keys. There are enough that a write of all of them gives some key a newer event.
    pub(super) fn keys(&self) -> Vec<i64> {
        (0..self.world.plan.keys).collect()
    }

    /// Writes all keys once. Fails unless all of them are acknowledged.
    pub(super) async fn write(&mut self, client: usize) -> Result<(), String> {
        let keys = self.keys();
        match self.workers[client].write_keys(&keys).await {
            true => Ok(()),
            false => Err(format!("a write of client {client} was not acknowledged")),
        }
    }

    /// Writes all keys, and retries until they are acknowledged.
    pub(super) async fn write_with_retries(&mut self, client: usize) -> Result<(), String> {
        let end = now() + FORM_LIMIT;
        while now() < end {
            if self.write(client).await.is_ok() {
                return Ok(());
            }
        }
        Err(format!("no write of client {client} is acknowledged within {FORM_LIMIT:?}"))
    }

    /// Lets time pass while lease reads keep the leader awake. A quiescent leader has no lease.
    pub(super) async fn keep_lease(&mut self, leader: usize, time: Duration) -> Result<(), String> {
        let end = now() + time;
        while now() < end {
            self.world.pass(self.world.plan.timing.heartbeat).await;
            if !self.read(leader, BY_LEASE, Duration::from_secs(2)).await {
                return Err("a leader that has a quorum answers no read by lease".into());
            }
        }
        Ok(())
    }

    /// Reads all keys and checks the results. Returns whether all keys were answered.
    pub(super) async fn read(&mut self, client: usize, level: ReadLevel, deadline: Duration) -> bool {
        let keys = self.keys();
        self.workers[client].read_at(&keys, RequiredWrites::Any, level, deadline).await
    }
}
