//! A node receives random datagrams, malformed frames, requests sent byte by byte, requests whose responses are never
//! read, and requests that never end. It keeps serving other clients, and its memory stays bounded.

use std::sync::Arc;

use anyhow::{Context, ensure};
use stoa::local_cluster::ZONES;
use stoa_env::TaskGroup;
use stoa_tests::attack::{Attacker, resident_bytes};
use stoa_tests::items::define;
use stoa_tests::replicas::{partitions, serving};
use stoa_tests::start;
use stoa_tests::wait::until;
use stoa_tests::write_tracker::WriteTracker;

use crate::PROGRAM;

const PARTITIONS: u64 = 4;
/// The attacked node and its zone.
const ATTACKED: (u64, &str) = (3, ZONES[2]);
/// Batches that every partition acknowledges in each stage.
const BATCHES: u64 = 10;
/// Every attacker must make this many attempts, or the test proves nothing.
const ATTEMPTS: u64 = 16;
/// The memory that all attackers together may cost, in bytes. It allows 64 KiB and a window of 256 KiB per stream, a
/// few large requests, and what the allocator retains.
const EXTRA_BYTES_MAX: u64 = 192 << 20;
/// How many times the normal client's reads and writes are checked during the attack.
const CHECKS: usize = 5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_peers_use_bounded_memory_and_do_not_block_other_clients() -> anyhow::Result<()> {
    if !cfg!(target_os = "linux") {
        return stoa_tests::unsupported("the memory of another process is read from /proc");
    }
    let cluster = start("bad_peers", PROGRAM, PARTITIONS).await?;
    let client = cluster.client(ATTACKED.1).await?;
    define(&client).await?;
    let all = partitions(&client);
    let tracker = Arc::new(WriteTracker::default());
    let writers = tracker.start_writers(std::slice::from_ref(&client));
    tracker.wait_for_batches(&all, BATCHES).await?;
    let process = cluster.process_id(ATTACKED.0)?;
    let before = resident_bytes(process)?;

    let attacks = TaskGroup::new();
    let mut attackers = Vec::new();
    for (name, count) in [("datagrams", 2), ("frames", 4), ("byte by byte", 4), ("unread", 4), ("oversized", 1)] {
        for _ in 0..count {
            let attacker = Attacker::of(&cluster, client.map().cluster, ATTACKED.0)?;
            attackers.push((name, attacker.clone()));
            attacks.spawn(name, async move {
                // The node is allowed to close the connection. The attacker then reconnects.
                loop {
                    let attacker = attacker.clone();
                    let _closed = match name {
                        "datagrams" => attacker.datagrams().await,
                        "frames" => attacker.frames().await,
                        "byte by byte" => attacker.byte_by_byte().await,
                        "unread" => attacker.unread_responses().await,
                        _ => attacker.oversized().await,
                    };
                    tokio::task::yield_now().await;
                }
            });
        }
    }
    let mut peak = before;
    for _ in 0..CHECKS {
        tracker.wait_for_batches(&all, BATCHES).await?;
        tracker.check(&client, "under attack").await?;
        peak = peak.max(resident_bytes(process)?);
    }
    until("attacks", async || {
        peak = peak.max(resident_bytes(process).context("the attacked node is gone")?);
        let idle: Vec<_> = attackers.iter().filter(|(_, attacker)| attacker.attempts() < ATTEMPTS).collect();
        ensure!(
            idle.is_empty(),
            "attackers have made too few attempts: {:?}",
            idle.iter().map(|(name, _)| name).collect::<Vec<_>>()
        );
        Ok(())
    })
    .await?;
    for (name, attacker) in &attackers {
        println!("{name}: {} attempts", attacker.attempts());
    }
    println!("memory: {} MiB before, {} MiB at the peak", before >> 20, peak >> 20);
    ensure!(peak <= before + EXTRA_BYTES_MAX, "{before} bytes before, {peak} at the peak");
    attacks.abort_all();

    serving(&cluster, &client, ATTACKED.0).await?;
    tracker.wait_for_batches(&all, BATCHES).await?;
    writers.abort_all();
    let log = cluster.log(ATTACKED.0)?;
    ensure!(!log.contains("panicked"), "{log}");
    tracker.verify(&cluster).await
}
