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
use stoa_protocol::{PartitionId, ROOT_PARTITION};

use super::Step;
use super::lost_disk::may_damage;
use crate::checkers::{Broken, corruption_detection};
use crate::cluster::machine::Crash;
use crate::cluster::repair::rebuild;
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Chance;
use crate::storage::snapshots::{self, Rot};

/// How long after a restart the operator inspects the machine.
const LOOK_AFTER: Duration = Duration::from_secs(2);
/// A node that is catching up may leave its snapshots' rows unread for 30 s (docs/reference/limits.md). This is that
/// time in halves of [`INSPECT_AFTER`].
const HEAD_START_LOOKS: u32 = 30;
/// Within this time, peers learn how far a node's log has advanced.
const HEARD_AFTER: Duration = Duration::from_secs(1);
const SECTOR: usize = 512;
/// The bytes at the end of a segment that later frames may not have recorded as durable yet. Damage there looks like a
/// torn tail, which is a different fault.
const UNATTESTED: usize = 16 << 10;
/// One snapshot corruption in this many hits the `replica` file, which names the snapshots' owner.
const WHOSE: u64 = 8;
/// Part of the exit message of a node that detects a disk rollback.
const OLD: &str = "is an outdated copy";
/// The size of a segment's preamble, which holds the votes and positions of all Raft groups.
const HEAD: usize = 512;

pub fn rot_in_log(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    strike(world, chance, lasts, |disk, chance| {
        let (path, len) = some_segment(disk, chance)?;
        let at = chance.below(len as u64) as usize;
        disk.flip(&path, at, chance.below(8) as u8);
        Some(format!("a bit of {} at {at}", path.display()))
    })
}

pub fn rot_in_vote(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    strike(world, chance, lasts, |disk, chance| {
        let (path, len) = some_segment(disk, chance)?;
        let at = chance.below(len.min(HEAD) as u64) as usize;
        disk.flip(&path, at, chance.below(8) as u8);
        Some(format!("a bit of the head of {} at {at}", path.display()))
    })
}

pub fn rot_in_snapshot(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    strike(world, chance, lasts, |disk, chance| {
        let files: Vec<PathBuf> = disk.paths().into_iter().filter(|path| path.starts_with("snapshots")).collect();
        let sound = |path: &&PathBuf| disk.synced_bytes(path) > 0;
        let of_snapshots: Vec<&PathBuf> = files.iter().filter(|path| is_of_snapshot(path)).filter(sound).collect();
        // The `replica` file exists from the start. Wait for a snapshot, which is the main target.
        if of_snapshots.is_empty() {
            return None;
        }
        let path = match chance.below(WHOSE) {
            0 => *chance.pick(&files.iter().filter(|path| path.ends_with("replica")).filter(sound).collect::<Vec<_>>()),
            _ => *chance.pick(&of_snapshots),
        };
        let at = chance.below(disk.synced_bytes(path) as u64) as usize;
        disk.flip(path, at, chance.below(8) as u8);
        Some(format!("a bit of {} at {at}", path.display()))
    })
}

pub fn lost_write(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    strike(world, chance, lasts, |disk, chance| {
        let (path, len) = some_segment(disk, chance)?;
        let at = chance.below((len / SECTOR) as u64) as usize * SECTOR;
        if disk.bytes(&path)[at..at + SECTOR].iter().all(|byte| *byte == 0) {
            return None;
        }
        disk.overwrite(&path, at, &[0; SECTOR]);
        Some(format!("a sector of {} at {at} was never written", path.display()))
    })
}

pub fn misdirected_write(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    strike(world, chance, lasts, |disk, chance| {
        let ((path, len), (from, from_len)) = (some_segment(disk, chance)?, some_segment(disk, chance)?);
        let sector = |len: usize| chance.below((len / SECTOR) as u64) as usize * SECTOR;
        let (at, from_at) = (sector(len), sector(from_len));
        let bytes = disk.bytes(&from)[from_at..from_at + SECTOR].to_vec();
        if disk.bytes(&path)[at..at + SECTOR] == bytes {
            return None;
        }
        disk.overwrite(&path, at, &bytes);
        Some(format!("a sector of {} at {from_at} over one of {} at {at}", from.display(), path.display()))
    })
}

pub fn old_disk(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = may_damage(world, chance)?;
    let incarnation = world.machines[at].node()?.info().incarnation;
    let image = world.machines[at].disk.copy();
    world.machines[at].excuse(OLD);
    let had = Rc::new(Cell::new(None));
    let seen = had.clone();
    let note = move |world: &mut World| seen.set(log_end(&world.machines[at].disk));
    let back = move |world: &mut World| {
        world.machines[at].crash(Crash::Process);
        let old = log_end(&image) < had.take();
        world.observer.lose(world.machines[at].id());
        world.machines[at].disk.become_copy_of(&image);
        world.machines[at].set_damage("it is an old image".into(), incarnation);
        // With network faults or crashes, peers may not know what the node had acknowledged.
        if old && world.plan.faults.iter().all(|kind| kind.lets_nodes_hear()) {
            world.observer.is_old(world.machines[at].id());
        }
        world.machines[at].start();
    };
    // A node without replicas checks with no peer, so it would only notice the rollback when it is given one.
    let has_replicas =
        move |world: &World| world.machines[at].node().is_some_and(|node| !node.status().replicas.is_empty());
    let look = move |world: &mut World| match is_well(world, at) && has_replicas(world) {
        // Peers know of nothing newer, so the node has acknowledged nothing since the copy was taken.
        true => world.machines[at].clear_damage(),
        false => rebuild(world, at),
    };
    let look = move |world: &mut World| {
        look(world);
        world.machines[at].end_excuse(OLD);
    };
    let steps = [Step::new(lasts - HEARD_AFTER, note), Step::new(HEARD_AFTER, back), Step::new(LOOK_AFTER, look)];
    Some(steps.into())
}

