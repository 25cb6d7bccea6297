//! The JSON form of load records.

use std::collections::BTreeMap;

use serde::Serialize;
use stoa_protocol::loads::{Load, Loads};
use stoa_protocol::text::timestamp;
use utoipa::ToSchema;

use super::checks::CheckResult;

/// The recent loads of a feature group.
#[derive(Debug, Serialize, ToSchema)]
pub struct LoadList {
    /// Newest first.
    loads: Vec<LoadRecord>,
    /// The Delta tables that the current rows were loaded from.
    tables: Vec<LoadedTable>,
}

#[derive(Debug, Serialize, ToSchema)]
struct LoadRecord {
    id: String,
    principal: String,
    /// A path, a URL, or the kind of frame.
    input: String,
    name: Option<String>,
    /// A hash of the input and the options.
    identity: Option<String>,
    /// `merge`, `replace`, `changes` or `backfill`.
    mode: &'static str,
    generation: u64,
    /// A time before its first write, in RFC 3339.
    started: String,
    /// Null while it is running.
    ended: Option<String>,
    /// `running`, `finished`, `skipped`, `failed`, `interrupted` or `rolled_back`.
    outcome: &'static str,
    /// Rows that were `read`, `written`, `unchanged`, `deleted`, `expired`, `bad`, `removed` and `history_only`.
    counts: BTreeMap<String, u64>,
    checks: Vec<CheckResult>,
}

#[derive(Debug, Serialize, ToSchema)]
struct LoadedTable {
    location: String,
    id: String,
    version: u64,
}

impl From<&Loads> for LoadList {
    fn from(found: &Loads) -> Self {
        let tables = found.current_tables().map(|(table, version)| LoadedTable {
            location: table.location.clone(),
            id: table.table_id.clone(),
            version,
        });
        Self { loads: found.loads.iter().map(LoadRecord::from).collect(), tables: tables.collect() }
    }
}

impl From<&Load> for LoadRecord {
    fn from(load: &Load) -> Self {
        Self {
            id: format!("{:016x}", load.id),
            principal: load.principal.clone(),
            input: load.input.clone(),
            name: Some(load.name.clone()).filter(|name| !name.is_empty()),
            identity: (load.identity != 0).then(|| format!("{:016x}", load.identity)),
            mode: load.mode.name(),
            generation: load.generation.0,
            started: timestamp(load.started_us),
            ended: load.ended_us().map(timestamp),
            outcome: load.outcome.name(),
            checks: CheckResult::all(&load.checks()),
            counts: load.counts.named().map(|(name, count)| (name.to_owned(), count)).collect(),
        }
    }
}
