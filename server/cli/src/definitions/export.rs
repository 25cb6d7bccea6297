//! `stoa export`: writes the catalog to definition files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use stoa_definitions::write_extended;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::Extended;
use stoa_runtime::cli::Connect;

use crate::common::terminal::print_line;

/// Export the catalog as files for `stoa apply`, for example to keep in Git: one directory per project and one file per
/// feature group, view, source and entity.
#[derive(Debug, Args)]
pub struct ExportCommand {
    /// Output directory, created if missing. Files with the same names are overwritten.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Export only this project.
    #[arg(long, value_name = "PROJECT")]
    only: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

impl ExportCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = self.connect.client().await?;
        let mut definitions = client.definitions_extended(&[]).await?;
        stoa_definitions::remove_logs(&mut definitions.base, |_| true);
        let files = files(&definitions, self.only.as_deref());
        if let (Some(project), true) = (&self.only, files.is_empty()) {
            bail!("project {project} does not exist");
        }
        for (name, documents) in &files {
            let path = self.dir.join(name);
            let writing = || format!("writing {}", path.display());
            std::fs::create_dir_all(path.parent().unwrap_or(Path::new("."))).with_context(writing)?;
            std::fs::write(&path, documents.join("---\n")).with_context(writing)?;
        }
        let documents: usize = files.values().map(Vec::len).sum();
        print_line(&format!("{documents} definitions in {} files in {}", files.len(), self.dir.display()))?;
        Ok(0)
    }
}

/// The documents of each file.
fn files(definitions: &Extended<Vec<Definition>>, only: Option<&str>) -> BTreeMap<PathBuf, Vec<String>> {
    let mut files: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for (id, document) in write_extended(definitions) {
        let versioned =
            |dir: &str, name: &FullName| format!("{}/{dir}/{}@{}.yaml", name.project, name.name, name.version);
        let file = PathBuf::from(match &id {
            DefinitionId::About(_) | DefinitionId::History(_) | DefinitionId::Location(_) => continue,
            DefinitionId::Grant(grant) => format!("{}/grants/{}@{}.yaml", grant.project, grant.group, grant.version),
            DefinitionId::Of(Subject::Project(name)) => format!("{name}/project.yaml"),
            DefinitionId::Of(Subject::Entity(name)) => format!("entities/{name}.yaml"),
            DefinitionId::Of(Subject::Group(name)) => versioned("groups", name),
            DefinitionId::Of(Subject::Source(name)) => format!("{}.yaml", name.replacen('/', "/sources/", 1)),
            DefinitionId::Of(Subject::View(name)) => versioned("views", name),
        });
        if only.is_none_or(|project| file.starts_with(project)) {
            files.entry(file).or_default().push(document);
        }
    }
    files
}
