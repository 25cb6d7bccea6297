//! The plan of a run: cluster size, timing, workloads and faults. The seed determines all of it, and it is printed
//! before the run starts. A plan is plain data that knows nothing of the simulated cluster. Start reading at
//! [`Plan::draw`].

mod fault_kind;

use std::fmt;
use std::time::Duration;

use stoa_raft::RaftTiming;

use crate::rng::Rng;
pub use fault_kind::{FaultKind, FaultSpec, TABLE};

/// Which replica moves the simulated operator requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moves {
    /// None, except to rebuild a lost disk.
    None,
    /// Moves to another node in the same zone.
    Between,
    /// Also in-place rebuilds, which discard the old replica's data.
    InPlaceToo,
}

/// The workloads that run in addition to full-row writes and reads. Each is selected by its own random stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Workloads {
    /// The share of writes that set only some features, in parts per million.
    pub partial_per_million: u64,
    /// Whether clients crash during their work and are replaced.
    pub mortal: bool,
    /// Whether the catalog is changed.
    pub definitions: bool,
    /// Whether there are bulk loads.
    pub loads: bool,
    /// Whether rows with a TTL are written and read.
    pub aging: bool,
    /// Whether one project grants and revokes access while another keeps reading.
    pub teams: bool,
    /// Whether a consumer reads the change stream.
    pub follower: bool,
    /// Whether partitions are split and merged.
    pub repartitions: bool,
    /// Whether streams are ingested into aggregates.
    pub aggregates: bool,
    /// Whether keys are erased and purged. It is never drawn, because purges keep logs too short for some faults.
    pub erasures: bool,
}

impl Workloads {
    /// The workloads of `seed`.
    pub fn draw(seed: u64) -> Self {
        Self {
            partial_per_million: *Rng::new(seed, "partial rows").pick(&[0, 300_000, 600_000, 900_000]),
            mortal: Rng::new(seed, "mortal clients").bernoulli_ppm(400_000),
            definitions: Rng::new(seed, "catalog changes").bernoulli_ppm(400_000),
            loads: Rng::new(seed, "bulk loads").bernoulli_ppm(400_000),
            aging: Rng::new(seed, "rows that expire").bernoulli_ppm(400_000),
            teams: Rng::new(seed, "two teams").bernoulli_ppm(400_000),
            follower: Rng::new(seed, "a follower").bernoulli_ppm(400_000),
            repartitions: Rng::new(seed, "splits and merges").bernoulli_ppm(400_000),
            aggregates: Rng::new(seed, "aggregates").bernoulli_ppm(300_000),
            erasures: false,
        }
    }

    /// Parses a comma-separated list of workload names, or "none". With "partial", half of the writes are partial.
    ///
    /// # Errors
    /// If a name is unknown.
    pub fn named(names: &str) -> Result<Self, String> {
        let mut work = Self::default();
        for name in names.split(',') {
            match name {
                "none" => {}
                "partial" => work.partial_per_million = 500_000,
                "mortal" => work.mortal = true,
                "catalog" => work.definitions = true,
                "loads" => work.loads = true,
                "aging" => work.aging = true,
                "teams" => work.teams = true,
                "follower" => work.follower = true,
                "repartitions" => work.repartitions = true,
                "aggregates" => work.aggregates = true,
                "erasures" => work.erasures = true,
                _ => {
                    let known = "partial, mortal, catalog, loads, aging, teams, follower, repartitions, aggregates, \
                                 erasures or none";
                    return Err(format!("there is no work named {name:?}: {known}"));
                }
            }
        }
        Ok(work)
    }

