//! `stoa import`: the definitions of another feature store as YAML.

use std::io::BufReader;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};

use super::{say, say_to};
use stoa_definitions::import::{feast, hopsworks};

const EXAMPLES: &str = "Examples:
  stoa import feast registry.json > definitions.yaml
  stoa import hopsworks groups.json views.json > definitions.yaml";

/// Prints definitions, and names on standard error what it leaves out or changes. It needs no cluster.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ImportCommand {
    /// Whose export it is.
    system: System,
    /// Files of JSON; `-` is standard input.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// The project, where the export names none.
    #[arg(long)]
    project: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum System {
    /// Feature groups and feature views.
    Hopsworks,
    /// What `feast registry-dump` prints.
    Feast,
}

impl ImportCommand {
    /// Runs the command.
    pub fn run(self) -> anyhow::Result<u8> {
        let exports =
            self.files.iter().map(|path| read(path).with_context(|| format!("reading {} as JSON", path.display())));
        let exports: Vec<_> = exports.collect::<Result<_, _>>()?;
        let draft = match self.system {
            System::Hopsworks => hopsworks::take(&exports, self.project.as_deref()),
            System::Feast => feast::take(&exports, self.project.as_deref()),
        };
        draft.notes().iter().try_for_each(|note| say_to(&mut std::io::stderr(), note))?;
        let yaml =
            draft.yaml().with_context(|| format!("found nothing of {:?} that can be taken over", self.system))?;
        say(yaml.trim_end())?;
        Ok(0)
    }
}

fn read(path: &Path) -> anyhow::Result<serde_json::Value> {
    Ok(match path == Path::new("-") {
        true => serde_json::from_reader(std::io::stdin().lock())?,
        false => serde_json::from_reader(BufReader::new(std::fs::File::open(path)?))?,
    })
}
