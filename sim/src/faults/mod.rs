//! Fault injection. Each [`FaultKind`] has a function that changes the world at once and returns the follow-up steps,
//! the last of which undoes the fault. Faults know nothing of the workloads. Start reading at `timeline.rs`.
//!
//! To add a fault, add a row to `kinds!` in `plan/fault_kind.rs`, a function next to related faults, and an arm to
//! `injector`. Plans, timelines, `sweep` and `minimise` pick it up from there.

mod clock;
mod corruption;
mod crash_points;
mod disk;
mod lost_disk;
mod network;
mod process;
mod timeline;
mod transfer;
mod upgrade;

use std::fmt;
use std::time::Duration;

use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Rng;

pub use timeline::FaultCounts;
pub(crate) use timeline::run_faults;

/// A delayed action of an active fault.
pub struct Step {
    /// The delay after the previous step.
    pub after: Duration,
    /// The action.
    pub act: Box<dyn FnOnce(&mut World)>,
    /// Checked after the delay. While it returns true, the delay repeats.
    pub waits: Box<dyn FnMut(&World) -> bool>,
}

impl Step {
    /// A step that runs `act` after a delay.
    pub fn new(after: Duration, act: impl FnOnce(&mut World) + 'static) -> Self {
        Self { after, act: Box::new(act), waits: Box::new(|_| false) }
    }

    /// A step that only waits, in intervals of `each`, until `waits` returns false. It waits at least once.
    pub fn wait(each: Duration, waits: impl FnMut(&World) -> bool + 'static) -> Self {
        Self { after: each, act: Box::new(|_| {}), waits: Box::new(waits) }
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "after {:?}", self.after)
    }
}

/// Injects a fault for about the given duration, and returns its follow-up steps. Returns `None` if there is no target
/// at the moment.
pub type InjectFn = fn(&mut World, FaultKind, &Rng, Duration) -> Option<Vec<Step>>;

/// Returns how often a kind of fault has had an effect so far.
pub type EffectFn = fn(&World, FaultKind) -> u64;

/// The injection function of `kind`. A passive fault, which waits for an operation to affect, also has a function that
/// counts its effects: an injection counts only if that count rises while it is active.
fn injector(kind: FaultKind) -> (InjectFn, Option<EffectFn>) {
    match kind {
        FaultKind::CrashProcess => (process::crash, None),
        FaultKind::PowerLoss => (process::power_loss, None),
        FaultKind::ZoneDown => (process::zone_down, None),
        FaultKind::PowerLossOfAll => (process::power_loss_of_all, None),
        FaultKind::Hold => (process::pause, None),
        FaultKind::CrashLoop => (process::crash_loop, None),
        FaultKind::RollingRestart => (process::rolling_restart, None),
        FaultKind::Upgrade => (upgrade::upgrade, None),
        FaultKind::SlowNode => (process::slow_node, None),
        FaultKind::Suspend => (process::suspend, None),
        FaultKind::KernelSuspend => (process::kernel_suspend, None),
        FaultKind::KillAtSnapshot => (crash_points::at_snapshot, Some(crash_points::triggered)),
        FaultKind::KillAtSync => (crash_points::at_sync, Some(crash_points::triggered)),
        FaultKind::KillAtRename => (crash_points::at_rename, Some(crash_points::triggered)),
        FaultKind::TransferLeader => (transfer::transfer_leader, Some(transfer::started)),
        FaultKind::CutZone => (network::cut_zone, Some(network::hits)),
        FaultKind::CutOneWay => (network::cut_one_way, Some(network::hits)),
        FaultKind::DeafNode => (network::deaf_node, Some(network::hits)),
        FaultKind::CutPair => (network::cut_pair, Some(network::hits)),
        FaultKind::Bridge => (network::bridge, Some(network::hits)),
        FaultKind::Swizzle => (network::swizzle, Some(network::hits)),
        FaultKind::Flapping => (network::flapping, Some(network::hits)),
        FaultKind::ClientsOffLeader => (network::clients_off_leader, Some(network::hits)),
        FaultKind::Loss => (network::loss, Some(network::hits)),
        FaultKind::Spikes => (network::spikes, Some(network::hits)),
        FaultKind::Reorder => (network::reorder, Some(network::hits)),
        FaultKind::Duplicates => (network::duplicates, Some(network::hits)),
        FaultKind::Replay => (network::replay, Some(network::hits)),
        FaultKind::FlippedBits => (network::flipped_bits, Some(network::hits)),
        FaultKind::BrokenConnections => (network::broken_connections, Some(network::hits)),
        FaultKind::FailedSync => (disk::failed_sync, Some(disk::failed_syncs)),
        FaultKind::FullDisk => (disk::full, Some(disk::full_appends)),
        FaultKind::SlowDisk => (disk::slow, None),
        FaultKind::HungDisk => (disk::hung, None),
        FaultKind::RotInLog => (corruption::corrupt_log, None),
        FaultKind::RotInSnapshot => (corruption::corrupt_snapshot, None),
        FaultKind::RotInVote => (corruption::corrupt_vote, None),
        FaultKind::LostWrite => (corruption::lost_write, None),
        FaultKind::MisdirectedWrite => (corruption::misdirected_write, None),
        FaultKind::LostDisk => (lost_disk::lose, None),
        FaultKind::OldDisk => (corruption::roll_back_disk, None),
        FaultKind::WallJump => (clock::wall_jump, None),
        FaultKind::WallStrobe => (clock::wall_strobe, None),
        FaultKind::Drift => (clock::drift, None),
        FaultKind::LostNode => (lost_disk::lose_node, None),
        FaultKind::EmptiedDisk => (lost_disk::empty, None),
        FaultKind::LongOutage => (process::crash, None),
        FaultKind::LongCut => (network::cut_followers, Some(network::hits)),
        FaultKind::LongFullDisk => (disk::overfull, Some(disk::full_appends)),
    }
}
