//! Corruption and rollback of durable data. An affected replica has forgotten what it acknowledged, so it must not
//! continue normally.
//!
//! At most one machine per run is damaged, because Stoa does not promise to keep rows if a second copy is damaged
//! before the first is replaced. If the node cannot use its data, the machine gets an empty disk and the operator
//! rebuilds its replicas.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use stoa_protocol::message::ReplicaStatus;
use stoa_protocol::{METADATA_PARTITION, PartitionId};

use super::Step;
use super::lost_disk::machine_to_damage;
use crate::checkers::{Violation, corruption_detection};
use crate::cluster::machine::Crash;
use crate::cluster::repair::rebuild;
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Rng;
use crate::storage::snapshots::{self, CorruptFile};

/// How long after a restart the operator inspects the machine.
const INSPECT_AFTER: Duration = Duration::from_secs(2);
/// A node that is catching up may leave its snapshots' rows unread for 30 s. This is that
/// time in halves of [`INSPECT_AFTER`].
const HYDRATION_DELAY_POLLS: u32 = 30;
/// Within this time, peers learn how far a node's log has advanced.
const PEERS_LEARN_WITHIN: Duration = Duration::from_secs(1);
const SECTOR: usize = 512;
/// The bytes at the end of a segment that later frames may not have recorded as durable yet. Damage there looks like a
/// torn tail, which is a different fault.
const UNRECORDED_TAIL_BYTES: usize = 16 << 10;
/// One snapshot corruption in this many hits the `replica` file, which names the snapshots' owner.
const REPLICA_FILE_ONE_IN: u64 = 8;
/// Part of the exit message of a node that detects a disk rollback.
const ROLLBACK_MESSAGE: &str = "is an outdated copy";
/// The size of a segment's preamble, which holds the votes and positions of all Raft groups.
const PREAMBLE_BYTES: usize = 512;

pub fn corrupt_log(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    corrupt_disk(world, rng, duration, |disk, rng| {
        let (path, len) = some_segment(disk, rng)?;
        let offset = rng.below(len as u64) as usize;
        disk.flip(&path, offset, rng.below(8) as u8);
        Some(format!("a bit of {} at {offset}", path.display()))
    })
}

pub fn corrupt_vote(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    corrupt_disk(world, rng, duration, |disk, rng| {
        let (path, len) = some_segment(disk, rng)?;
        let offset = rng.below(len.min(PREAMBLE_BYTES) as u64) as usize;
        disk.flip(&path, offset, rng.below(8) as u8);
        Some(format!("a bit of the head of {} at {offset}", path.display()))
    })
}

pub fn corrupt_snapshot(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    corrupt_disk(world, rng, duration, |disk, rng| {
        let files: Vec<PathBuf> = disk.paths().into_iter().filter(|path| path.starts_with("snapshots")).collect();
        let is_ok = |path: &&PathBuf| disk.synced_bytes(path) > 0;
        let of_snapshots: Vec<&PathBuf> = files.iter().filter(|path| is_of_snapshot(path)).filter(is_ok).collect();
        // The `replica` file exists from the start. Wait for a snapshot, which is the main target.
        if of_snapshots.is_empty() {
            return None;
        }
        let path = match rng.below(REPLICA_FILE_ONE_IN) {
            0 => *rng.pick(&files.iter().filter(|path| path.ends_with("replica")).filter(is_ok).collect::<Vec<_>>()),
            _ => *rng.pick(&of_snapshots),
        };
        let offset = rng.below(disk.synced_bytes(path) as u64) as usize;
        disk.flip(path, offset, rng.below(8) as u8);
        Some(format!("a bit of {} at {offset}", path.display()))
    })
}

pub fn lost_write(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    corrupt_disk(world, rng, duration, |disk, rng| {
        let (path, len) = some_segment(disk, rng)?;
        let offset = rng.below((len / SECTOR) as u64) as usize * SECTOR;
        if disk.bytes(&path)[offset..offset + SECTOR].iter().all(|byte| *byte == 0) {
            return None;
        }
        disk.overwrite(&path, offset, &[0; SECTOR]);
        Some(format!("a sector of {} at {offset} was never written", path.display()))
    })
}

pub fn misdirected_write(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    corrupt_disk(world, rng, duration, |disk, rng| {
        let ((path, len), (from, from_len)) = (some_segment(disk, rng)?, some_segment(disk, rng)?);
        let sector = |len: usize| rng.below((len / SECTOR) as u64) as usize * SECTOR;
        let (offset, from_offset) = (sector(len), sector(from_len));
        let bytes = disk.bytes(&from)[from_offset..from_offset + SECTOR].to_vec();
        if disk.bytes(&path)[offset..offset + SECTOR] == bytes {
            return None;
        }
        disk.overwrite(&path, offset, &bytes);
        Some(format!("a sector of {} at {from_offset} over one of {} at {offset}", from.display(), path.display()))
    })
}

