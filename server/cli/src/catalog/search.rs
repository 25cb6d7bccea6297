//! `stoa search`: searches the catalog.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};
use serde::Deserialize;
use stoa_protocol::search::{FOUND_MAX, Found, FoundKind, SearchRequest};
use stoa_runtime::cli::Connect;

use crate::common::format::new_table;
use crate::common::table::Table;
use crate::common::terminal::{note, print_line, print_text};

const EXAMPLES: &str = "Examples:
  stoa search \"basket size\"
  stoa search price --feature-type \"Decimal128(2)\" --tag money";

/// Search the names, tags and descriptions of projects, entities, feature groups, views and features, best match first.
/// Prefixes and misspellings also match.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct SearchCommand {
    /// Search terms. Omit to match everything.
    #[arg(value_name = "TEXT")]
    text: Vec<String>,
    /// Only items of this kind.
    #[arg(long, value_enum)]
    kind: Option<Kind>,
    /// Only items in this project.
    #[arg(long = "only", alias = "of", value_name = "PROJECT")]
    of: Option<String>,
    /// Only items whose owner contains this string.
    #[arg(long)]
    owner: Option<String>,
    /// Only items with this tag.
    #[arg(long)]
    tag: Option<String>,
    /// Only feature groups and features of this entity.
    #[arg(long)]
    entity: Option<String>,
    /// Only features of this type.
    #[arg(long = "feature-type", alias = "type", value_name = "TYPE")]
    ty: Option<String>,
    /// Maximum number of results per cluster.
    #[arg(long, default_value_t = 20)]
    limit: u32,
    /// Search the clusters listed in a YAML file, with entries such as `- {name: main, seeds: ["10.0.0.1:7001"], certs:
    /// certs}`. `certs` is relative to the file.
    #[arg(long, value_name = "FILE")]
    clusters: Option<PathBuf>,
    /// Print JSON: a list of objects with `name`.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    Project,
    Entity,
    Group,
    View,
    Feature,
    Source,
}

impl From<Kind> for FoundKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Project => Self::Project,
            Kind::Entity => Self::Entity,
            Kind::Group => Self::Group,
            Kind::View => Self::View,
            Kind::Feature => Self::Feature,
            Kind::Source => Self::Source,
        }
    }
}

impl SearchCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let request = SearchRequest {
            text: self.text.join(" "),
            kind: self.kind.map(FoundKind::from),
            project: self.of,
            owner: self.owner,
            tag: self.tag,
            entity: self.entity,
            ty: self.ty,
            limit: self.limit,
        };
        if let Some(file) = &self.clusters {
            return in_clusters(&clusters(file, &self.connect)?, &request, self.json).await;
        }
        let client = self.connect.client().await?;
        let answer = client.search(&request).await?;
        let clusters = client.clusters_of(answer.found.iter().filter_map(project_of).collect()).await;
        let json = |found| json(found, project_of(found).and_then(|project| clusters.get(project)));
        match self.json {
            true => print_line(&serde_json::Value::from_iter(answer.found.iter().map(json)).to_string())?,
            false if answer.found.is_empty() => print_line("no matches in the catalog")?,
            false => {
                let more = (answer.total as usize).saturating_sub(answer.found.len());
                let more = match more {
                    0 => String::new(),
                    more if self.limit < FOUND_MAX => format!("\nand {more} more: increase --limit to show them"),
                    more => format!("\nand {more} more: add search terms or filters"),
                };
                print_text(&format!("{}{more}", table(&answer.found, &clusters)))?;
            }
        }
        Ok(0)
    }
}

/// An entry of the `--clusters` file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Listed {
    name: String,
    seeds: Vec<String>,
    certs: PathBuf,
    principal: Option<String>,
}

/// The connection options for each listed cluster. Settings that an entry omits come from `defaults`.
fn clusters(file: &Path, defaults: &Connect) -> anyhow::Result<Vec<(String, Connect)>> {
    let reading = || format!("reading {}", file.display());
    let text = std::fs::read_to_string(file).with_context(reading)?;
    let listed: Vec<Listed> = serde_saphyr::from_str(&text).with_context(reading)?;
    let base = file.parent().unwrap_or(Path::new(""));
    let connect = |Listed { name, seeds, certs, principal }: Listed| {
        let seeds: Result<_, _> = seeds.iter().map(|seed| seed.parse()).collect();
        let connect = Connect {
            seeds: seeds.with_context(|| format!("parsing the seeds of cluster {name}"))?,
            certs: Some(base.join(certs)),
            principal: principal.unwrap_or_else(|| defaults.principal.clone()),
            ..defaults.clone()
        };
        Ok((name, connect))
    };
    listed.into_iter().map(connect).collect()
}

/// Searches each cluster. A failure is reported and does not stop the search of the others.
async fn in_clusters(clusters: &[(String, Connect)], request: &SearchRequest, as_json: bool) -> anyhow::Result<u8> {
    let (mut all, mut failed) = (Vec::new(), 0);
    for (name, connect) in clusters {
        let answer = async { anyhow::Ok(connect.client().await?.search(request).await?) }.await;
        match answer {
            Ok(answer) if as_json => all.extend(answer.found.iter().map(|found| json(found, Some(name)))),
            Ok(answer) if answer.found.is_empty() => print_line(&format!("no matches in cluster {name}"))?,
            Ok(answer) => print_text(&format!("{name}\n{}", table(&answer.found, &BTreeMap::new())))?,
            Err(error) => {
                failed = 1;
                note(&format!("stoa: cluster {name}: {error:#}"));
            }
        }
    }
    if as_json {
        print_line(&serde_json::Value::from(all).to_string())?;
    }
    Ok(failed)
}

fn kind_name(kind: FoundKind) -> &'static str {
    match kind {
        FoundKind::Project => "project",
        FoundKind::Entity => "entity",
        FoundKind::Group => "group",
        FoundKind::View => "view",
        FoundKind::Feature => "feature",
        FoundKind::Source => "source",
    }
}

fn project_of(found: &Found) -> Option<&str> {
    found.name.split('/').next().filter(|_| found.kind != FoundKind::Entity)
}

/// `clusters` is by project, and empty outside a federation.
fn table(found: &[Found], clusters: &BTreeMap<String, String>) -> Table {
    let cluster_header = (!clusters.is_empty()).then_some("cluster");
    let header = ["kind", "name", "type", "owner", "readers", "description"];
    let mut table = new_table(header.into_iter().chain(cluster_header));
    for one in found {
        let (readers, owner) = (one.readers.to_string(), one.owner.clone());
        let description = match one.deprecated.is_empty() {
            true => one.description.clone(),
            false => format!("{} ({})", one.description, one.deprecated).trim().to_owned(),
        };
        let row = [kind_name(one.kind).to_owned(), one.name.clone(), one.ty.clone(), owner, readers, description];
        table.add_row(row.iter().chain(project_of(one).and_then(|project| clusters.get(project))));
    }
    table
}

fn json(found: &Found, cluster: Option<&String>) -> serde_json::Value {
    let Found { kind, name, ty, description, owner, tags, entity, readers, deprecated } = found;
    let some = |text: &String| (!text.is_empty()).then(|| text.clone());
    let mut json = serde_json::json!({
        "kind": kind_name(*kind),
        "name": name,
        "type": some(ty),
        "description": description,
        "owner": some(owner),
        "tags": tags,
        "entity": some(entity),
        "readers": readers,
        "deprecated": some(deprecated),
    });
    if let Some(cluster) = cluster {
        json["cluster"] = cluster.as_str().into();
    }
    json
}
