//! The keys that `stoa forget` erases or lifts, and their confirmation.

use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use serde_json::json;
use stoa_erasure::{Erasure, Request, count};
use stoa_files::ColumnMap;
use stoa_protocol::KeyValue;
use stoa_protocol::erasure::ErasurePlan;
use stoa_runtime::cli::keys::KEYS_HELP;

use super::{Common, keys};
use crate::common::terminal::{print_line, print_text};

#[derive(Debug, Args)]
pub(super) struct Selection {
    /// Entity, such as household.
    #[arg(required = true, value_parser = parse_entity)]
    pub entity: Option<String>,
    #[arg(value_name = "NAME=VALUE,VALUE…", help = KEYS_HELP, required_unless_present_any = ["file", "dry_run"])]
    pub keys: Vec<String>,
    /// Read the keys from a CSV or Parquet file that has the entity's key columns.
    #[arg(long, alias = "from", value_name = "FILE", conflicts_with = "keys")]
    pub file: Option<PathBuf>,
    /// Map a column of that file to a key column: --map "Customer ID=customer_id". Can be repeated.
    #[arg(long, value_name = "COLUMN=NAME", requires = "file")]
    pub map: Vec<ColumnMap>,
    /// Confirm that another entity with the same key columns identifies the same people. Can be repeated.
    #[arg(long, value_name = "ENTITY")]
    pub include: Vec<String>,
    /// Leave an entity alone although it has these key columns. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub exclude: Vec<String>,
    /// List the affected feature groups, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Do not ask. Otherwise nothing changes unless you confirm it in a terminal.
    #[arg(long)]
    pub yes: bool,
}

fn parse_entity(text: &str) -> Result<String, &'static str> {
    if text.contains('=') { Err("name the entity before its keys") } else { Ok(text.to_owned()) }
}

/// How a change is described before it is confirmed.
pub(super) struct Wording {
    pub action: &'static str,
    pub warning: &'static str,
}

impl Selection {
    pub fn request(&self, common: &Common) -> Request {
        let mut request = Request::new(self.entity());
        request.include = self.include.clone();
        request.exclude = self.exclude.clone();
        request.backup_key_file = common.access.key_file.clone();
        request
    }

    /// Reads the keys, and asks for confirmation. Returns `None` after a dry run.
    pub async fn confirmed_keys(
        &self,
        erasure: &Erasure<stoa_env::RealTransport>,
        wording: &Wording,
        json: bool,
    ) -> anyhow::Result<Option<Vec<Vec<KeyValue>>>> {
        let plan = erasure.plan();
        let keys = match &self.file {
            Some(file) => erasure.keys_of_file(file, &self.map)?,
            None => keys::of_arguments(self.entity(), &plan.scope.columns, &self.keys)?,
        };
        if self.dry_run {
            return self.show(plan, keys.len(), wording, json).map(|()| None);
        }
        ensure!(!keys.is_empty(), "specify the keys to erase, or run `stoa forget purge` to purge earlier erasures");
        if !self.yes {
            erasure.check_entities().await?;
            self.show(plan, keys.len(), wording, json)?;
            self.confirm(wording, json)?;
        }
        Ok(Some(keys))
    }

    fn entity(&self) -> &str {
        self.entity.as_deref().unwrap_or_default()
    }

    fn show(&self, plan: &ErasurePlan, keys: usize, wording: &Wording, json: bool) -> anyhow::Result<()> {
        if json {
            let columns =
                plan.scope.columns.iter().map(|column| json!({"name": column.name, "type": column.ty.to_string()}));
            let shown = json!({
                "entity": self.entity(), "key_columns": Vec::from_iter(columns),
                "keys": keys, "groups": plan.groups, "views": plan.views,
                "entities": plan.entities, "mismatched_entities": plan.mismatched,
            });
            return print_line(&shown.to_string());
        }
        let keys = if keys == 0 { "keys".to_owned() } else { count(keys as u64, "key") };
        let groups = count(plan.groups.len() as u64, "feature group");
        let mut lines = vec![format!("{} {keys} of {} in {groups} and their history:", wording.action, self.entity())];
        lines.extend(plan.groups.iter().map(|name| format!("  {name}")));
        lines.extend(plan.mismatched.iter().map(|name| format!("Not entity {name}, whose key has another type.")));
        print_text(&lines.join("\n"))
    }

    fn confirm(&self, wording: &Wording, json: bool) -> anyhow::Result<()> {
        let mut line = String::new();
        if !json && std::io::stdin().is_terminal() && std::io::stdout().is_terminal() {
            print_line(&format!("{}. Type \"{}\" to continue:", wording.warning, self.entity()))?;
            std::io::stdin().read_line(&mut line)?;
        }
        ensure!(line.trim() == self.entity(), "nothing was changed; to proceed, run the command again with --yes");
        Ok(())
    }
}