pub fn roll_back_disk(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = machine_to_damage(world, rng)?;
    let incarnation = world.machines[index].node()?.info().incarnation;
    let image = world.machines[index].disk.copy();
    world.machines[index].expect_exit(ROLLBACK_MESSAGE);
    let end_before_rollback = Rc::new(Cell::new(None));
    let seen = end_before_rollback.clone();
    let note = move |world: &mut World| seen.set(log_end(&world.machines[index].disk));
    let roll_back = move |world: &mut World| {
        world.machines[index].crash(Crash::Process);
        let old = log_end(&image) < end_before_rollback.take();
        world.observer.lose(world.machines[index].id());
        world.machines[index].disk.become_copy_of(&image);
        world.machines[index].set_damage("it is an old image".into(), incarnation);
        // With network faults or crashes, peers may not know what the node had acknowledged.
        if old && world.plan.faults.iter().all(|kind| kind.keeps_nodes_connected()) {
            world.observer.mark_rolled_back(world.machines[index].id());
        }
        world.machines[index].start();
    };
    // A node without replicas checks with no peer, so it would only notice the rollback when it is given one.
    let has_replicas =
        move |world: &World| world.machines[index].node().is_some_and(|node| !node.status().replicas.is_empty());
    let inspect = move |world: &mut World| match is_healthy(world, index) && has_replicas(world) {
        // Peers know of nothing newer, so the node has acknowledged nothing since the copy was taken.
        true => world.machines[index].clear_damage(),
        false => rebuild(world, index),
    };
    let inspect = move |world: &mut World| {
        inspect(world);
        world.machines[index].stop_expecting_exit(ROLLBACK_MESSAGE);
    };
    let steps = [
        Step::new(duration - PEERS_LEARN_WITHIN, note),
        Step::new(PEERS_LEARN_WITHIN, roll_back),
        Step::new(INSPECT_AFTER, inspect),
    ];
    Some(steps.into())
}

/// Corrupts the disk of a machine, whose process may be running or down, and schedules a restart on the damaged data.
fn corrupt_disk(
    world: &mut World,
    rng: &Rng,
    duration: Duration,
    damage: impl Fn(&crate::environment::disk::SimDisk, &Rng) -> Option<String>,
) -> Option<Vec<Step>> {
    let index = machine_to_damage(world, rng)?;
    let incarnation = world.machines[index].node()?.info().incarnation;
    if rng.bernoulli_ppm(500_000) {
        world.machines[index].crash(Crash::Process);
    }
    let description = damage(&world.machines[index].disk, rng);
    let corrupted = description.is_some();
    if let Some(description) = description {
        world.machines[index].set_damage(description, incarnation);
    }
    // Nothing was corrupted, so undo the crash.
    if !corrupted {
        world.machines[index].start_if_down();
    }
    corrupted.then(|| restart_and_inspect(index, duration))
}

