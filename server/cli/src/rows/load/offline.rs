//! Hands the load of an offline-only feature group to the Python package, which writes to its history.

use clap::ValueEnum;
use serde_json::{Value, json};

use super::LoadCommand;
use crate::common::python;

impl LoadCommand {
    pub(super) fn load_offline(&self) -> anyhow::Result<u8> {
        let mut job = python::job("load", &self.reading)?;
        let on_bad = self.on_bad.to_possible_value().map(|value| value.get_name().to_owned());
        let options: [(&str, Value); 15] = [
            ("group", json!(self.group)),
            ("files", serde_json::to_value(&self.files)?),
            ("name", json!(self.name)),
            ("replace", json!(self.replace)),
            ("max_shrink", json!(self.max_shrink)),
            ("accept", serde_json::to_value(&self.accept)?["accept"].take()),
            ("force", json!(self.force)),
            ("dry_run", json!(self.dry_run)),
            ("on_bad", json!(on_bad)),
            ("bad_rows", serde_json::to_value(&self.bad_rows)?),
            ("ignore_unknown", json!(self.ignore_unknown)),
            ("at", json!(self.at)),
            ("table_version", json!(self.table.table_version)),
            ("changes", json!(self.table.changes)),
            ("json", json!(self.json)),
        ];
        options.into_iter().for_each(|(name, value)| job[name] = value);
        python::execute(&self.connect, job)
    }
}