/// Corrupts the disk of a machine, whose process may be running or down, and schedules a restart on the damaged data.
fn strike(
    world: &mut World,
    chance: &Chance,
    lasts: Duration,
    damage: impl Fn(&crate::environment::disk::SimDisk, &Chance) -> Option<String>,
) -> Option<Vec<Step>> {
    let at = may_damage(world, chance)?;
    let incarnation = world.machines[at].node()?.info().incarnation;
    if chance.hits(500_000) {
        world.machines[at].crash(Crash::Process);
    }
    let what = damage(&world.machines[at].disk, chance);
    let struck = what.is_some();
    if let Some(what) = what {
        world.machines[at].set_damage(what, incarnation);
    }
    // Nothing was corrupted, so undo the crash.
    if !struck {
        world.machines[at].start_if_down();
    }
    struck.then(|| found_and_mended(at, lasts))
}

/// The steps after a corruption: the process restarts, and a little later the operator checks whether the node is
/// healthy and rebuilds it if not.
fn found_and_mended(at: usize, lasts: Duration) -> Vec<Step> {
    let started = Rc::new(Cell::new(0));
    let rotten: Rc<RefCell<Vec<Rot>>> = Rc::default();
    let (life, rot) = (started.clone(), rotten.clone());
    let restart = move |world: &mut World| {
        world.machines[at].crash(Crash::Process);
        rot.replace(snapshots::damaged(&world.machines[at].disk));
        // Make the observer record the damage now, because the segment may be gone by the next check.
        world.observer.is_damaged(world.machines[at].id());
        world.machines[at].start();
        life.set(world.machines[at].life());
    };
    let (rot, mut looks) = (rotten.clone(), 0);
    let in_head_start = move |world: &World| {
        looks += 1;
        let (id, rot) = (world.machines[at].id(), rot.borrow());
        let is_of_rows =
            |rot: &Rot| rot.group != ROOT_PARTITION.0 && rot.file.extension().is_some_and(|of| of == "chunk");
        let is_unseen = |rot: &Rot| {
            let runs = world.machines[at].node().is_some_and(|node| node.hosted(PartitionId(rot.group)).is_some());
            !runs && is_well(world, at)
                || corruption_detection::judge_files(id, rot, running(world, at, rot.group)).is_some()
        };
        looks < HEAD_START_LOOKS && rot.iter().all(is_of_rows) && rot.iter().any(is_unseen) && catches_up(world, at)
    };
    let look = move |world: &mut World| {
        let (id, well) = (world.machines[at].id(), is_well(world, at));
        // A process that has restarted in the meantime may not have read everything yet.
        if world.machines[at].life() == started.get() {
            // A node that has recorded the damage may be healthy again, because the damaged replica was replaced or
            // moved.
            let told = world.machines[at].disk.paths().iter().any(|path| path == Path::new("damage"));
            let log = corruption_detection::judge(id, well && !told, world.observer.is_damaged(id));
            world.broken.extend(log.map(|what| Broken { judge: "rot in a log is found", what }));
            for rot in rotten.take() {
                let what = corruption_detection::judge_files(id, &rot, running(world, at, rot.group));
                world.broken.extend(what.map(|what| Broken { judge: "rot in a snapshot is found", what }));
            }
        }
        if !well {
            rebuild(world, at);
        }
    };
    vec![Step::new(lasts, restart), Step::wait(LOOK_AFTER / 2, in_head_start), Step::new(LOOK_AFTER / 2, look)]
}

/// Whether a replica that the map assigns to the machine has not started yet, or is healthy but still catching up.
fn catches_up(world: &World, at: usize) -> bool {
    let Some(node) = world.machines[at].node() else { return false };
    let state = node.state();
    let partitions = state.map.sets.iter().flat_map(|set| &set.partitions);
    let ours = partitions.filter(|partition| partition.replicas.iter().any(|replica| replica.node == node.info().id));
    ours.map(|partition| node.hosted(partition.id))
        .any(|hosted| hosted.is_none_or(|hosted| !hosted.replica.is_caught_up() && hosted.replica.trouble().is_none()))
}

/// Whether the node is running and has no problem with its data. Being isolated or behind does not count as one.
fn is_well(world: &World, at: usize) -> bool {
    let sound =
        |replica: &ReplicaStatus| replica.trouble.is_empty() || running(world, at, replica.partition.0).is_some();
    world.machines[at].node().is_some_and(|node| node.status().replicas.iter().all(sound))
}

/// The ID of the machine's replica of `group`, if it is running and healthy.
fn running(world: &World, at: usize, group: u64) -> Option<u64> {
    let node = world.machines[at].node()?;
    if group == ROOT_PARTITION.0 {
        return node.root_replica().filter(|root| root.trouble().is_none()).map(|root| root.id().0);
    }
    let hosted = node.hosted(PartitionId(group))?;
    hosted.replica.trouble().is_none().then(|| hosted.replica.id().0)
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
fn some_segment(disk: &crate::environment::disk::SimDisk, chance: &Chance) -> Option<(PathBuf, usize)> {
    let segments: Vec<(PathBuf, usize)> = disk
        .paths()
        .into_iter()
        .filter(|path| is_segment(path))
        .map(|path| {
            let attested = disk.synced_bytes(&path).saturating_sub(UNATTESTED);
            (path, attested)
        })
        .filter(|(_, attested)| *attested >= SECTOR)
        .collect();
    (!segments.is_empty()).then(|| chance.pick(&segments).clone())
}
