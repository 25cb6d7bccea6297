//! `stoa federation leave`.

use anyhow::{Context, bail, ensure};
use clap::Args;
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::federation::FederationCommand;
use stoa_protocol::federation_status::FederationStatus;
use stoa_runtime::operator::CONFIRM_LIMIT;

use crate::common::options::Options;
use crate::common::terminal::{note, require_confirmation};

const MORE: &str = "Run this in the home cluster, which updates both sides. If one side is lost, run it with --force in \
the other.";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct LeaveCommand {
    /// The member. [default: the cluster of --seeds]
    name: Option<String>,
    /// Change only the cluster of --seeds. A member then drops its mirrors and the views that read them.
    #[arg(long)]
    force: bool,
    /// With --force, also drop mirrors of whole projects, which may be their last copy.
    #[arg(long, requires = "force")]
    discard_rows: bool,
    /// Leave without asking. Otherwise nothing changes unless you confirm it in a terminal.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    options: Options,
}

impl LeaveCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = self.options.connect.client().await?;
        let status = client.federation().await?;
        ensure!(!status.name.is_empty(), "this cluster is not part of a federation");
        let (name, home) = (self.name.as_ref().unwrap_or(&status.name), &status.home);
        ensure!(name != home, "specify the member that leaves; the home cluster cannot");
        ensure!(status.is_home() || *name == status.name, "this is cluster {}; run the command in {home}", status.name);
        let located = status.projects.iter().map(|location| &location.definition);
        let projects: Vec<&str> = located.filter(|of| of.cluster == *name).map(|of| of.project.as_str()).collect();
        let moving = status.projects.iter().filter(|of| of.promotion.is_some() && of.definition.cluster == *name);
        for project in moving.map(|location| &location.definition.project) {
            note(&format!("warning: project {project} was being moved, so another cluster may accept its writes too"));
        }
        for denied in status.denied.iter().filter(|denied| !status.is_home() && !denied.starts_with("key:")) {
            note(&format!("warning: {denied} will no longer be denied; remove it from `access` afterwards"));
        }
        if self.force && !status.is_home() {
            self.review_mirrors(&client, &status).await?;
        }
        if !self.yes {
            note(&format!(
                "Cluster {name} keeps these projects, and cluster {home} forgets them: {}",
                projects.join(", ")
            ));
            require_confirmation(name)?;
        }
        match (self.force, status.is_home()) {
            (true, true) => _ = client.federate(&FederationCommand::RemoveCluster(name.clone())).await?,
            (true, false) => _ = client.federate(&FederationCommand::Leave).await?,
            (false, _) => leave_both(&client, &status, name).await?,
        }
        let json = serde_json::json!({"cluster": name, "projects": projects});
        self.options.print(&json, &format!("cluster {name} has left the federation")).map(|()| 0)
    }

    async fn review_mirrors(&self, client: &Client<QuicTransport>, status: &FederationStatus) -> anyhow::Result<()> {
        let name = &status.name;
        for mirror in &status.mirrors {
            let (group, project) = (mirror.group.to_string(), &mirror.group.project);
            let stats = client.group_statistics(client.group(&group).await?.definition()).await?;
            let (rows, bound) = (stats.rows.rows, if stats.partitions_missing.is_empty() { "" } else { "at least " });
            note(&format!(
                "Cluster {name} will drop its mirror of {group} ({bound}{rows} rows) and the views that read it."
            ));
            let mut locations = status.projects.iter().map(|location| &location.definition);
            let whole = locations.find(|location| location.project == *project && location.mirrors.contains(name));
            if let Some(location) = whole.filter(|_| !self.discard_rows) {
                // A cluster that still serves the project cannot be deposed from here.
                bail!(
                    "nothing was changed: this may be the last copy of project {project}. If cluster {} still serves \
                     it, pass --discard-rows. Otherwise keep it with `stoa federation promote {project} --to-cluster \
                     {name} --force`",
                    location.cluster
                );
            }
        }
        Ok(())
    }
}

async fn leave_both(client: &Client<QuicTransport>, status: &FederationStatus, name: &str) -> anyhow::Result<()> {
    let connect = async |name: &str| {
        let cluster = status.clusters.iter().find(|cluster| cluster.name == name);
        let connected = client.for_cluster(cluster.with_context(|| format!("there is no cluster {name}"))?).await;
        connected.with_context(|| {
            format!("cannot reach cluster {name}; use a certificate of the home cluster, or --force if {name} is lost")
        })
    };
    let (home, member) = (connect(&status.home).await?, connect(name).await?);
    // Otherwise the member would keep keys that were revoked, or lack its newest definitions.
    if let Some((_, why)) = home.unconfirmed_clusters(CONFIRM_LIMIT).await?.iter().find(|(of, _)| of == name) {
        bail!("cluster {name} is not up to date: {why}");
    }
    home.federate(&FederationCommand::RemoveCluster(name.to_owned())).await?;
    let left = member.federate(&FederationCommand::Leave).await;
    left.map(drop)
        .with_context(|| format!("the home cluster has removed {name}; repeat the command there with --force"))
}
