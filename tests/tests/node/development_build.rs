//! A node of the portable build, which macOS uses, warns that it is for development only.

use anyhow::ensure;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_tests::wait::until;
use tokio::process::Command;

use crate::PROGRAM;

const WARNING: &str = "for development only; run production nodes on Linux";

#[tokio::test]
async fn only_a_portable_node_outside_a_local_cluster_warns() -> anyhow::Result<()> {
    let mut cluster = LocalCluster::prepare(LocalClusterOptions::new("development_build", PROGRAM))?;
    cluster.start_node(1)?;
    let log = cluster.dir().join("by-hand.log");
    let mut command = Command::new(PROGRAM);
    command.args(["node", "--config"]).arg(cluster.config(2)?).stderr(std::fs::File::create(&log)?);
    let mut by_hand = command.kill_on_drop(true).spawn()?;
    let logs = until("both nodes serve", async || {
        let logs = [cluster.log(1)?, std::fs::read_to_string(&log)?];
        ensure!(logs.iter().all(|log| log.contains("node is serving")), "{logs:?}");
        Ok(logs)
    })
    .await?;
    assert_eq!(logs.each_ref().map(|log| log.contains(WARNING)), [false, stoa_env::os::IS_PORTABLE], "{logs:?}");
    by_hand.kill().await?;
    cluster.stop().await;
    Ok(())
}