    /// The description of each workload, and whether it is enabled.
    pub fn kinds(&self) -> [(&'static str, bool); 10] {
        [
            ("partial rows", self.partial_per_million > 0),
            ("mortal clients", self.mortal),
            ("catalog changes", self.definitions),
            ("bulk loads", self.loads),
            ("rows that expire", self.aging),
            ("teams", self.teams),
            ("a follower", self.follower),
            ("splits and merges", self.repartitions),
            ("aggregates", self.aggregates),
            ("erasures", self.erasures),
        ]
    }
}

impl fmt::Display for Workloads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partial_per_million, mortal, definitions, loads, aging, teams, follower, repartitions, .. } = self;
        let Self { aggregates, erasures, .. } = self;
        let percent = partial_per_million / 10_000;
        write!(
            f,
            "partial rows {percent} %, mortal clients {mortal}, catalog changes {definitions}, bulk loads {loads}, \
             rows that expire {aging}, teams {teams}, a follower {follower}, splits and merges {repartitions}, \
             aggregates {aggregates}, erasures {erasures}"
        )
    }
}

/// Log and snapshot sizes. They are small, so that segment changes, snapshots and purges happen often.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// A Raft group takes a snapshot after this many bytes of entries.
    pub snapshot_log_bytes: u64,
    /// Some groups take snapshots after this many bytes of entries in all groups together.
    pub replay_log_bytes: u64,
    /// The size of the log writer's queue, in bytes. It writes up to a quarter of that at once.
    pub queue_bytes: u64,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { segment_bytes: 64 << 10, snapshot_log_bytes: 32 << 10, replay_log_bytes: 96 << 10, queue_bytes: 1 << 20 }
    }
}

impl Sizes {
    /// The sizes of `seed`.
    pub fn draw(seed: u64) -> Self {
        let rng = Rng::new(seed, "sizes");
        Self {
            segment_bytes: *rng.pick(&[32 << 10, 64 << 10, 64 << 10, 192 << 10]),
            snapshot_log_bytes: *rng.pick(&[16 << 10, 32 << 10, 32 << 10, 96 << 10]),
            replay_log_bytes: *rng.pick(&[48 << 10, 96 << 10, 1 << 20]),
            queue_bytes: *rng.pick(&[256 << 10, 1 << 20]),
        }
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kib = |bytes: u64| bytes >> 10;
        let Self { segment_bytes, snapshot_log_bytes, replay_log_bytes, queue_bytes } = *self;
        write!(
            f,
            "segments of {} KiB, snapshots after {} KiB or {} KiB in all, queues of {} KiB",
            kib(segment_bytes),
            kib(snapshot_log_bytes),
            kib(replay_log_bytes),
            kib(queue_bytes)
        )
    }
}

/// The Raft timing of `seed`: the production default in half of the runs, and faster or slower in the others.
fn timing(seed: u64) -> RaftTiming {
    let of = |heartbeat, election_min, election_max| RaftTiming {
        heartbeat: Duration::from_millis(heartbeat),
        election_min: Duration::from_millis(election_min),
        election_max: Duration::from_millis(election_max),
        ..RaftTiming::default()
    };
    let usual = RaftTiming::default();
    *Rng::new(seed, "timing").pick(&[usual, usual, of(60, 240, 400), of(200, 700, 1_100)])
}

/// The work that clients must complete for a run to pass, because an idle cluster proves nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MinimumWork {
    /// Acknowledged batches, of one to three rows each.
    pub writes: u64,
    /// Multi-gets that answered at least one key.
    pub reads: u64,
}

/// The minimum work of every random plan.
pub const MINIMUM_WORK: MinimumWork = MinimumWork { writes: 500, reads: 2_000 };

