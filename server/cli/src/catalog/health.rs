//! `stoa health`: reports problems with the data.

use clap::Args;
use stoa_protocol::about::{FullName, Subject};
use stoa_runtime::operator::data_health::DataHealthReport;

use crate::common::options::Options;

const MORE: &str = "Example:
  stoa health --view shop/rank@1

Exits with status 3 if there are problems, and otherwise with 4 if something could not be evaluated. For nodes and \
partitions, see `stoa status`.";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct HealthCommand {
    /// Only this project.
    #[arg(long, group = "scope", value_name = "PROJECT")]
    only: Option<String>,
    /// Only this feature group, as PROJECT/NAME@VERSION.
    #[arg(long, group = "scope")]
    group: Option<String>,
    /// Only this view and its feature groups, as PROJECT/NAME@VERSION.
    #[arg(long, group = "scope")]
    view: Option<String>,
    #[command(flatten)]
    options: Options,
}

impl HealthCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let subject = match (self.group, self.view) {
            (Some(group), _) => Some(Subject::Group(FullName::parse("the name of a feature group", &group)?)),
            (_, Some(view)) => Some(Subject::View(FullName::parse("the name of a view", &view)?)),
            _ => self.only.map(Subject::Project),
        };
        let report = DataHealthReport::fetch(&self.options.connect.client().await?, subject.as_ref()).await?;
        self.options.print(&report, &report)?;
        Ok(match report.status() {
            "healthy" => 0,
            "unknown" => 4,
            _ => 3,
        })
    }
}
