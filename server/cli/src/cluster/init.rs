//! `stoa init`: forms a cluster from empty nodes. `stoa restore` does the same through [`reach`].

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use stoa_client::{CallError, Client, UnformedCluster};
use stoa_env::{QuicOptions, QuicTransport};
use stoa_protocol::ClusterId;
use stoa_runtime::cli::Connect;
use stoa_runtime::operator::Wait;
use stoa_runtime::survey::Overview;

use crate::common::terminal::{note, print_line};

/// The pause before each search for empty nodes. A running cluster responds before the first.
const SEARCH_PAUSE: Duration = Duration::from_millis(300);
/// How long a new cluster may take to become healthy.
const FORMING_LIMIT: Duration = Duration::from_secs(120);
const STATUS_DEADLINE: Duration = Duration::from_secs(2);

const MORE: &str = "Empty nodes wait for this command, so that unmounted volumes never lead to a second \
cluster. Start all nodes first. If the cluster exists, it changes nothing and succeeds. Otherwise all three initial \
members must be running and empty. To rebuild a lost cluster, run `stoa restore` instead.";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct InitCommand {
    #[command(flatten)]
    connect: Connect,
}

impl InitCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let line = match reach(&self.connect).await? {
            Reached::Cluster(client) => format!(
                "Cluster {} already exists. Check it with `stoa status`; if it has lost its quorum, see `stoa recover`.",
                client.map().cluster
            ),
            Reached::Empty(nodes) => {
                print_line(&nodes.plan())?;
                let cluster = nodes.cluster();
                nodes.form().await?;
                format!("Cluster {cluster} is ready.")
            }
        };
        print_line(&line).map(|()| 0)
    }
}

/// What the seeds lead to.
pub(crate) enum Reached {
    Cluster(Client<QuicTransport>),
    Empty(EmptyNodes),
}

/// Nodes that are waiting to form a cluster.
pub(crate) struct EmptyNodes {
    connect: Box<Connect>,
    unformed: Box<UnformedCluster<QuicTransport>>,
}

/// Connects to the cluster, or finds that there are only empty nodes.
pub(crate) async fn reach(connect: &Connect) -> anyhow::Result<Reached> {
    let mut refusal = None;
    let connected = tokio::select! {
        biased;
        connected = Box::pin(connect.client()) => connected,
        Some(unformed) = Box::pin(search(connect, &mut refusal)) => {
            return Ok(Reached::Empty(EmptyNodes { connect: Box::new(connect.clone()), unformed: Box::new(unformed) }));
        }
    };
    match (connected, refusal) {
        (Err(error), Some(why)) => Err(error.context(format!("cannot form a new cluster: {why}"))),
        (connected, _) => connected.map(Reached::Cluster),
    }
}

/// Asks the seeds until one can form a cluster, and keeps the last refusal. Returns `None` unless the caller acts with
/// a certificate.
async fn search(connect: &Connect, refusal: &mut Option<String>) -> Option<UnformedCluster<QuicTransport>> {
    if connect.api_key.is_some() || connect.token.is_some() {
        return None;
    }
    tokio::time::sleep(SEARCH_PAUSE).await;
    let found = connect.find(Path::new(stoa_runtime::dev::DIR)).ok()?;
    let credentials = stoa_client::credentials(&found.certs, &connect.principal).ok()?;
    let transport = QuicTransport::client_only(credentials, QuicOptions::default()).ok()?;
    loop {
        for seed in &found.seeds {
            for addr in seed.resolve().await.unwrap_or_default() {
                match UnformedCluster::find(transport.clone(), addr).await {
                    Ok(unformed) => return Some(unformed),
                    Err(CallError::Refused { error, .. }) => *refusal = Some(error.message),
                    Err(_) => {}
                }
            }
        }
        tokio::time::sleep(SEARCH_PAUSE).await;
    }
}

impl EmptyNodes {
    /// The ID that the cluster will have.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.unformed.cluster()
    }

    /// What [`Self::form`] will do.
    pub(crate) fn plan(&self) -> String {
        let nodes = Vec::from_iter(self.unformed.nodes().iter().map(ToString::to_string)).join(", ");
        format!("Form cluster {} on the empty nodes {nodes}.", self.cluster())
    }

    /// Forms the cluster, and waits until all replicas serve.
    pub(crate) async fn form(self) -> anyhow::Result<Client<QuicTransport>> {
        self.unformed.form().await.context("forming the cluster")?;
        let mut wait = Wait::new(FORMING_LIMIT, note);
        let client = loop {
            match self.connect.client().await {
                Err(_) if wait.again("waiting for the nodes to join".into()).await => {}
                connected => break connected?,
            }
        };
        loop {
            let overview = Overview::collect(&client, STATUS_DEADLINE).await;
            // A fault such as a wrong clock does not keep the cluster from serving.
            if overview.health.is_ok_and(|health| health.nodes.iter().all(|node| node.stop_blockers.is_empty())) {
                return Ok(client);
            }
            if !wait.again("waiting for the partitions to start".into()).await {
                bail!("the cluster has been formed, but not all replicas have started; see `stoa status`");
            }
        }
    }
}
