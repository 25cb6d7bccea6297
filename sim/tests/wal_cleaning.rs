//! The WAL reclaims old segments, whatever its Raft groups do.

#![allow(clippy::unwrap_used)] // a test ends where something is not as it should be

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use stoa_env::RealClock;
use stoa_raft::wal::{Recovered, Wal, WalError, WalIdentity, WalOptions};
use stoa_sim::environment::disk::SimDisk;

const MAX: u64 = 256 << 10;
const HEADER_BYTES: usize = 80;

fn options() -> WalOptions {
    WalOptions {
        segment_bytes: 8 << 10,
        queue_bytes: 64 << 10,
        round_bytes: 16 << 10,
        max_live_bytes: MAX,
        reserve_bytes: 0,
    }
}

fn run_process<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(future)
}

async fn open(disk: &SimDisk) -> Result<(Wal, Recovered), WalError> {
    let identity = WalIdentity { cluster: 0xc1, node: 1 };
    Wal::open(disk.clone(), PathBuf::from("wal"), identity, options(), Arc::new(RealClock)).await
}

fn payload(group: u64, index: u64) -> Bytes {
    let mut bytes = format!("entry {index} of group {group} ").into_bytes();
    bytes.resize(900, b'.');
    bytes.into()
}

async fn append(wal: &Wal, group: u64, index: u64) -> Result<(), WalError> {
    let reservation = wal.admit(900)?;
    let (done, waiting) = tokio::sync::oneshot::channel();
    wal.append(group, vec![(index, payload(group, index))], move |result| {
        drop(reservation);
        let _crashed = done.send(result);
    })?;
    waiting.await.unwrap_or(Err(WalError::Closed))
}

/// Writes forty entries of an idle group to the oldest segments, and truncates and rewrites some of them.
async fn write_idle_group(wal: &Wal) {
    for index in 1..=40 {
        append(wal, 1, index).await.unwrap();
    }
    wal.truncate_after(1, Some(35)).await.unwrap();
    for index in 36..=40 {
        append(wal, 1, index).await.unwrap();
    }
    wal.purge(1, 8, Bytes::from_static(b"eight")).await.unwrap();
}

/// Writes entries of a busy group that purges all but its latest ones. In total it can write much more than the log may
/// hold.
async fn write_busy_group(wal: &Wal, from: u64, count: u64) -> Result<(), WalError> {
    for index in from..from + count {
        append(wal, 2, index).await?;
        if index % 20 == 0 {
            wal.purge(2, index - 10, Bytes::from_static(b"purged")).await?;
        }
    }
    Ok(())
}

fn check(found: &Recovered) {
    assert!(found.suspect.is_empty(), "{:?}", found.suspect);
    let idle = &found.groups[&1];
    assert_eq!(idle.purged.as_ref().unwrap().0, 8);
    assert_eq!(idle.entries.keys().copied().collect::<Vec<_>>(), (9..=40).collect::<Vec<_>>());
    assert!(idle.entries.iter().all(|(index, bytes)| *bytes == payload(1, *index)));
}

#[test]
fn an_idle_group_that_never_purges_does_not_stop_the_others() {
    let disk = SimDisk::new();
    run_process(async {
        let (wal, _) = open(&disk).await.unwrap();
        write_idle_group(&wal).await;
        let mut worst = 0;
        for round in 0..100 {
            write_busy_group(&wal, round * 40 + 1, 40).await.unwrap();
            worst = worst.max(wal.stats().live_bytes);
        }
        assert!(worst <= MAX / 2 + (16 << 10), "live bytes rose to {worst}");
        assert!(wal.stats().segments_cleaned > 10, "{:?}", wal.stats());
    });
    disk.crash(&mut |_| 0);
    let found = run_process(async { open(&disk).await.unwrap().1 });
    check(&found);
    assert_eq!(found.groups[&2].entries.keys().next_back(), Some(&4_000));
}

