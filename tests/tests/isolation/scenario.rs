//! Runs every case against a cluster with little memory.
//!
//! 1. A caller without permission must be refused the smallest request of the case.
//! 2. The project's owner sends the largest. While a limit refuses it, the size is halved.
//! 3. Both callers send the size that was accepted many times at once.
//!
//! A node may serve or refuse these requests, as long as it stays within its memory and serves the other project.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_env::{Clock, JoinSet, RealClock};
use stoa_tests::items;
use stoa_tests::replicas::at_latest_version;
use stoa_tests::wait::{LIMIT, until};

use super::lab::{Lab, Seed};
use super::observers::{Memory, Neighbor};
use super::sender::{Outcome, Request, Sender};
use super::{http, native};
use crate::PROGRAM;

const MEMORY_MIB: u64 = 512;
/// The pause before a request is sent again, long enough that the uploads leave time for other work.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Builds a request of a size between 1 and the maximum of its case.
type Build<'a> = Box<dyn Fn(usize) -> anyhow::Result<Request> + 'a>;

/// One way to make a request expensive.
pub struct Case<'a> {
    name: String,
    size_max: usize,
    build: Build<'a>,
}

impl<'a> Case<'a> {
    pub fn sized(name: &str, size_max: usize, build: impl Fn(usize) -> anyhow::Result<Request> + 'a) -> Self {
        Self { name: name.to_owned(), size_max, build: Box::new(build) }
    }

    /// For a request whose cost depends only on what is stored.
    pub fn fixed(request: Request) -> Self {
        Self::sized(&request.name(), 1, move |_| Ok(request.clone()))
    }
}

/// `concurrency` is the number of copies of a request that are sent at once. One in four is from the caller without
/// permission.
pub async fn run(seed: u64, concurrency: usize) -> anyhow::Result<()> {
    if !cfg!(target_os = "linux") {
        return stoa_tests::unsupported("the peak memory of another process is read from /proc");
    }
    // With one partition, both projects share a leader. Long election timeouts keep a busy machine from replacing it.
    let config = format!(
        "threads: 1\nmemory: {{max_mib: {MEMORY_MIB}}}\nhttp: {{listen: \"127.0.0.1:0\", drain_s: 0, rondb: true}}\n\
         log: {{segment_mib: 4, replay_mib_max: 16}}\n\
         raft: {{heartbeat_ms: 300, election_ms_min: 3000, election_ms_max: 4000}}\n"
    );
    let options = LocalClusterOptions { partitions: 1, config, ..LocalClusterOptions::new("isolation", PROGRAM) };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let client = cluster.client("a").await?;
    at_latest_version(&client).await?;
    items::define(&client).await?;
    let lab = Lab::define(&cluster, &client, Seed(seed)).await?;
    let neighbor = Neighbor::new(&cluster, &client, &lab.owner).await?;
    until("the other project's first write", async || neighbor.write_and_read().await).await?;

    let mut cases = native::cases(&lab)?;
    cases.extend(http::cases(&lab).await?);
    cases.sort_by_cached_key(|case| lab.seed.number(&case.name));
    let (memory, current, is_done) = (Memory::new(&cluster, MEMORY_MIB)?, Cell::new(""), Cell::new(false));
    let send_all = async {
        for case in &cases {
            current.set(&case.name);
            let (started, summary) = (RealClock.boot(), send(&lab, case, concurrency).await?);
            let (time, peaks) = (RealClock.boot().since(started), memory.check()?);
            println!("{}: {summary} in {time:.1?}; peak MiB {peaks:?}", case.name);
        }
        is_done.set(true);
        Ok(())
    };
    let result = tokio::select! {
        result = async { tokio::try_join!(send_all, neighbor.work_until(&is_done)) } => result.and_then(|_| memory.check()),
        error = memory.watch() => Err(error),
    };
    result.with_context(|| format!("seed {seed}, during {}\n{}", current.get(), cluster.log_tails()))?;
    cluster.stop().await;
    Ok(())
}

/// Returns a summary for the test's output.
async fn send(lab: &Lab, case: &Case<'_>, concurrency: usize) -> anyhow::Result<String> {
    let smallest = (case.build)(1)?;
    let is_leak = smallest.is_private() && settle(&lab.outsider, &smallest).await? == Outcome::Served;
    ensure!(!is_leak, "a caller without permission was served");

    let largest = (case.build)(case.size_max)?;
    let (mut size, mut request) = (case.size_max, largest.clone());
    let first = loop {
        match settle(&lab.owner, &request).await? {
            // Decoders report their limits as `BadRequest`.
            Outcome::TooLarge(_) | Outcome::Invalid(_) if size > 1 => size /= 2,
            Outcome::TooLarge(why) | Outcome::Invalid(why) => bail!("even the smallest request is refused: {why}"),
            Outcome::Denied if request.is_private() => bail!("the owner was denied"),
            outcome => break outcome,
        }
        request = (case.build)(size)?;
    };

    let mut copies = JoinSet::new();
    // Most cases have only one size, and are cheap.
    for at in 0..if case.size_max > 1 { concurrency } else { concurrency / 4 } {
        let sender = if at % 4 == 0 { lab.outsider.clone() } else { lab.owner.clone() };
        let request = if at == 0 { largest.clone() } else { request.clone() };
        copies.spawn(async move { sender.send(&request).await });
    }
    // HTTP responses stay unread until all have begun, so the node has to hold them together.
    let mut responses = Vec::new();
    while let Some(copy) = copies.join_next().await {
        responses.push(copy??);
    }
    let served = responses.iter().filter(|response| response.outcome == Outcome::Served).count();
    Ok(format!("size {size} of {} was {first:?}, then {served} of {} served", case.size_max, responses.len()))
}

/// Sends a request until a node has worked on it or refused it for good. Otherwise a throttled project would pass
/// without any of its requests being tested.
async fn settle(sender: &Sender, request: &Request) -> anyhow::Result<Outcome> {
    until("a decision on the request", async || match sender.send(request).await?.outcome {
        Outcome::Retry(why) => {
            tokio::time::sleep(RETRY_PAUSE).await;
            bail!(why)
        }
        outcome => Ok(outcome),
    })
    .await
}
