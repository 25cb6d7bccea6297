//! A node in a container: environment variables, JSON logs, stale DNS records, PID 1 and resource limits.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES, ZoneHost};
use stoa_tests::items::define;
use stoa_tests::replicas::serving;
use stoa_tests::wait::{LIMIT, until};
use tempfile::TempDir;

use crate::PROGRAM;

/// Prepares a cluster whose node 1 starts through the command `launch`.
fn prepare(name: &str, launch: &[&str]) -> anyhow::Result<LocalCluster> {
    let place = ZoneHost { launch: launch.iter().map(|word| (*word).to_owned()).collect(), ..ZoneHost::default() };
    LocalCluster::prepare(LocalClusterOptions {
        partitions: 2,
        places: [(ZONES[0].to_owned(), place)].into(),
        config: "threads: 1\nhttp: {listen: \"127.0.0.1:0\", drain_s: 0}\n".to_owned(),
        ..LocalClusterOptions::new(name, PROGRAM)
    })
}

/// Prepares a cluster whose node 1 advertises `own.test`. In its private mount namespace, the returned directory
/// stands in for the cgroup files and provides `/etc/hosts`. `None` if the test must be skipped.
fn prepare_isolated(name: &str, flags: &[&str]) -> anyhow::Result<Option<(LocalCluster, TempDir)>> {
    const SCRIPT: &str = "mount --bind \"$0/hosts\" /etc/hosts && mount --bind \"$0/nss\" /etc/nsswitch.conf && \
                          mount --bind \"$0\" /sys/fs/cgroup && exec \"$@\"";
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("hosts"), "127.0.0.1 own.test\n")?;
    fs::write(dir.path().join("nss"), "hosts: files\n")?;
    let launch = [&["unshare", "-rm"], flags, &["sh", "-c", SCRIPT, dir.path().to_str().context("UTF-8")?]].concat();
    if !Command::new(launch[0]).args(&launch[1..]).arg("true").status().is_ok_and(|status| status.success()) {
        return stoa_tests::skip_setup(&["unshare", "mount"], "cannot create namespaces").map(|()| None);
    }
    let cluster = prepare(name, &launch)?;
    edit_config(&cluster, "\nroot:", &format!("\nadvertise: own.test:{}\nroot:", cluster.addr(1)?.port()))?;
    Ok(Some((cluster, dir)))
}

fn edit_config(cluster: &LocalCluster, old: &str, new: &str) -> anyhow::Result<()> {
    let text = fs::read_to_string(cluster.config(1)?)?;
    ensure!(text.contains(old), "{old} is not in {text}");
    Ok(fs::write(cluster.config(1)?, text.replace(old, new))?)
}