#[test]
fn a_crash_at_any_step_of_cleaning_loses_nothing() {
    let disk = SimDisk::new();
    run_process(async {
        let (wal, _) = open(&disk).await.unwrap();
        write_idle_group(&wal).await;
        write_busy_group(&wal, 1, 60).await.unwrap();
        assert_eq!(wal.stats().segments_cleaned, 0, "not yet pressed");
    });
    let mut cleaned = 0;
    for steps in (0..300).step_by(3) {
        let disk = disk.copy();
        let mut state: u64 = steps;
        let mut choose = |n: u64| {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (state >> 33) % n
        };
        run_process(async {
            let (wal, found) = open(&disk).await.unwrap();
            check(&found);
            disk.halt_after(steps);
            let _halted = write_busy_group(&wal, 61, 400).await;
            cleaned += wal.stats().segments_cleaned;
        });
        disk.crash(&mut choose);
        for _ in 0..2 {
            check(&run_process(async { open(&disk).await.unwrap().1 }));
        }
    }
    assert!(cleaned > 20, "{cleaned} segments were cleaned in all");
}

/// The offset of an entry's payload in the oldest segment.
fn offset_of(disk: &SimDisk, index: u64) -> usize {
    let wanted = payload(1, index);
    disk.bytes(&disk.paths()[0]).windows(wanted.len()).position(|bytes| bytes == wanted).unwrap()
}

/// Cleans every segment, and checks that none was taken for damaged.
async fn clean_all(wal: &Wal) {
    wal.rewrite().await.unwrap();
    // The writer cleans a segment after each round.
    for _ in 0..wal.stats().segments + 1 {
        wal.save_vote(2, Bytes::from_static(b"a vote")).await.unwrap();
    }
    assert!(!wal.stats().is_rewriting && wal.stats().segments_damaged == 0, "{:?}", wal.stats());
}

#[test]
fn a_tail_torn_at_any_byte_does_not_stop_cleaning() {
    let disk = SimDisk::new();
    let (path, tail) = run_process(async {
        let (wal, _) = open(&disk).await.unwrap();
        write_idle_group(&wal).await;
        // Recovery would copy a nearly empty segment, and delete it with its tail.
        let size = || disk.bytes(disk.paths().last().unwrap()).len();
        let mut index = 1;
        while !(4_000..6_000).contains(&size()) {
            append(&wal, 2, index).await.unwrap();
            index += 1;
        }
        wal.save_vote(2, Bytes::from_static(b"a vote")).await.unwrap();
        let start = size();
        append(&wal, 1, 41).await.unwrap();
        (disk.paths().pop().unwrap(), start + 1..size())
    });
    for cut in tail {
        let disk = disk.copy();
        disk.truncate(&path, cut);
        // The torn segment is the last one at the first start, and has a successor at the second.
        for _ in 0..cut % 2 {
            check(&run_process(async { open(&disk).await.unwrap().1 }));
        }
        run_process(async {
            let (wal, found) = open(&disk).await.unwrap();
            check(&found);
            assert!(disk.paths().contains(&path), "the torn tail is gone");
            clean_all(&wal).await;
        });
        assert!(!disk.paths().contains(&path));
        check(&run_process(async { open(&disk).await.unwrap().1 }));
    }
}

#[test]
fn damage_to_a_purged_entry_does_not_stop_cleaning() {
    let disk = SimDisk::new();
    run_process(async {
        let (wal, _) = open(&disk).await.unwrap();
        for index in 1..=40 {
            append(&wal, 1, index).await.unwrap();
        }
        wal.purge(1, 3, Bytes::from_static(b"three")).await.unwrap();
        disk.flip(&disk.paths()[0], offset_of(&disk, 3), 1);
        clean_all(&wal).await;
    });
    let found = run_process(async { open(&disk).await.unwrap().1 });
    assert_eq!(found.groups[&1].entries, (4..=40).map(|index| (index, payload(1, index))).collect());
}

