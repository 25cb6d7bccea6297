//! The simulator's independent log reader agrees with the production WAL: what it considers durable is what the WAL
//! recovers after a power loss that drops all unsynced data.

#![allow(clippy::unwrap_used)] // a test ends where something is not as it should be

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_raft::wal::{Wal, WalIdentity, WalOptions};
use stoa_sim::environment::clock::SimClock;
use stoa_sim::environment::disk::SimDisk;
use stoa_sim::rng::Rng;
use stoa_sim::storage::disk_log::DiskLog;

const GROUPS: u64 = 3;

fn entry(term: u64, size: u64) -> Bytes {
    let mut bytes = vec![1];
    bytes.extend_from_slice(&term.to_le_bytes());
    bytes.push(1);
    bytes.resize(bytes.len() + size as usize, 7);
    bytes.into()
}

fn vote(term: u64) -> Bytes {
    let mut bytes = vec![1];
    bytes.extend_from_slice(&term.to_le_bytes());
    bytes.extend_from_slice(&9u64.to_le_bytes());
    bytes.push(0);
    bytes.into()
}

fn log_id(term: u64, index: u64) -> Bytes {
    [term.to_le_bytes(), index.to_le_bytes()].concat().into()
}

async fn open(disk: &SimDisk) -> (Wal, stoa_raft::wal::Recovered) {
    let options = WalOptions {
        segment_bytes: 4 << 10,
        queue_bytes: 1 << 20,
        round_bytes: 8 << 10,
        max_live_bytes: 1 << 20,
        reserve_bytes: 0,
    };
    #[allow(clippy::disallowed_methods)] // simulated time itself
    let clock = Arc::new(SimClock::new(tokio::time::Instant::now(), 0, 0, 0));
    let identity = WalIdentity { cluster: 5, node: 6 };
    Wal::open(disk.clone(), "wal".into(), identity, options, clock).await.unwrap()
}

/// The durable state according to the simulator's reader, formatted for comparison with the WAL's.
fn reader_state(log: &DiskLog) -> Vec<String> {
    let some = log.groups().filter(|(_, group)| group.vote.is_some() || !group.entries.is_empty());
    let describe = |(id, group): (u64, &stoa_sim::storage::disk_log::GroupLog)| {
        let entries: Vec<_> = group.entries.iter().map(|(index, entry)| (*index, entry.term)).collect();
        let purged = group.purged.map(|id| (id.term, id.index));
        let committed = group.committed.map(|id| (id.term, id.index));
        format!(
            "{id}: {entries:?} vote {:?} purged {purged:?} committed {committed:?}",
            group.vote.map(|vote| vote.term)
        )
    };
    some.map(describe).collect()
}

fn wal_state(recovered: &stoa_raft::wal::Recovered) -> Vec<String> {
    let number = |bytes: &Bytes, at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
    let some = recovered.groups.iter().filter(|(_, group)| group.vote.is_some() || !group.entries.is_empty());
    let describe = |(id, group): (&u64, &stoa_raft::wal::RecoveredGroup)| {
        let entries: Vec<_> = group.entries.iter().map(|(index, bytes)| (*index, number(bytes, 1))).collect();
        let purged = group.purged.as_ref().map(|(_, id)| (number(id, 0), number(id, 8)));
        let committed = group.committed.as_ref().map(|id| (number(id, 0), number(id, 8)));
        let vote = group.vote.as_ref().map(|vote| number(vote, 1));
        format!("{id}: {entries:?} vote {vote:?} purged {purged:?} committed {committed:?}")
    };
    some.map(describe).collect()
}

/// Performs one random log operation for a Raft group, and updates its next index, first index and term.
async fn step(wal: &Wal, rng: &Rng, group: u64, next: &mut u64, first: &mut u64, term: &mut u64) {
    match rng.below(20) {
        0 => {
            *term += 1;
            wal.save_vote(group, vote(*term)).await.unwrap();
        }
        1 if *next > *first => {
            let keep = *first + rng.below(*next - *first);
            wal.truncate_after(group, Some(keep)).await.unwrap();
            *next = keep + 1;
        }
        2 if *next > *first + 3 => {
            let upto = *first + rng.below(*next - *first - 1);
            wal.purge(group, upto, log_id(*term, upto)).await.unwrap();
            *first = upto + 1;
        }
        3 => wal.save_committed(group, log_id(*term, next.saturating_sub(1))).unwrap(),
        4 if rng.bernoulli_ppm(100_000) => {
            wal.forget(group).await.unwrap();
            (*next, *first, *term) = (1, 1, *term + 1);
        }
        _ => {
            let count = 1 + rng.below(3);
            let entries = (*next..*next + count).map(|index| (index, entry(*term, rng.below(400)))).collect();
            *next += count;
            wal.append(group, entries, |_| {}).unwrap();
        }
    }
}

/// The next index, first index and term of each Raft group.
type Places = Vec<(u64, u64, u64)>;

