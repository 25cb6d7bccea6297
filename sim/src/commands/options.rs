//! Command-line overrides for parts of a seed's plan. They also serve to replay a minimized plan.

use std::time::Duration;

use clap::Args;
use stoa_sim::plan::{FaultKind, Moves, Plan, Workloads};

/// Overrides for the plan generated from the seed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct Overrides {
    /// Comma-separated fault kinds, or "none".
    #[arg(long)]
    pub faults: Option<String>,
    /// Duration of the fault injection phase, in seconds.
    #[arg(long)]
    pub chaos_s: Option<u64>,
    /// Number of clients.
    #[arg(long)]
    pub clients: Option<usize>,
    /// Number of partitions.
    #[arg(long)]
    pub partitions: Option<u32>,
    /// Maximum number of concurrent faults.
    #[arg(long)]
    pub overlap: Option<usize>,
    /// Disables replica moves.
    #[arg(long)]
    pub no_moves: bool,
    /// Disables the placement planner and node lifecycle operations.
    #[arg(long)]
    pub no_placement: bool,
    /// Comma-separated workloads to run in addition to full-row writes and reads: partial, mortal, catalog, loads,
    /// aging, teams, follower, repartitions, aggregates, erasures; or "none".
    #[arg(long)]
    pub work: Option<String>,
}

impl Overrides {
    /// The plan of `seed` with the overrides applied. Fails on an unknown fault or workload name.
    pub fn plan(&self, seed: u64) -> std::io::Result<Plan> {
        let mut plan = Plan::draw(seed);
        if let Some(names) = &self.faults {
            plan.faults = kinds(names)?;
            plan.lease_reads &= !plan.faults.iter().any(|kind| kind.stops_clocks());
        }
        if let Some(seconds) = self.chaos_s {
            plan.chaos = Duration::from_secs(seconds);
            plan.minimum_work = stoa_sim::plan::MinimumWork::default();
        }
        plan.clients = self.clients.unwrap_or(plan.clients);
        plan.partitions = self.partitions.unwrap_or(plan.partitions);
        plan.overlap = self.overlap.unwrap_or(plan.overlap);
        plan.placement &= !self.no_placement;
        if self.no_moves {
            plan.moves = Moves::None;
        }
        if let Some(names) = &self.work {
            plan.work = Workloads::named(names).map_err(std::io::Error::other)?;
        }
        Ok(plan)
    }

    /// A copy whose `--faults` option lists exactly `kinds`.
    pub fn with_faults(&self, kinds: &[FaultKind]) -> Self {
        let names: Vec<String> = kinds.iter().map(|kind| format!("{kind:?}")).collect();
        let faults = if names.is_empty() { "none".into() } else { names.join(",") };
        Self { faults: Some(faults), ..self.clone() }
    }

    /// The overrides as command-line arguments, each preceded by a space.
    pub fn args(&self) -> String {
        let Self { faults, chaos_s, clients, partitions, overlap, no_moves, no_placement, work } = self;
        let mut args = String::new();
        let mut push = |name: &str, value: Option<String>| {
            if let Some(value) = value {
                args.push_str(&format!(" --{name} {value}"));
            }
        };
        push("faults", faults.clone());
        push("chaos-s", chaos_s.map(|n| n.to_string()));
        push("clients", clients.map(|n| n.to_string()));
        push("partitions", partitions.map(|n| n.to_string()));
        push("overlap", overlap.map(|n| n.to_string()));
        push("work", work.clone());
        args.push_str(if *no_moves { " --no-moves" } else { "" });
        args.push_str(if *no_placement { " --no-placement" } else { "" });
        args
    }
}

fn kinds(names: &str) -> std::io::Result<Vec<FaultKind>> {
    let named = |name: &str| {
        FaultKind::named(name).ok_or_else(|| std::io::Error::other(format!("there is no kind of fault named {name:?}")))
    };
    names.split(',').filter(|name| *name != "none").map(named).collect()
}