/// All parameters of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The number of nodes. They are assigned to three zones round-robin.
    pub nodes: u64,
    /// The initial number of partitions.
    pub partitions: u32,
    /// The number of clients. They are assigned to three zones round-robin.
    pub clients: usize,
    /// The number of keys that all clients share.
    pub keys: i64,
    /// The planned duration of the fault phase.
    pub chaos: Duration,
    /// The work that clients must complete. Until they have, faults continue for up to four times the planned duration.
    pub minimum_work: MinimumWork,
    /// A client's longest pause between two calls.
    pub pace: Duration,
    /// Whether logs reserve space for a full disk.
    pub reserve: bool,
    /// The kinds of fault to inject. It is empty in a fault-free run.
    pub faults: Vec<FaultKind>,
    /// The longest pause between two injections of one kind. If it is `None`, the seed selects one per kind.
    pub fault_pause: Option<Duration>,
    /// How many faults may be active at once.
    pub overlap: usize,
    /// Whether clients make lease reads. They must not if a clock stops or exceeds the drift bound, because leases rely
    /// on clocks.
    pub lease_reads: bool,
    /// Which replica moves the operator requests.
    pub moves: Moves,
    /// Whether the planner runs, while an administrator adds, drains and removes nodes.
    pub placement: bool,
    /// The optional workloads.
    pub work: Workloads,
    /// The Raft timing.
    pub timing: RaftTiming,
    /// The log and snapshot sizes.
    pub sizes: Sizes,
}

impl Plan {
    /// The plan of `seed`. Each seed has its own mix of faults, and some have none.
    pub fn draw(seed: u64) -> Self {
        let rng = Rng::new(seed, "plan");
        let moves = *Rng::new(seed, "moves").pick(&[Moves::None, Moves::Between, Moves::InPlaceToo]);
        // An in-place rebuild already discards one copy of the data, so no fault may destroy another.
        let mut faults = mix(seed);
        faults.retain(|kind| !(kind.damages() && moves == Moves::InPlaceToo));
        // A disk rollback is detected only by running peers that know of newer data.
        if faults.contains(&FaultKind::OldDisk) {
            faults.retain(|kind| kind.keeps_nodes_connected());
        }
        let (clients, pace) = (3 + rng.below(3) as usize, Duration::from_millis(20 + rng.below(60)));
        let (clients, pace) = many_clients(seed).map_or((clients, pace), |many| (many, pace * 3));
        let plan = Self {
            seed,
            nodes: more_nodes(seed).unwrap_or(*rng.pick(&[3, 3, 4, 6])),
            partitions: 1 + rng.below(4) as u32,
            clients,
            keys: 20 + rng.below(80) as i64,
            chaos: Duration::from_secs(30 + rng.below(10)),
            minimum_work: MINIMUM_WORK,
            pace,
            reserve: Rng::new(seed, "reserve").bernoulli_ppm(700_000),
            overlap: 1 + rng.below(4) as usize,
            lease_reads: !faults.iter().any(|kind| kind.stops_clocks()),
            faults,
            moves,
            placement: false,
            fault_pause: None,
            work: Workloads::draw(seed),
            timing: timing(seed),
            sizes: Sizes::draw(seed),
        };
        // Rollback detection needs the same peers before and after.
        let placement =
            Rng::new(seed, "placement").bernoulli_ppm(350_000) && !plan.faults.contains(&FaultKind::OldDisk);
        if placement { plan.with_placement() } else { plan }
    }

    /// Turns the planner on, and adds the faults that only such runs have. A run without faults stays so.
    fn with_placement(mut self) -> Self {
        self.placement = true;
        if self.faults.is_empty() {
            return self;
        }
        let rng = Rng::new(self.seed, "placement faults");
        if rng.bernoulli_ppm(700_000) {
            self.faults.retain(|kind| !kind.damages());
            self.faults.push(if rng.bernoulli_ppm(600_000) { FaultKind::LostNode } else { FaultKind::EmptiedDisk });
            if self.moves == Moves::InPlaceToo {
                self.moves = Moves::Between;
            }
        }
        if rng.bernoulli_ppm(700_000) {
            self.faults.push(*rng.pick(&FaultKind::LONG));
        }
        self
    }