/// Runs one process until it crashes. Compares the reader with the WAL after the start and periodically, and returns
/// the number of periodic comparisons.
async fn run_process(seed: u64, disk: &SimDisk, log: &mut DiskLog, places: &mut Places, rng: &Rng) -> u32 {
    disk.set_delay(Duration::ZERO);
    let (wal, recovered) = open(disk).await;
    log.refresh(disk, &mut |_, _| {});
    assert_eq!(reader_state(log), wal_state(&recovered), "seed {seed}: after a start");
    for (id, (next, first, _)) in (1..).zip(&mut *places) {
        let known = recovered.groups.get(&id);
        let purged = known.and_then(|group| group.purged.as_ref()).map_or(0, |(upto, _)| *upto);
        *first = purged + 1;
        let last = known.and_then(|group| group.entries.last_key_value()).map_or(purged, |(last, _)| *last);
        *next = last + 1;
    }
    disk.set_delay(Duration::from_micros(300));
    let mut compared = 0;
    for round in 0..150 {
        let group = rng.below(GROUPS);
        let (next, first, term) = &mut places[group as usize];
        step(&wal, rng, group + 1, next, first, term).await;
        if rng.bernoulli_ppm(300_000) {
            tokio::time::sleep(rng.between(Duration::ZERO, Duration::from_millis(3))).await;
        }
        if rng.bernoulli_ppm(200_000) {
            log.refresh(disk, &mut |_, _| {});
        }
        if round % 15 == 7 {
            // Recover from a copy that has only the synced data.
            log.refresh(disk, &mut |_, _| {});
            let (_, recovered) = open(&disk.after_power_loss()).await;
            assert_eq!(reader_state(log), wal_state(&recovered), "seed {seed}, round {round}");
            assert!(recovered.suspect.is_empty() && recovered.unattributed.is_none(), "seed {seed}, round {round}");
            compared += 1;
        }
    }
    compared
}

#[test]
fn the_reader_agrees_with_recovery_after_a_power_loss() {
    let mut compared = 0;
    for seed in 0..12 {
        let rng = Rng::new(seed, "reader");
        let (disk, mut log) = (SimDisk::new(), DiskLog::default());
        let mut places: Places = (0..GROUPS).map(|_| (1, 1, 1)).collect();
        for _start in 0..4 {
            // Use a new runtime for each process, so that dropping it kills the operations in flight.
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
            compared += runtime.block_on(run_process(seed, &disk, &mut log, &mut places, &rng));
            drop(runtime);
            disk.crash(&mut |n| rng.below(n));
        }
    }
    assert!(compared > 400, "{compared}");
}

/// Corrupts the second of a group's four synced entries. Returns whether the reader and the WAL detect it.
async fn corrupt_in_the_middle(forget: bool) -> (bool, bool) {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk).await;
    let mut places = Vec::new();
    for index in 1..=4 {
        let segment = disk.paths().into_iter().max().unwrap();
        places.push((segment.clone(), disk.bytes(&segment).len()));
        wal.append(1, vec![(index, entry(1, 100))], |_| {}).unwrap();
        wal.save_vote(2, vote(index)).await.unwrap();
    }
    if forget {
        wal.forget(1).await.unwrap();
    }
    // A later frame records the earlier ones as durable.
    wal.save_vote(2, vote(9)).await.unwrap();
    drop(wal);
    disk.kill();
    let mut log = DiskLog::default();
    log.refresh(&disk, &mut |_, _| {});
    assert!(!log.is_damaged(), "nothing is");
    let (segment, at) = &places[1];
    disk.flip(segment, at + 150, 3);
    damage_found(&disk, &mut log).await
}

/// Corrupts the entry at the end of the first segment. Returns whether the reader and the WAL detect it.
async fn corrupt_at_the_end_of_a_segment(forget: bool) -> (bool, bool) {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk).await;
    let segments = || disk.paths().into_iter().filter(|path| path.extension().is_some_and(|end| end == "wal"));
    let (first, mut index) = (segments().min().unwrap(), 0);
    // This entry keeps the segment alive after the other group is erased.
    wal.append(2, vec![(1, entry(1, 100))], |_| {}).unwrap();
    while segments().count() < 2 {
        index += 1;
        let (durable, is_durable) = tokio::sync::oneshot::channel::<()>();
        wal.append(1, vec![(index, entry(1, 1_000))], |_| drop(durable)).unwrap();
        is_durable.await.unwrap_err();
    }
    if forget {
        wal.forget(1).await.unwrap();
    }
    wal.save_vote(2, vote(9)).await.unwrap();
    drop(wal);
    let at = disk.bytes(&first).windows(1_000).rposition(|bytes| bytes == [7; 1_000]).unwrap();
    disk.flip(&first, at, 3);
    damage_found(&disk, &mut DiskLog::default()).await
}

/// Whether the reader, which refreshes before and after the process ends, and the WAL detect corruption.
async fn damage_found(disk: &SimDisk, log: &mut DiskLog) -> (bool, bool) {
    log.refresh(disk, &mut |_, _| {});
    disk.kill();
    log.refresh(disk, &mut |_, _| {});
    let (_, recovered) = open(&disk.copy()).await;
    (log.is_damaged(), !recovered.suspect.is_empty() || recovered.unattributed.is_some())
}

#[tokio::test(start_paused = true)]
async fn corruption_between_valid_frames_counts_until_its_group_is_erased() {
    assert_eq!(corrupt_in_the_middle(false).await, (true, true));
    assert_eq!(corrupt_in_the_middle(true).await, (false, false));
}

#[tokio::test(start_paused = true)]
async fn corruption_in_the_last_frame_of_a_segment_is_attributed_to_its_group() {
    assert_eq!(corrupt_at_the_end_of_a_segment(false).await, (true, true));
    assert_eq!(corrupt_at_the_end_of_a_segment(true).await, (false, false));
}
