//! Connects commands to the cluster of a project.

use stoa_env::QuicTransport;
use stoa_runtime::cli::Connect;
use stoa_runtime::operator::federation::MissingCluster;

use crate::common::terminal::note;

type Client = stoa_client::Client<QuicTransport>;

/// A client of the cluster that owns a project. `name` is the project, or a name of the form `PROJECT/NAME`.
pub(crate) async fn client_for(connect: &Connect, name: &str) -> anyhow::Result<Client> {
    route(&connect.client().await?, name).await
}

/// Like [`client_for`], but an error suggests `--mirror`.
pub(crate) async fn primary_for(connect: &Connect, name: &str) -> anyhow::Result<Client> {
    let found = route(&connect.client().await?, name).await;
    found.map_err(|error| anyhow::anyhow!("{error:#}. To read a mirror in the cluster of --seeds, pass --mirror"))
}

/// Like [`client_for`], starting from a connected client. An error names the cluster.
pub(crate) async fn route(client: &Client, name: &str) -> anyhow::Result<Client> {
    let error = match client.for_project(name).await {
        Ok(found) => return Ok(found),
        Err(error) => anyhow::Error::from(error),
    };
    Err(match cluster_of(client, name).await {
        Some(cluster) => error.context(format!("{name} is in cluster {cluster}")),
        None => error,
    })
}

/// Like [`client_for`], but falls back to the seeds' cluster with a warning. For commands that only need a definition
/// or a mirror.
pub(crate) async fn client_or_local(connect: &Connect, name: &str) -> anyhow::Result<Client> {
    let client = connect.client().await?;
    let found = route(&client, name).await;
    Ok(found
        .inspect_err(|error| note(&format!("warning: falling back to this cluster's copy: {error:#}")))
        .unwrap_or(client))
}

/// The name of the cluster that owns a project, if this cluster is in a federation.
pub(crate) async fn cluster_of(client: &Client, name: &str) -> Option<String> {
    client.clusters_of(name.split('/').take(1).collect()).await.into_values().next()
}

/// Warns about the clusters that a result lacks.
pub(crate) fn warn_about_missing(missing: &[(String, String)]) -> Vec<MissingCluster> {
    for (cluster, reason) in missing {
        note(&format!("warning: cluster {cluster} is not included: {reason}"));
    }
    MissingCluster::list(missing.to_vec())
}
