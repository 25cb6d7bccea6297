//! The files of definitions that a command is given.

use std::path::PathBuf;

use clap::Args;
use stoa_protocol::catalog::Definition;

use stoa_definitions::{Delete, load_files};

/// Which files, and whether what is in none of them goes.
#[derive(Debug, Args)]
pub struct Files {
    /// YAML files, documents divided by `---`; of directories all .yaml and .yml files in them and below. A .py file that is named is run.
    #[arg(value_name = "FILE", required_unless_present = "file")]
    paths: Vec<PathBuf>,
    /// The same.
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Take away what the catalog has of the projects that the files define, and the files do not: groups, grants and views, with their
    /// rows.
    #[arg(long)]
    delete: bool,
    /// The same, even if a project loses all of several groups.
    #[arg(long, conflicts_with = "delete")]
    delete_all: bool,
}

impl Files {
    /// The definitions of all files.
    pub fn load(&self) -> anyhow::Result<Vec<Definition>> {
        load_files(&[&self.paths[..], &self.file[..]].concat())
    }

    /// What is to be taken away.
    pub fn deletes(&self) -> Delete {
        match (self.delete, self.delete_all) {
            (_, true) => Delete::All,
            (true, _) => Delete::Some,
            _ => Delete::Nothing,
        }
    }
}
