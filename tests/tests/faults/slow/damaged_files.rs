//! Files of a stopped node are corrupted, truncated, emptied or removed. The node then either starts with all its data,
//! or names the damaged file and serves nothing from it. It never silently continues with less data. The other two
//! nodes serve every acknowledged row throughout.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::NodeId;
use stoa_protocol::message::NodeStatus;
use stoa_tests::items::{define, position, read, rows, writer};
use stoa_tests::replicas::{Digests, equal_digests, equal_digests_of, files_in, partitions};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const PARTITIONS: u64 = 2;
/// A small log, so that a few MiB of writes create several segments and snapshots. Automatic rebuilds are off, so that
/// damage is not repaired.
const CONFIG: &str = "threads: 1\nlog: {segment_mib: 1, live_mib_max: 8}\nrebuild_after_s: 0\n";
/// The items of each write, about 200 KiB in total.
const ITEMS: std::ops::Range<i64> = 0..2_000;
/// The number of WAL segments to wait for.
const SEGMENTS: usize = 3;
/// The maximum number of writes.
const UNITS_MAX: i64 = 500;
/// The node whose files are damaged.
const NODE: u64 = 3;
/// The time limit of a status request.
const STATUS_LIMIT: Duration = Duration::from_secs(5);

/// What a leader logs about a replica that has lost entries that it had acknowledged.
const LOST_ENTRIES: &str = "which it has acknowledged";

/// A way to damage a file.
#[derive(Debug, Clone, Copy)]
enum Damage {
    /// Flips one bit at this position, in thousandths of the file's length.
    Flip(usize),
    /// Truncates the file to this many thousandths of its length.
    Truncate(usize),
    Remove,
}

impl Damage {
    fn apply(self, path: &Path) -> anyhow::Result<()> {
        let mut bytes = std::fs::read(path)?;
        match self {
            Self::Flip(at) => {
                let at = (bytes.len() - 1) * at / 1_000;
                bytes[at] ^= 1 << (at % 8);
            }
            Self::Truncate(at) => bytes.truncate(bytes.len() * at / 1_000),
            Self::Remove => return Ok(std::fs::remove_file(path)?),
        }
        Ok(std::fs::write(path, bytes)?)
    }
}

/// A replica gets this many polls (a few seconds) to catch up before its leader's log message is taken as final.
const CATCH_UP_POLLS: u32 = 60;

/// The state of the node after a start.
#[derive(Debug)]
enum Outcome {
    /// It serves all the data that it had.
    Intact,
    /// It exited, or some of its replicas have failed. Holds the messages.
    Refused(String),
    /// Some replicas have lost entries that they had acknowledged, and their leader has logged that.
    Behind,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_file_keeps_its_data_or_names_the_file() -> anyhow::Result<()> {
    let options = LocalClusterOptions {
        partitions: PARTITIONS,
        config: CONFIG.to_owned(),
        ..LocalClusterOptions::new("damaged_files", PROGRAM)
    };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let client = cluster.client(ZONES[0]).await?;
    define(&client).await?;
    let mut units = 0;
    let before = loop {
        units = write_enough(&cluster, &client, units).await?;
        let before = equal_digests(&client).await?;
        ensure!(cluster.terminate(NODE, LIMIT).await?.success(), "{}", cluster.log_tails());
        // Segments that snapshots cover can be deleted at any time, and the test needs more than one.
        if files_matching(&cluster.data_dir(NODE), is_segment)?.len() > 1 {
            break before;
        }
        ensure!(units < UNITS_MAX, "written {units} times, and the log has one segment each time");
        cluster.start_node(NODE)?;
    };
    let (dir, kept) = (cluster.data_dir(NODE), cluster.dir().join("kept"));
    copy(&dir, &kept)?;

    let mut failures = Vec::new();
    for (what, file, damage) in cases(&dir)? {
        std::fs::remove_dir_all(&dir)?;
        copy(&kept, &dir)?;
        reset_rollback_detection(&mut cluster, &client).await?;
        damage.apply(&dir.join(&file))?;
        let name = match damage {
            // Missing log data is detected in another segment, or only by the leader, so the file is not named.
            Damage::Truncate(_) | Damage::Remove if what.ends_with("segment") => "replace this replica".to_owned(),
            _ => file.file_name().and_then(|name| name.to_str()).context("the name is UTF-8")?.to_owned(),
        };
        match start(&mut cluster, &client, &before).await {
            // A damaged snapshot must always be named.
            Ok(Outcome::Behind) if file.starts_with("snapshots") => {
                failures.push(format!("{what}, {damage:?}: {name} is not named, and a replica is behind"));
            }
            // The copy can lack entries that the node acknowledged in an earlier case.
            Ok(outcome @ (Outcome::Intact | Outcome::Behind)) => println!("{what}, {damage:?}: {outcome:?}"),
            Ok(Outcome::Refused(log)) if log.contains(&name) => {
                println!("{what}, {damage:?}: {}", log.lines().next().unwrap_or_default());
            }
            Ok(Outcome::Refused(log)) => failures.push(format!("{what}, {damage:?}: {name} is not named in: {log}")),
            Err(error) => failures.push(format!("{what}, {damage:?}: {error:#}")),
        }
        others_have_all(&cluster, &client, &before, units).await.with_context(|| format!("{what}, {damage:?}"))?;
        cluster.kill(&[NODE]).await?;
    }
    ensure!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));

    // The last run may have been too short to report its log position. A restart reports it before anything else.
    start(&mut cluster, &client, &before).await?;
    cluster.kill(&[NODE]).await?;
    std::fs::remove_dir_all(&dir)?;
    copy(&kept, &dir)?;
    let old = start(&mut cluster, &client, &before).await?;
    let expected = "is an outdated copy";
    ensure!(matches!(&old, Outcome::Refused(why) if why.contains(expected)), "an old copy is taken: {old:?}");
    cluster.kill(&[NODE]).await?;

    std::fs::remove_dir_all(&dir)?;
    copy(&kept, &dir)?;
    reset_rollback_detection(&mut cluster, &client).await?;
    match start(&mut cluster, &client, &before).await? {
        Outcome::Refused(log) => bail!("the intact files are refused: {log}"),
        Outcome::Intact | Outcome::Behind => Ok(()),
    }
}

