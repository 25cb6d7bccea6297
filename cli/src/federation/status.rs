//! `stoa federation status`.

use clap::Args;

use crate::options::Options;

#[derive(Debug, Args)]
pub struct StatusCommand {
    #[command(flatten)]
    options: Options,
}

impl StatusCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let status = self.options.connect.client().await?.federation().await?;
        let names: Vec<&str> = status.clusters.iter().map(|cluster| cluster.name.as_str()).collect();
        self.options.print(&names, &names.join("\n")).map(|()| 0)
    }
}
