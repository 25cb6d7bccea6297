//! The definition file arguments of `stoa plan` and `stoa apply`.

use std::path::PathBuf;

use clap::Args;
use stoa_definitions::{Delete, load_files_extended};
use stoa_protocol::catalog::Definition;
use stoa_protocol::consequence::{Accepted, ConsequenceKind};
use stoa_protocol::extension::Extended;

/// The definition files, and whether to delete what they omit.
#[derive(Debug, Args)]
pub struct Files {
    /// YAML files, with documents separated by `---`. Directories are searched recursively for .yaml and .yml files. A
    /// .py file is executed, so it must be named even if its directory is.
    #[arg(value_name = "FILE", required_unless_present = "file")]
    paths: Vec<PathBuf>,
    /// Same as the FILE argument.
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    file: Vec<PathBuf>,
    /// In the projects that the files define, delete feature groups (with their rows), sources (with their
    /// checkpoints), grants and views that are not in the files. The loss of data or readers must also be accepted.
    #[arg(long)]
    delete: bool,
    /// Like --delete, but also allow deleting every feature group of a project that has several, and accept
    /// delete-rows.
    #[arg(long, conflicts_with = "delete")]
    delete_all: bool,
}

impl Files {
    /// Reads the definitions from all files.
    pub fn load(&self) -> anyhow::Result<Extended<Vec<Definition>>> {
        load_files_extended(&[&self.paths[..], &self.file[..]].concat())
    }

    /// The consequences that these options accept.
    pub fn accepted(&self) -> Accepted {
        self.delete_all.then_some(ConsequenceKind::DeleteRows).into_iter().collect()
    }

    /// Which omitted definitions to delete.
    pub fn deletes(&self) -> Delete {
        match (self.delete, self.delete_all) {
            (_, true) => Delete::All,
            (true, _) => Delete::Some,
            _ => Delete::Nothing,
        }
    }
}