/// Resets disk rollback detection. The test starts the same copy of the data directory many times, and the other nodes
/// remember how far its log has reached, in memory and in a file. This restarts them without that file.
async fn reset_rollback_detection(cluster: &mut LocalCluster, client: &Client<QuicTransport>) -> anyhow::Result<()> {
    let others: Vec<u64> = cluster.nodes().into_iter().filter(|node| *node != NODE).collect();
    cluster.kill(&others).await?;
    for node in &others {
        match std::fs::remove_file(cluster.data_dir(*node).join("witness")) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => cluster.start_node(*node)?,
        }
    }
    until("healthy other nodes", async || {
        for node in &others {
            let problems = problems(&client.status(NodeId(*node), STATUS_LIMIT).await?);
            ensure!(problems.is_empty(), "node {node}: {problems:?}");
        }
        Ok(())
    })
    .await
}

/// Rewrites all items until there are snapshots and several later segments. Returns the total number of writes.
async fn write_enough(cluster: &LocalCluster, client: &Client<QuicTransport>, before: i64) -> anyhow::Result<i64> {
    let writer = writer(client).await?;
    let mut units = before;
    until("snapshots and segments", async || {
        units += 1;
        position(client, &writer.write_rows(&rows(ITEMS, units)).await?)?;
        let dir = cluster.data_dir(NODE);
        let snapshots = files_matching(&dir, |path| path.ends_with("/manifest"))?.len() as u64;
        let segments = files_matching(&dir, is_segment)?.len();
        let enough = snapshots >= PARTITIONS && segments >= SEGMENTS;
        ensure!(enough, "written {units} times: {snapshots} snapshots, {segments} segments");
        Ok(())
    })
    .await?;
    Ok(units)
}

/// The files whose path relative to `dir` matches.
fn files_matching(dir: &Path, wanted: impl Fn(&str) -> bool) -> anyhow::Result<Vec<PathBuf>> {
    let mut out = Vec::new();
    for path in files_in(dir)? {
        let below = path.strip_prefix(dir)?;
        if wanted(below.to_str().context("the path is UTF-8")?) {
            out.push(below.to_owned());
        }
    }
    Ok(out)
}

fn is_segment(path: &str) -> bool {
    path.starts_with("wal/") && path.ends_with(".wal")
}

fn cases(dir: &Path) -> anyhow::Result<Vec<(&'static str, PathBuf, Damage)>> {
    let first = |what: &str, files: Vec<PathBuf>| files.first().cloned().with_context(|| format!("there is no {what}"));
    let segments = files_matching(dir, is_segment)?;
    let (oldest, newest) = (first("segment", segments.clone())?, segments.last().cloned().context("no segment")?);
    let manifest = first("manifest", files_matching(dir, |path| path.ends_with("/manifest"))?)?;
    let chunk = first("chunk", files_matching(dir, |path| path.ends_with(".chunk"))?)?;
    let mut cases = Vec::new();
    for (what, file, damages) in [
        (
            "identity",
            PathBuf::from("identity"),
            [Damage::Flip(500), Damage::Truncate(500), Damage::Truncate(0)].as_slice(),
        ),
        ("the oldest segment", oldest, &[Damage::Flip(500), Damage::Truncate(500), Damage::Remove]),
        (
            "the newest segment",
            newest,
            &[
                Damage::Flip(0),
                Damage::Flip(500),
                Damage::Flip(1_000),
                Damage::Truncate(990),
                Damage::Truncate(500),
                Damage::Truncate(0),
                Damage::Remove,
            ],
        ),
        ("a manifest", manifest, &[Damage::Flip(500), Damage::Truncate(500), Damage::Remove]),
        ("a chunk", chunk, &[Damage::Flip(500), Damage::Truncate(500), Damage::Remove]),
        ("the root state", PathBuf::from("root-state"), &[Damage::Flip(500), Damage::Truncate(500)]),
    ] {
        cases.extend(damages.iter().map(|damage| (what, file.clone(), *damage)));
    }
    Ok(cases)
}

