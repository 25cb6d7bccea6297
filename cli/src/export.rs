//! `stoa export`: the catalog as files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use stoa_protocol::about::{About, DefinitionId, Subject};
use stoa_protocol::catalog::Definition;

use super::{Connect, say};
use stoa_definitions::write_definition;

/// Export the catalog as files for `stoa apply`, for example to keep in Git: one directory per project and one file per
/// feature group, view, source and entity.
#[derive(Debug, Args)]
pub struct ExportCommand {
    /// Output directory, created if missing. Files with the same names are overwritten.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Export only this project.
    #[arg(long)]
    only: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

impl ExportCommand {
    /// Runs the command.
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = self.connect.client().await?;
        let definitions = client.definitions(&[]).await?;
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
        say(&format!("{documents} definitions in {} files in {}", files.len(), self.dir.display()))?;
        Ok(0)
    }
}

/// The documents of each file.
fn files(definitions: &[Definition], only: Option<&str>) -> BTreeMap<PathBuf, Vec<String>> {
    let said = |definition: &Definition| match definition {
        Definition::About(about) => Some((about.subject.clone(), about.clone())),
        _ => None,
    };
    let abouts: BTreeMap<Subject, About> = definitions.iter().filter_map(said).collect();
    let mut files: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for definition in definitions {
        let (file, about) = match definition.id() {
            DefinitionId::About(_) => continue,
            DefinitionId::Grant(grant) => {
                let file = format!("grants/{}@{}.yaml", grant.group, grant.version);
                (Path::new(&grant.project).join(file), None)
            }
            DefinitionId::Of(subject) => {
                let file = match &subject {
                    Subject::Project(name) => Path::new(name).join("project.yaml"),
                    Subject::Entity(name) => format!("entities/{name}.yaml").into(),
                    Subject::Group(name) => {
                        Path::new(&name.project).join(format!("groups/{}@{}.yaml", name.name, name.version))
                    }
                    Subject::Source(name) => format!("{}.yaml", name.replacen('/', "/sources/", 1)).into(),
                    Subject::View(name) => {
                        Path::new(&name.project).join(format!("views/{}@{}.yaml", name.name, name.version))
                    }
                };
                (file, abouts.get(&subject))
            }
        };
        if only.is_none_or(|project| file.starts_with(project)) {
            files.entry(file).or_default().push(write_definition(definition, about));
        }
    }
    files
}