#[test]
fn a_segment_with_a_lost_live_entry_is_kept_for_recovery_until_its_entries_are_purged() {
    let damages: [fn(&SimDisk); 3] = [
        |disk| disk.flip(&disk.paths()[0], offset_of(disk, 10), 1),
        |disk| disk.flip(&disk.paths()[0], offset_of(disk, 10) - HEADER_BYTES, 1),
        |disk| disk.truncate(&disk.paths()[0], offset_of(disk, 10) - HEADER_BYTES),
    ];
    for damage in damages {
        let disk = SimDisk::new();
        let before_purge = run_process(async {
            let (wal, _) = open(&disk).await.unwrap();
            write_idle_group(&wal).await;
            wal.save_vote(1, Bytes::from_static(b"a vote")).await.unwrap();
            damage(&disk);
            let refused = write_busy_group(&wal, 1, 800).await;
            assert!(matches!(refused, Err(WalError::Overgrown { .. })), "{refused:?}");
            assert!(wal.stats().is_at_size_limit && !wal.is_ended());
            let before_purge = disk.copy();
            wal.purge(1, wal.stats().to_purge[&1], Bytes::from_static(b"purged")).await.unwrap();
            for _ in 0..wal.stats().segments {
                wal.save_vote(1, Bytes::from_static(b"a vote")).await.unwrap();
            }
            assert!(wal.admit(900).is_ok() && wal.stats().to_purge.is_empty(), "{:?}", wal.stats());
            before_purge
        });
        assert!(run_process(async { open(&before_purge).await.unwrap().1 }).suspect.contains_key(&1));
        assert!(run_process(async { open(&disk).await.unwrap().1 }).suspect.is_empty());
    }
}

#[test]
fn unattributed_damage_is_kept_until_it_is_released() {
    let disk = SimDisk::new();
    run_process(async { write_idle_group(&open(&disk).await.unwrap().0).await });
    disk.flip(&disk.paths()[0], offset_of(&disk, 10) - HEADER_BYTES, 1);
    run_process(async { open(&disk).await.unwrap().0.forget(1).await.unwrap() });
    run_process(async {
        let (wal, found) = open(&disk).await.unwrap();
        assert!(found.unattributed.is_some());
        wal.release_unattributed_damage().await.unwrap();
        write_busy_group(&wal, 1, 800).await.unwrap();
    });
    assert_eq!(run_process(async { open(&disk).await.unwrap().1 }).unattributed, None);
}

#[test]
fn groups_that_purged_all_but_their_last_entry_hold_no_more_than_that() {
    let disk = SimDisk::new();
    let options = WalOptions { segment_bytes: 32 << 10, max_live_bytes: 512 << 10, ..options() };
    let open = || {
        let identity = WalIdentity { cluster: 0xc1, node: 1 };
        Wal::open(disk.clone(), PathBuf::from("wal"), identity, options.clone(), Arc::new(RealClock))
    };
    run_process(async {
        let (wal, _) = open().await.unwrap();
        // Each group fills about one segment and goes idle with one live entry. That makes 60 segments, and the log may
        // have 16.
        for group in 1..=60 {
            for index in 1..=32 {
                append(&wal, group, index).await.unwrap();
            }
            wal.purge(group, 31, Bytes::from_static(b"all but one")).await.unwrap();
        }
        // A purge becomes durable with the next sync.
        wal.save_vote(60, Bytes::from_static(b"a vote")).await.unwrap();
        assert!(wal.stats().live_bytes <= (512 << 10) / 2 + (64 << 10), "{:?}", wal.stats());
    });
    disk.crash(&mut |_| 0);
    let found = run_process(async { open().await.unwrap().1 });
    for group in 1..=60 {
        let entries = &found.groups[&group].entries;
        assert_eq!(entries.keys().copied().collect::<Vec<_>>(), [32]);
        assert_eq!(entries[&32], payload(group, 32));
    }
}

#[test]
fn cleaning_terminates_when_segments_are_mostly_preambles() {
    let disk = SimDisk::new();
    run_process(async {
        let (wal, _) = open(&disk).await.unwrap();
        for group in 1..=60 {
            for index in 1..=8 {
                match append(&wal, group, index).await {
                    Ok(()) | Err(WalError::Overgrown { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        }
        // The writer must become idle. Endless cleaning would block this vote.
        wal.save_vote(1, Bytes::from_static(b"a vote")).await.unwrap();
        wal.close().await.unwrap();
    });
}