async fn wait_for_log(cluster: &LocalCluster, text: &str) -> anyhow::Result<()> {
    until(text, async || {
        ensure!(cluster.log(1)?.contains(text), "{}", cluster.log(1)?);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_node_expands_variables_and_logs_only_json() -> anyhow::Result<()> {
    let mut cluster = prepare("json_log", &["env", "STOA_LOG_FORMAT=json", "NODE_ID=1", "POD_IP=127.0.0.1"])?;
    edit_config(&cluster, "node: 1", "node: ${NODE_ID}")?;
    edit_config(&cluster, "127.0.0.1", "${POD_IP}")?;
    cluster.start_all(LIMIT).await?;
    ensure!(cluster.terminate(1, LIMIT).await?.success(), "{}", cluster.log_tails());
    edit_config(&cluster, "NODE_ID", "STOA_TEST_UNSET")?;
    cluster.start_node(1)?;
    assert_eq!(cluster.wait_for_exit(1, LIMIT).await?.code(), Some(1));

    let log = cluster.log(1)?;
    let lines = log.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>().context(log.clone())?;
    ensure!(lines.iter().all(|line| line["timestamp"].as_str().is_some_and(|time| time.ends_with('Z'))), "{log}");
    ensure!(lines.iter().any(|line| line["message"] == "node is serving" && line["fields"]["node"] == 1), "{log}");
    let fatal = lines.last().context("the log is empty")?;
    assert_eq!(fatal["level"], "ERROR");
    ensure!(fatal["message"].to_string().contains("line 2: environment variable STOA_TEST_UNSET is not set"), "{log}");
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn a_node_registers_again_when_its_stale_dns_record_is_corrected() -> anyhow::Result<()> {
    let Some((mut cluster, dir)) = prepare_isolated("stale_name", &[])? else { return Ok(()) };
    cluster.start_all(LIMIT).await?;
    cluster.kill(&[1]).await?;
    for ip in ["127.0.0.2", "127.0.0.1"] {
        fs::write(dir.path().join("hosts"), format!("{ip} own.test\n"))?;
        if ip == "127.0.0.2" {
            cluster.start_node(1)?;
        }
        until("the address in the cluster metadata", async || {
            let addr = cluster.client(ZONES[1]).await?.map().nodes[0].addr;
            ensure!(addr.ip().to_string() == ip, "{addr}, expected {ip}");
            Ok(())
        })
        .await?;
    }
    let client = cluster.client(ZONES[0]).await?;
    define(&client).await?;
    serving(&cluster, &client, 1).await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn pid_1_stops_on_a_signal_during_startup() -> anyhow::Result<()> {
    for signal in [Signal::TERM, Signal::INT] {
        let Some((mut cluster, dir)) = prepare_isolated("pid_1", &["--pid", "--kill-child"])? else { return Ok(()) };
        fs::write(dir.path().join("hosts"), "")?;
        cluster.start_node(1)?;
        wait_for_log(&cluster, "cannot resolve this node's host name yet").await?;
        let parent = format!("\nPPid:\t{}\n", cluster.process_id(1)?);
        let child = fs::read_dir("/proc")?
            .flatten()
            .find(|entry| fs::read_to_string(entry.path().join("status")).is_ok_and(|status| status.contains(&parent)))
            .and_then(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        kill_process(child.context("unshare has no child")?, signal)?;
        ensure!(cluster.wait_for_exit(1, LIMIT).await?.success(), "{}", cluster.log(1)?);
    }
    Ok(())
}

#[tokio::test]
async fn a_running_node_follows_changes_of_memory_high() -> anyhow::Result<()> {
    if stoa_env::os::IS_PORTABLE {
        return stoa_tests::unsupported("the portable build ignores cgroups");
    }
    if !fs::read_to_string("/proc/self/cgroup")?.lines().any(|line| line.starts_with("0::")) {
        return stoa_tests::unsupported("cgroup v2 is not available");
    }
    let Some((mut cluster, dir)) = prepare_isolated("memory_high", &[])? else { return Ok(()) };
    cluster.start_all(LIMIT).await?;
    fs::write(dir.path().join("memory.high"), "1048576\n")?;
    wait_for_log(&cluster, "memory limit reached: rejecting upserts").await?;
    fs::write(dir.path().join("memory.high"), "max\n")?;
    wait_for_log(&cluster, "memory is available again").await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn the_log_names_the_open_file_limit_when_it_closes_http_connections() -> anyhow::Result<()> {
    const WARNING: &str = "because of the limit on open files";
    let mut cluster = prepare("open_files", &["sh", "-c", "ulimit -n 256 && exec \"$@\"", "sh"])?;
    cluster.start_node(1)?;
    wait_for_log(&cluster, "node is serving").await?;
    let addr = until("the HTTP port", async || cluster.http(1)).await?;
    ensure!(!cluster.log(1)?.contains(WARNING));
    let _connections = (0..50).map(|_| TcpStream::connect(addr)).collect::<Result<Vec<_>, _>>()?;
    wait_for_log(&cluster, WARNING).await?;
    cluster.terminate(1, LIMIT).await?;
    assert_eq!(cluster.log(1)?.matches(WARNING).count(), 1);
    Ok(())
}
