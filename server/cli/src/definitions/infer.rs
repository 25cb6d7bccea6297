//! `stoa infer`: infers definitions from a data file.

use std::path::PathBuf;

use clap::Args;
use stoa_definitions::{parse_definitions, write_definition};
use stoa_env::{Clock, RealClock};
use stoa_files::{InferInput, InferOptions, LoadOptions, Table};
use stoa_protocol::catalog::{Definition, GroupDefinition, ProjectDefinition};
use stoa_protocol::{FeatureGroup, FeatureType};

use crate::common::file_format::FileFormatArgs;
use crate::common::terminal::{note, print_line, print_text};
use crate::rows::load::buckets::Buckets;
use crate::rows::load::table;

/// The exit status when a load would not keep every row.
const LOSES_ROWS: u8 = 3;

const MORE: &str = "Examples:
  stoa infer orders.csv > orders.yaml
  stoa infer orders.parquet --project crm --key customer_id --event-time ordered_at

It needs no cluster. Guesses, and the command that loads the file, go to standard error. The exit status is 3 if the \
definitions were printed, but a load would reject or overwrite some rows.";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct InferCommand {
    /// Parquet or CSV file, directory of them or Delta table, as a local path or s3://BUCKET/PATH.
    file: PathBuf,
    /// Key column; may be repeated. [default: guessed]
    #[arg(long = "key", value_name = "COLUMN")]
    keys: Vec<String>,
    /// Event time column, or none. [default: guessed]
    #[arg(long, value_name = "COLUMN")]
    event_time: Option<String>,
    /// Use this type instead of inferring one; may be repeated.
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = parse_type)]
    types: Vec<(String, FeatureType)>,
    /// Name of the feature group. [default: that of the file]
    #[arg(long)]
    name: Option<String>,
    /// Name of the project. [default: that of the feature group]
    #[arg(long)]
    project: Option<String>,
    /// Name of the entity. [default: derived from the keys]
    #[arg(long)]
    entity: Option<String>,
    /// Print the result and the guesses as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    reading: FileFormatArgs,
}

impl InferCommand {
    pub async fn run(mut self) -> anyhow::Result<u8> {
        let buckets = Buckets::open(std::slice::from_ref(&self.file))?;
        let remote = buckets.of(&self.file);
        let table = Table::is_at(remote, &self.file)?.then(|| table::newest(&self.file)).transpose()?;
        let input = table.as_ref().map_or(InferInput::Files(remote), |table| InferInput::Table(remote, table));
        let mut given = InferOptions::default();
        (given.name, given.project, given.entity) = (self.name, self.project, self.entity);
        (given.keys, given.event_time, given.types) = (self.keys, self.event_time, self.types);
        let (map, text) = (self.reading.map.clone(), self.reading.text());
        let load = LoadOptions { map, text, ..LoadOptions::new(RealClock.wall().0) };
        let inferred = stoa_files::infer(input, &self.file, &given, &load)?;
        let yaml = yaml(inferred.group.clone());
        parse_definitions("the inferred definitions", &yaml)?;
        if self.json {
            print_line(&inferred.to_json().to_string())?;
        } else {
            print_text(yaml.trim_end())?;
            inferred.notes.iter().for_each(|text| note(&format!("note: {text}")));
            inferred.problems.iter().for_each(|text| note(&format!("warning: {text}")));
            self.reading.map = inferred.map;
            let arguments = [vec![inferred.group.full_name(), self.file.display().to_string()], self.reading.flags()];
            let arguments = Vec::from_iter(arguments.concat().into_iter().map(shell_word)).join(" ");
            note(&format!("apply the definitions, then run: stoa load {arguments}"));
        }
        Ok(if inferred.problems.is_empty() { 0 } else { LOSES_ROWS })
    }
}

fn yaml(group: FeatureGroup) -> String {
    let definitions = [
        Definition::Project(ProjectDefinition { name: group.project.clone(), description: String::new() }),
        Definition::Entity(group.entity.clone()),
        Definition::Group(GroupDefinition {
            project: group.project,
            name: group.name,
            version: group.version,
            entity: group.entity.name,
            event_time: group.event_time,
            event_time_unit: group.event_time_unit,
            ttl: group.ttl,
            late_horizon_us: group.late_horizon_us,
            features: group.features,
            description: group.description,
        }),
    ];
    definitions.map(|definition| write_definition(&definition, None)).join("---\n")
}

fn parse_type(text: &str) -> Result<(String, FeatureType), String> {
    let (column, ty) = text.rsplit_once('=').ok_or("expected COLUMN=TYPE, such as zip=String")?;
    Ok((column.to_owned(), FeatureType::parse(ty).map_err(|error| error.to_string())?))
}

fn shell_word(word: String) -> String {
    let is_safe = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_=./:@,".contains(&byte));
    if is_safe { word } else { format!("'{}'", word.replace('\'', "'\\''")) }
}