/// Starts the node and waits for the outcome.
async fn start(
    cluster: &mut LocalCluster,
    client: &Client<QuicTransport>,
    before: &Digests,
) -> anyhow::Result<Outcome> {
    let mut log_lengths = Vec::new();
    for node in cluster.nodes() {
        log_lengths.push((node, cluster.log(node)?.len()));
    }
    cluster.start_node(NODE)?;
    let addr = cluster.addr(NODE)?;
    let wanted = partitions(client).len() + 1;
    let mut polls = 0;
    let status = until("a node that serves, or has ended, or says what is wrong", async || {
        if !cluster.is_running(NODE)? {
            return Ok(None);
        }
        let status = client.status_at(addr, STATUS_LIMIT).await?;
        ensure!(status.replicas.len() == wanted, "{} replicas of {wanted}", status.replicas.len());
        let catching_up: Vec<_> = status.replicas.iter().filter(|replica| replica.trouble == "catching up").collect();
        // A node that has lost the end of its log cannot detect that, because it looks like a crash during a write. Its
        // leader can, and stops replicating to it, so it never serves. The leader logs this once per term, possibly in
        // an earlier case, so all other replicas first get time to catch up.
        polls += 1;
        ensure!(
            catching_up.is_empty() || (polls > CATCH_UP_POLLS && !lost_entry_messages(cluster)?.is_empty()),
            "{catching_up:?}"
        );
        Ok(Some(status))
    })
    .await?;
    let log = logs_since(cluster, &log_lengths)?;
    let Some(status) = status else {
        let status = cluster.wait_for_exit(NODE, LIMIT).await?;
        ensure!(!status.success() && !log.contains("panicked"), "it ended with {status}: {log}");
        return Ok(Outcome::Refused(log));
    };
    let problems = problems(&status);
    if !problems.is_empty() {
        let behind = status.replicas.iter().all(|replica| ["", "catching up"].contains(&replica.trouble.as_str()));
        return Ok(if behind { Outcome::Behind } else { Outcome::Refused(format!("{}\n{log}", problems.join("\n"))) });
    }
    ensure!(equal_digests(client).await? == *before, "it serves something else than it had: {log}");
    Ok(Outcome::Intact)
}

/// What all nodes have logged since their logs had these lengths.
fn logs_since(cluster: &LocalCluster, before: &[(u64, usize)]) -> anyhow::Result<String> {
    let mut log = String::new();
    for (node, before) in before {
        log += &cluster.log(*node)?.split_off(*before);
    }
    Ok(log)
}

/// All messages of leaders about replicas that lost acknowledged entries. They are logged once per term, so one from an
/// earlier case also counts.
fn lost_entry_messages(cluster: &LocalCluster) -> anyhow::Result<String> {
    let log = logs_since(cluster, &cluster.nodes().into_iter().map(|node| (node, 0)).collect::<Vec<_>>())?;
    Ok(log.lines().filter(|line| line.contains(LOST_ENTRIES)).collect::<Vec<_>>().join("\n"))
}

fn problems(status: &NodeStatus) -> Vec<String> {
    let out = status.replicas.iter().filter(|replica| !replica.trouble.is_empty());
    out.map(|replica| format!("{}: {}", replica.partition, replica.trouble)).collect()
}

/// Checks that every zone reads every acknowledged row, and that the other two nodes are unchanged and healthy.
async fn others_have_all(
    cluster: &LocalCluster,
    client: &Client<QuicTransport>,
    before: &Digests,
    units: i64,
) -> anyhow::Result<()> {
    let others: BTreeSet<NodeId> = cluster.nodes().into_iter().filter(|node| *node != NODE).map(NodeId).collect();
    ensure!(equal_digests_of(client, &others).await? == *before, "the others have changed");
    // Replicas report a problem while they elect a new leader, which passes. A halted replica does not recover.
    until("healthy other nodes", async || {
        for node in &others {
            let problems = problems(&client.status(*node, STATUS_LIMIT).await?);
            ensure!(problems.is_empty(), "node {node} has taken harm: {problems:?}");
        }
        Ok(())
    })
    .await?;
    let items: Vec<i64> = ITEMS.collect();
    for zone in ZONES {
        let found = read(&cluster.client(zone).await?, &items, None).await?;
        if let Some((item, found)) = found.iter().find(|(_, found)| **found != units) {
            bail!("zone {zone}: item {item} was written {units} times, and says {found}");
        }
    }
    Ok(())
}

/// Copies a data directory without the WAL's reserve file, which holds no data and is recreated.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    for path in files_in(from)? {
        let below = path.strip_prefix(from)?;
        if below == Path::new("wal/reserve") {
            continue;
        }
        let target = to.join(below);
        std::fs::create_dir_all(target.parent().context("a file lies in a directory")?)?;
        std::fs::copy(&path, target)?;
    }
    Ok(())
}