/// The steps after a corruption: the process restarts, and a little later the operator checks whether the node is
/// healthy and rebuilds it if not.
fn restart_and_inspect(index: usize, duration: Duration) -> Vec<Step> {
    let started = Rc::new(Cell::new(0));
    let corrupt_files: Rc<RefCell<Vec<CorruptFile>>> = Rc::default();
    let (start_count, corrupt) = (started.clone(), corrupt_files.clone());
    let restart = move |world: &mut World| {
        world.machines[index].crash(Crash::Process);
        corrupt.replace(snapshots::damaged(&world.machines[index].disk));
        // Make the observer record the damage now, because the segment may be gone by the next check.
        world.observer.is_damaged(world.machines[index].id());
        world.machines[index].start();
        start_count.set(world.machines[index].start_count());
    };
    let (corrupt, mut polls) = (corrupt_files.clone(), 0);
    let awaits_hydration = move |world: &World| {
        polls += 1;
        let (id, corrupt) = (world.machines[index].id(), corrupt.borrow());
        let is_of_rows = |corrupt: &CorruptFile| {
            corrupt.group != METADATA_PARTITION.0
                && corrupt.file.extension().is_some_and(|extension| extension == "chunk")
        };
        let is_unseen = |corrupt: &CorruptFile| {
            let runs =
                world.machines[index].node().is_some_and(|node| node.hosted(PartitionId(corrupt.group)).is_some());
            !runs && is_healthy(world, index)
                || corruption_detection::check_files(id, corrupt, running(world, index, corrupt.group)).is_some()
        };
        polls < HYDRATION_DELAY_POLLS
            && corrupt.iter().all(is_of_rows)
            && corrupt.iter().any(is_unseen)
            && is_catching_up(world, index)
    };
    let inspect = move |world: &mut World| {
        let (id, healthy) = (world.machines[index].id(), is_healthy(world, index));
        // A process that has restarted in the meantime may not have read everything yet.
        if world.machines[index].start_count() == started.get() {
            // A node that has recorded the damage may be healthy again, because the damaged replica was replaced or
            // moved.
            let recorded_damage = world.machines[index].disk.paths().iter().any(|path| path == Path::new("damage"));
            let log = corruption_detection::check(id, healthy && !recorded_damage, world.observer.is_damaged(id));
            world.violations.extend(log.map(|message| Violation { checker: "rot in a log is found", message }));
            for corrupt in corrupt_files.take() {
                let message = corruption_detection::check_files(id, &corrupt, running(world, index, corrupt.group));
                world
                    .violations
                    .extend(message.map(|message| Violation { checker: "rot in a snapshot is found", message }));
            }
        }
        if !healthy {
            rebuild(world, index);
        }
    };
    vec![
        Step::new(duration, restart),
        Step::wait(INSPECT_AFTER / 2, awaits_hydration),
        Step::new(INSPECT_AFTER / 2, inspect),
    ]
}

/// Whether a replica that the map assigns to the machine has not started yet, or is healthy but still catching up.
fn is_catching_up(world: &World, index: usize) -> bool {
    let Some(node) = world.machines[index].node() else { return false };
    let state = node.state();
    let partitions = state.map.sets.iter().flat_map(|set| &set.partitions);
    let ours = partitions.filter(|partition| partition.replicas.iter().any(|replica| replica.node == node.info().id));
    ours.map(|partition| node.hosted(partition.id)).any(|hosted| {
        hosted.is_none_or(|hosted| !hosted.replica.is_caught_up() && hosted.replica.halt_reason().is_none())
    })
}

/// Whether the node is running and has no problem with its data. Being isolated or behind does not count as one.
fn is_healthy(world: &World, index: usize) -> bool {
    let is_ok =
        |replica: &ReplicaStatus| replica.trouble.is_empty() || running(world, index, replica.partition.0).is_some();
    world.machines[index].node().is_some_and(|node| node.status().replicas.iter().all(is_ok))
}

/// The ID of the machine's replica of `group`, if it is running and healthy.
fn running(world: &World, index: usize, group: u64) -> Option<u64> {
    let node = world.machines[index].node()?;
    if group == METADATA_PARTITION.0 {
        return node.metadata_replica().filter(|root| root.halt_reason().is_none()).map(|root| root.id().0);
    }
    let hosted = node.hosted(PartitionId(group))?;
    hosted.replica.halt_reason().is_none().then(|| hosted.replica.id().0)
}

/// The newest log segment and its number of durable bytes.
fn log_end(disk: &crate::environment::disk::SimDisk) -> Option<(PathBuf, usize)> {
    let newest = disk.paths().into_iter().filter(|path| is_segment(path)).max()?;
    let bytes = disk.synced_bytes(&newest);
    Some((newest, bytes))
}

/// Whether a file belongs to a complete snapshot. The directory name of one that is being written or deleted starts
/// with a word instead of a digit.
fn is_of_snapshot(path: &Path) -> bool {
    let name = path.iter().nth(2).and_then(|name| name.to_str());
    path.iter().count() == 4 && name.is_some_and(|name| name.starts_with(|first: char| first.is_ascii_digit()))
}

fn is_segment(path: &Path) -> bool {
    path.starts_with("wal") && path.extension().is_some_and(|end| end == "wal")
}

/// A random log segment, and the length of its prefix that is certain to be recorded as durable.
fn some_segment(disk: &crate::environment::disk::SimDisk, rng: &Rng) -> Option<(PathBuf, usize)> {
    let segments: Vec<(PathBuf, usize)> = disk
        .paths()
        .into_iter()
        .filter(|path| is_segment(path))
        .map(|path| {
            let recorded = disk.synced_bytes(&path).saturating_sub(UNRECORDED_TAIL_BYTES);
            (path, recorded)
        })
        .filter(|(_, recorded)| *recorded >= SECTOR)
        .collect();
    (!segments.is_empty()).then(|| rng.pick(&segments).clone())
}
