//! Checks shared by the tests that inject a fault into one node: how the fault is reported, and what still works.

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_protocol::health::Cause;
use stoa_tests::command::{Finished, run};
use stoa_tests::items::VIEW;
use stoa_tests::operator::{complete, healthy, member, node_command};
use stoa_tests::wait::{LIMIT, until};

/// The configuration that these checks need.
pub const HTTP: &str = "http: {listen: \"127.0.0.1:0\", drain_s: 0}\n";

/// The status code and body of a GET request to one node.
fn get(cluster: &LocalCluster, node: u64, path: &str, key: Option<&str>) -> anyhow::Result<(u16, String)> {
    let url = format!("http://{}:{}{path}", cluster.addr(node)?.ip(), cluster.http(node)?.port());
    let config = ureq::get(url).config().proxy(None).http_status_as_error(false).timeout_global(Some(LIMIT));
    let mut request = config.build().header("stoa-deadline-ms", "20000");
    if let Some(key) = key {
        request = request.header("authorization", format!("Bearer {key}"));
    }
    let mut response = request.call()?;
    Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
}

/// Waits until a node's `/readyz` has this status code and contains this text.
pub async fn readiness(cluster: &LocalCluster, node: u64, code: u16, text: &str) -> anyhow::Result<()> {
    until("the expected readiness", async || {
        let found = get(cluster, node, "/readyz", None)?;
        ensure!(found.0 == code && found.1.contains(text), "node {node}: {found:?}, expected {code} {text}");
        Ok(())
    })
    .await
}

/// Checks that the node has a fault with this cause, and that `stoa status` exits with 1 and prints this text.
pub async fn check_reported(cluster: &LocalCluster, node: u64, cause: Cause, text: &str) -> anyhow::Result<()> {
    let health = cluster.client(ZONES[0]).await?.health(LIMIT).await?;
    let faults = &member(&health, node)?.faults;
    ensure!(faults.iter().any(|fault| fault.cause == cause), "node {node} has {faults:?}, expected {cause:?}");
    let status = run(cluster, &["status"]).await?;
    ensure!(status.code == Some(1) && status.out.contains(text), "expected {text}: {status:?}");
    Ok(())
}

/// Waits until [`check_reported`] passes.
pub async fn reported(cluster: &LocalCluster, node: u64, cause: Cause, text: &str) -> anyhow::Result<()> {
    until("a reported fault", async || check_reported(cluster, node, cause, text).await).await
}

/// Of three nodes, the faulty one can stop and the other two cannot.
pub async fn only_it_can_stop(cluster: &LocalCluster, faulty: u64) -> anyhow::Result<()> {
    complete(cluster, "can-stop", faulty).await?;
    for node in cluster.nodes().into_iter().filter(|node| *node != faulty) {
        cannot_stop(cluster, node, &format!("because of node {faulty}")).await?;
    }
    Ok(())
}

/// `can-stop` refuses every time. The reason may take several tries on a busy machine.
pub async fn cannot_stop(cluster: &LocalCluster, node: u64, reason: &str) -> anyhow::Result<()> {
    let answer = until("a refusal with its reason", async || {
        let answer = node_command(cluster, "can-stop", node).await?;
        ensure!(answer.code == Some(0) || answer.printed(reason), "expected {reason}: {answer:?}");
        Ok(answer)
    });
    let answer = answer.await?;
    ensure!(answer.code == Some(1), "node {node} must not stop: {answer:?}");
    Ok(())
}

/// Waits until the cluster is healthy, and every node is ready and can stop.
pub async fn recovered(cluster: &LocalCluster) -> anyhow::Result<()> {
    healthy(cluster).await?;
    for node in cluster.nodes() {
        readiness(cluster, node, 200, "").await?;
        complete(cluster, "can-stop", node).await?;
    }
    Ok(())
}

/// An API key that may read the items.
pub struct ApiKey {
    name: &'static str,
    secret: String,
}

impl ApiKey {
    /// Creates it, and waits until every node accepts it.
    pub async fn create(cluster: &LocalCluster, name: &'static str) -> anyhow::Result<Self> {
        let args = ["key", "create", name, "--project", "shop", "--role", "reader"];
        let created = until("a new key", async || run(cluster, &args).await?.succeeded()).await?;
        let key = Self { name, secret: created.out.trim().to_owned() };
        for node in cluster.nodes() {
            until("an accepted key", async || key.expect(cluster, node, 200)).await?;
        }
        Ok(key)
    }

    fn expect(&self, cluster: &LocalCluster, node: u64, code: u16) -> anyhow::Result<()> {
        let found = get(cluster, node, &format!("/v1/views/{VIEW}/row?item_id=-1"), Some(&self.secret))?;
        ensure!(found.0 == code, "node {node}: {found:?}, expected {code}");
        Ok(())
    }

    /// Deletes it. Every node that the command does not name as unconfirmed must reject it immediately.
    pub async fn delete(&self, cluster: &LocalCluster) -> anyhow::Result<Finished> {
        let deleted = run(cluster, &["key", "delete", self.name, "--project", "shop"]).await?.succeeded()?;
        for node in cluster.nodes().into_iter().filter(|node| !deleted.printed(&format!("node {node}"))) {
            self.expect(cluster, node, 401).with_context(|| format!("{deleted:?}"))?;
        }
        Ok(deleted)
    }

    /// Waits until a node rejects it.
    pub async fn rejected_by(&self, cluster: &LocalCluster, node: u64) -> anyhow::Result<()> {
        until("a rejected key", async || self.expect(cluster, node, 401)).await
    }
}