    /// A run without faults.
    pub fn fault_free(seed: u64, partitions: u32, chaos: Duration) -> Self {
        Self {
            nodes: 3,
            partitions,
            clients: 3,
            keys: 40,
            chaos,
            minimum_work: MinimumWork::default(),
            pace: Duration::from_millis(60),
            faults: Vec::new(),
            moves: Moves::None,
            placement: false,
            timing: RaftTiming::default(),
            sizes: Sizes::default(),
            ..Self::draw(seed)
        }
    }

    /// Whether nodes start with a release that supports only the first cluster version.
    pub fn upgrades(&self) -> bool {
        self.faults.contains(&FaultKind::Upgrade)
    }

    /// The longest pause between two injections of `kind`. It varies between seeds.
    pub fn pause_of(&self, kind: FaultKind) -> Duration {
        self.fault_pause.unwrap_or_else(|| {
            let rng = Rng::new(self.seed, &format!("rate of {kind:?}"));
            Duration::from_secs(if kind.spec().drawn { *rng.pick(&PAUSES_S) } else { PLACEMENT_PAUSE_S })
        })
    }
}

/// One run in twelve has a larger cluster, mostly with uneven zones. Such runs are rare because every node costs time.
fn more_nodes(seed: u64) -> Option<u64> {
    let rng = Rng::new(seed, "more nodes");
    (rng.below(12) == 0).then(|| *rng.pick(&[5, 7, 8, 9]))
}

/// One run in eight has many clients, each with a slower pace.
fn many_clients(seed: u64) -> Option<usize> {
    let rng = Rng::new(seed, "many clients");
    (rng.below(8) == 0).then(|| *rng.pick(&[8, 12, 20]))
}

/// The choices for the longest pause between two injections of one kind, in seconds.
const PAUSES_S: [u64; 4] = [2, 4, 8, 16];
/// The longest pause for the faults of placement runs, which occur once or twice at any point of a run.
const PLACEMENT_PAUSE_S: u64 = 22;
/// The choices for the probability that each kind of fault is in a run, in parts per million. Some runs have no faults,
/// some have a few kinds, and some have most.
const DENSITIES_PPM: [u64; 10] = [0, 100_000, 100_000, 200_000, 200_000, 200_000, 350_000, 350_000, 500_000, 700_000];

/// Selects the faults of `seed`. Each kind has its own random stream, so adding a kind does not affect the others. At
/// most one kind damages a disk, because only one machine per run may be damaged.
fn mix(seed: u64) -> Vec<FaultKind> {
    let density = *Rng::new(seed, "density of faults").pick(&DENSITIES_PPM);
    let damage: Vec<FaultKind> = FaultKind::all().filter(|kind| kind.damages()).collect();
    let damage = *Rng::new(seed, "kind of damage").pick(&damage);
    let fits = |kind: &FaultKind| !kind.damages() || *kind == damage;
    let drawn = |kind: &FaultKind| {
        // Double the probability, because the other damaging kinds are already excluded.
        let density = if kind.damages() { (density * 2).min(1_000_000) } else { density };
        Rng::new(seed, &format!("draw {kind:?}")).bernoulli_ppm(density)
    };
    FaultKind::all().filter(fits).filter(drawn).collect()
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}: {} nodes, {} partitions, {} clients, {} keys, {:?} of work at a pace of {:?}, reserve {}, \
             lease reads {}, moves {:?}, placement {}, {}, heartbeats each {:?}, elections after {:?} to {:?}, {}, faults (up to {} at once, each with its longest pause) [",
            self.seed,
            self.nodes,
            self.partitions,
            self.clients,
            self.keys,
            self.chaos,
            self.pace,
            self.reserve,
            self.lease_reads,
            self.moves,
            self.placement,
            self.work,
            self.timing.heartbeat,
            self.timing.election_min,
            self.timing.election_max,
            self.sizes,
            self.overlap,
        )?;
        for (place, kind) in self.faults.iter().enumerate() {
            let comma = if place == 0 { "" } else { ", " };
            write!(f, "{comma}{kind:?} {:?}", self.pause_of(*kind))?;
        }
        write!(f, "]")
    }
}
