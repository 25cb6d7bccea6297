//! `stoa federation discard`.

use anyhow::ensure;
use clap::Args;
use stoa_federation::{compare, is_last_copy};
use stoa_protocol::failover::FailoverCommand;

use crate::common::options::Options;
use crate::common::terminal::{note, require_confirmation};

const MORE: &str = "Run this in the cluster that has the fenced copy, or the mirror of a rolled-back cluster. To keep \
its rows, first run `stoa backup DEST --only PROJECT --mirror` there.";

const NOT_COMPARED: &str = "which is down or does not accept your credentials. To compare them, use a certificate of the \
    home cluster, and add this cluster's CA to its ca.pem";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct DiscardCommand {
    /// The project.
    #[arg(value_name = "PROJECT")]
    name: String,
    /// Discard without asking. Otherwise nothing changes unless you confirm it in a terminal.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    options: Options,
}

impl DiscardCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let (client, project) = (self.options.connect.client().await?, &self.name);
        let (copy, status) = (client.project_copy(project).await?, client.federation().await?);
        let stopped = status.mirrors.iter().filter(|of| of.group.project == *project && is_last_copy(of));
        let (stopped, cluster) = (Vec::from_iter(stopped.map(|of| of.group.to_string())), status.name);
        let fenced = Vec::from_iter(copy.groups.iter().filter(|of| of.is_fenced).map(|of| of.name.to_string()));
        ensure!(
            !(fenced.is_empty() && stopped.is_empty()),
            "this cluster has no fenced copy or stopped mirror of project {project}"
        );
        // A member's own certificates are not valid in the primary.
        let primary = client.for_project(project).await.ok().filter(|of| of.map().cluster != client.map().cluster);
        let (owner, mut groups) = (&copy.location.definition.cluster, Vec::new());
        for name in fenced.iter().chain(&stopped) {
            let found = compare(name, &client, primary.as_ref()).await?;
            let unique = primary.as_ref().map(|_| found.unique);
            let mut detail = unique.map_or_else(
                || format!("they were not compared with cluster {owner}, {NOT_COMPARED}"),
                |count| {
                    format!("{} of them are missing or older in cluster {owner}", count.saturating_sub(found.overtaken))
                },
            );
            if found.overtaken > 0 {
                detail += &format!(", and {} have newer aggregates there, which cannot be compared", found.overtaken);
            }
            note(&format!("Cluster {cluster} will discard {} rows of {name}; {detail}.", found.rows));
            groups.push(serde_json::json!({"group": name, "rows": found.rows, "unique_rows": unique}));
        }
        if !self.yes {
            require_confirmation(&cluster)?;
        }
        client.failover(&FailoverCommand::Discard(project.clone())).await?;
        for name in &stopped {
            client.failover(&FailoverCommand::Overwrite(client.group(name).await?.definition().id)).await?;
        }
        let json = serde_json::json!({"project": project, "cluster": cluster, "groups": groups});
        self.options.print(&json, &format!("cluster {cluster} has discarded its copy of project {project}")).map(|()| 0)
    }
}
