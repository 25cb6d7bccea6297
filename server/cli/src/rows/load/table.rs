//! Delta tables as input: decides which version or changes to load. The Python package reads the table's log.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::json;
use stoa_client::{AdminError, Client};
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_files::{RELOAD_TABLE, Since, Table};
use stoa_load::{Conversion, LoadRequest, TableInput, UnknownColumns};
use stoa_protocol::about::FullName;
use stoa_protocol::loads::{LoadMode, Loads, TablePosition, public_location};
use stoa_protocol::table_state::TableState;
use stoa_protocol::{ErrorCode, Wire};

use super::LoadCommand;
use super::buckets::Buckets;
use crate::common::python;
use crate::common::terminal::{note, print_line};

/// Long enough for a large load, but scheduled runs must not pile up behind one that hangs.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(3_600);
const RELOAD_EVENTS: &str = "Use --replace, or a new --name without --changes if all of its events are new";

#[derive(Debug, Args)]
#[command(next_help_heading = "Delta tables")]
pub struct TableArgs {
    /// Load this version of the table instead of the newest.
    #[arg(long, value_name = "VERSION")]
    pub table_version: Option<u64>,
    /// Apply only the inserts, updates and deletes since the table was last loaded. The first run loads all rows.
    #[arg(long, group = "removes_rows")]
    pub changes: bool,
    /// With --convert: use the recorded version, for the load of an offline-only feature group.
    #[arg(long, hide = true, requires = "convert")]
    track: bool,
    /// With --track: mark the version as pending once its rows are converted.
    #[arg(long, hide = true, requires = "track")]
    pub mark_pending: bool,
    /// Only mark the version as loaded, with the hash that --convert reported.
    #[arg(long, hide = true, requires = "table_version")]
    settle: Option<u64>,
    /// With --settle: the state that --convert reported. The default is the recorded one.
    #[arg(long, hide = true, requires = "settle", value_parser = parse_state)]
    table_state: Option<TableState>,
    /// Only undo --mark-pending, because nothing was written.
    #[arg(long, hide = true, requires = "table_version")]
    clear_pending: bool,
    /// With --track: the history has rows.
    #[arg(long, hide = true, requires = "track")]
    has_rows: bool,
    /// Only take the lease, print a line, and keep it until standard input has a line or ends.
    #[arg(long, hide = true, requires = "changes")]
    hold: bool,
}

/// The tables among the inputs of a command.
#[derive(Default)]
pub(super) struct Tables {
    /// In the order of the inputs.
    pub inputs: Vec<Option<TableInput>>,
    /// The version of an interrupted load, if the input is that load. The requested changes must follow it.
    pub interrupted: Option<u64>,
    /// Whether the input's version is the one loaded last, and that load has recorded no difference.
    pub is_settled: bool,
}

/// The table's storage failed, so the load is worth retrying.
#[derive(Debug)]
pub(crate) struct TableUnavailable(String);

impl LoadCommand {
    /// With --changes, holds the feature group's lease during `work`, so that each run starts where the last one ended.
    pub(super) async fn exclusively<V>(
        &self,
        client: &Client<QuicTransport>,
        mut work: impl Future<Output = anyhow::Result<V>> + Unpin,
    ) -> anyhow::Result<V> {
        if !self.table.changes {
            return work.await;
        }
        let (name, start, mut is_waiting) = (self.full_name()?, RealClock.boot(), false);
        loop {
            // It waits for a few seconds before it reports a conflict.
            let result = client.holding(vec![name.clone()], &mut work).await;
            let Err(AdminError::Rejected { error, .. }) = &result else { return result? };
            match error.to_body().code {
                ErrorCode::WrongVersion => bail!("--changes needs cluster version 16; finish the upgrade first"),
                ErrorCode::Conflict if RealClock.boot().since(start) < LEASE_WAIT_MAX => {}
                _ => return result?,
            }
            if !std::mem::replace(&mut is_waiting, true) {
                note(&format!("waiting for another load, restore or rollback of {name}"));
            }
        }
    }

    /// Runs the step of an offline-only load that the Python package has asked for. False if there is none.
    pub(super) async fn run_offline_step(&self, client: &Client<QuicTransport>) -> anyhow::Result<bool> {
        match self.table {
            TableArgs { settle: Some(reading), .. } => self.settle(client, reading).await?,
            TableArgs { clear_pending: true, .. } => self.clear_pending(client).await?,
            TableArgs { hold: true, .. } => self.exclusively(client, Box::pin(wait_for_caller())).await?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) async fn tables(&self, client: &Client<QuicTransport>, buckets: &Buckets) -> anyhow::Result<Tables> {
        let TableArgs { table_version, changes, track, .. } = self.table;
        let needs_table = changes || table_version.is_some();
        ensure!(!needs_table || self.files.len() == 1, "--changes and --table-version take a single Delta table");
        ensure!(!changes || !self.convert || track, "a backfill has no --changes; it adds all rows of the table");
        let mut tables = Tables::default();
        for file in &self.files {
            if !Table::is_at(buckets.of(file), file)? {
                ensure!(!needs_table, "{} is not a Delta table: it has no _delta_log directory", file.display());
                tables.inputs.push(None);
                continue;
            }
            let loads = if self.convert && !track { Loads::default() } else { client.loads(&self.group).await? };
            let (location, is_recorded) = (location_of(file)?, loads.generation.0 != 0);
            ensure!(!changes || is_recorded, "--changes needs cluster version 16; finish the upgrade first");
            let is_here = |of: &&TablePosition| of.location == public_location(&location);
            let known = loads.tables.iter().filter(is_here).find(|of| of.generation == loads.generation);
            let counts_events =
                is_recorded && !self.replace && client.group(&self.group).await?.definition().has_aggregates();
            let follows = changes || (counts_events && self.name.is_none());
            let pending = known.and_then(|of| of.pending).filter(|_| changes && !self.dry_run);
            let since = known.filter(|of| follows && (pending.is_none() || of.pending_changes));
            let since = since.and_then(|of| Some(Since { version: of.loaded?, reading: of.reading }));
            let mut table =
                self.list(&location, pending.or(table_version), known, since).map_err(|error| match pending {
                    Some(version) if !error.is::<TableUnavailable>() => {
                        anyhow::anyhow!(
                            "cannot complete the interrupted load of version {version}: {error}. {RELOAD_TABLE}"
                        )
                    }
                    _ => error,
                })?;
            table.removes_at_commit = changes && !client.history_settings(&[self.full_name()?]).await?.is_empty();
            if changes && let Some(why) = why_no_changes(&loads, known, &location, &table) {
                bail!("{}: {why}. {RELOAD_TABLE}", file.display());
            }
            if follows && known.is_none() {
                // Positions are in no backup, and do not follow a move.
                let is_unknown = why_no_changes(&loads, None, &location, &table).is_some()
                    || (changes && !self.dry_run && self.has_untracked_rows(client, &loads).await?);
                let remedy = if counts_events { RELOAD_EVENTS } else { RELOAD_TABLE };
                ensure!(!is_unknown, "{} may have rows of an unknown version of this table. {remedy}", self.group);
            }
            ensure!(
                !changes || client.generations(&self.group).await?.staged.is_none(),
                "a replacement or restore has not finished; finish it, or run `stoa rollback {} --discard staged`",
                self.group
            );
            let known = known.filter(|of| of.table_id == table.id);
            if let Some(version) = known.and_then(|of| of.loaded).filter(|version| *version != table.version)
                && !(counts_events || changes || self.replace)
            {
                table
                    .notes
                    .push(format!("keys deleted from the table since version {version} stay; --replace removes them"));
            }
            if let Some(version) = known.and_then(|of| of.pending.or(of.loaded)).filter(|_| follows && !changes) {
                ensure!(
                    version == table.version,
                    "{} has the events of version {version} of this table, and would count them twice. Use --changes \
                     or --replace, or a new --name if all events are new",
                    self.group
                );
            }
            let position = known.cloned().unwrap_or_else(|| TablePosition::new(loads.generation, &location, &table.id));
            let mut input = TableInput::new(buckets.of(file), table);
            (input.since, input.position) = (known.and(since), is_recorded.then_some(position));
            if let Some(known) = known.filter(|_| changes) {
                input.has_missed_deletes = self.have_merges_missed_deletes(client, buckets, &location, known).await?;
            }
            // The replacement of an offline-only feature group has no position, but continues from the last state.
            let loads = if self.for_replacement { client.loads(&self.group).await? } else { loads };
            if loads.generation.0 != 0 {
                let (group, location) = (client.group(&self.group).await?, public_location(&location));
                input.continue_from(&group, (&loads, &location), self.mode(), self.at).await;
                tables.is_settled = loads.current_tables().any(|(of, version)| {
                    (&of.location, version, of.pending) == (&location, input.table.version, None)
                        && !input.has_missed_deletes
                        && of.state.as_ref().is_some_and(|state| state.differences(group.definition(), &[]).is_empty())
                });
            }
            tables.inputs.push(Some(input));
            tables.interrupted = pending;
        }
        Ok(tables)
    }

    /// Records the refusal of a load that should make the feature group equal to its input.
    pub(super) async fn record_refusal(&self, client: &Client<QuicTransport>) {
        if self.mode() != LoadMode::Merge
            && let Ok(group) = client.group(&self.group).await
        {
            let files = || Vec::from_iter(self.files.iter().map(|file| file.to_string_lossy())).join(", ");
            stoa_load::record_refusal(&group, self.mode(), &self.input.clone().unwrap_or_else(files)).await;
        }
    }

    fn mode(&self) -> LoadMode {
        match (self.replace || self.for_replacement, self.table.changes) {
            (true, _) => LoadMode::Replace,
            (_, true) => LoadMode::Changes,
            _ => LoadMode::Merge,
        }
    }

    /// Whether the table lost a key during the versions that only merges have loaded. True if that cannot be ruled out.
    async fn have_merges_missed_deletes(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        location: &str,
        known: &TablePosition,
    ) -> anyhow::Result<bool> {
        let Some(version) = known.state.as_ref().and_then(|state| state.merged_since) else { return Ok(false) };
        let (file, since) = (&self.files[0], Some(Since { version, reading: known.reading }));
        let mut input = match self.list(location, known.loaded, Some(known), since) {
            Ok(table) => TableInput::new(buckets.of(file), table),
            Err(error) if error.is::<TableUnavailable>() => return Err(error),
            Err(_) => return Ok(true),
        };
        input.since = since;
        let request = LoadRequest { unknown_columns: UnknownColumns::Ignore, ..self.request(file) };
        let group = client.group(&self.group).await?;
        let read = Conversion::of_table(&input, group.definition(), &request).ok().and_then(|changes| changes.table());
        Ok(read.is_none_or(|read| read.rows_removed > 0))
    }

    async fn has_untracked_rows(&self, client: &Client<QuicTransport>, loads: &Loads) -> anyhow::Result<bool> {
        let is_tracked = loads.tables.iter().any(|of| of.generation == loads.generation);
        Ok(!is_tracked && (self.table.has_rows || client.group(&self.group).await?.count_rows(None).await? > 0))
    }

    fn full_name(&self) -> Result<FullName, AdminError> {
        Ok(FullName::parse("the name of a feature group", &self.group)?)
    }

    async fn clear_pending(&self, client: &Client<QuicTransport>) -> anyhow::Result<()> {
        let (loads, location) = (client.loads(&self.group).await?, public_location(&location_of(&self.files[0])?));
        let known = loads.tables.into_iter().find(|of| of.generation == loads.generation && of.location == location);
        if let Some(mut position) = known.filter(|of| of.pending == self.table.table_version) {
            (position.pending, position.pending_changes) = (None, false);
            client.set_table_position(&position).await?;
        }
        Ok(())
    }

    async fn settle(&self, client: &Client<QuicTransport>, reading: u64) -> anyhow::Result<()> {
        let (loads, version) = (client.loads(&self.group).await?, self.table.table_version);
        let location = location_of(&self.files[0])?;
        let is_pending = |of: &TablePosition| of.location == public_location(&location) && of.pending == version;
        if self.replace || loads.tables.iter().any(is_pending) {
            let table = self.list(&location, version, None, None)?;
            let mut position = TablePosition::new(loads.generation, &location, &table.id);
            let recorded = loads.current_tables().find(|(of, _)| of.location == position.location);
            position.state = self.table.table_state.clone().or_else(|| recorded?.0.state.clone());
            (position.loaded, position.reading) = (version, reading);
            client.set_table_position(&position).await?;
        }
        Ok(())
    }

    fn list(
        &self,
        location: &str,
        version: Option<u64>,
        known: Option<&TablePosition>,
        since: Option<Since>,
    ) -> anyhow::Result<Table> {
        let (id, since) = (known.map(|of| &of.table_id), since.map(|since| since.version));
        let job = json!({"command": "delta_log", "location": location, "version": version, "id": id, "since": since});
        run_listing(python::command(&self.connect, job), location)
    }
}

/// The newest version of a table. It needs no cluster.
pub(crate) fn newest(path: &Path) -> anyhow::Result<Table> {
    let location = location_of(path)?;
    let job = json!({"command": "delta_log", "location": location, "version": null, "id": null, "since": null});
    run_listing(python::without_cluster(&job), &location)
}

fn run_listing(command: anyhow::Result<Command>, location: &str) -> anyhow::Result<Table> {
    let output = command.with_context(|| format!("{location} is a Delta table"))?.stdin(Stdio::null()).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let message = errors.trim().trim_start_matches("stoa: ");
    match output.status.code() {
        Some(0) => serde_json::from_slice(&output.stdout).context("the Python package stoa is of another version"),
        // EX_TEMPFAIL
        Some(75) => Err(TableUnavailable(message.into()).into()),
        _ if message.is_empty() => bail!("reading the log of {location} ended with {}", output.status),
        _ => bail!("{message}"),
    }
}

/// A state as the argument of --table-state.
pub(super) fn format_state(state: &TableState) -> String {
    state.to_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn parse_state(text: &str) -> anyhow::Result<TableState> {
    let bytes = text.as_bytes().chunks(2).map(|digits| Ok(u8::from_str_radix(str::from_utf8(digits)?, 16)?));
    Ok(TableState::from_bytes(&bytes.collect::<anyhow::Result<Vec<_>>>()?)?)
}

async fn wait_for_caller() -> anyhow::Result<()> {
    print_line("held")?;
    let (end, outcome) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || end.send(std::io::stdin().read_line(&mut String::new())));
    outcome.await??;
    Ok(())
}

fn why_no_changes(loads: &Loads, known: Option<&TablePosition>, location: &str, table: &Table) -> Option<String> {
    let Some(known) = known else {
        if loads.tables.iter().any(|of| of.location == public_location(location)) {
            return Some("the feature group was rolled back, restored or replaced since this table was loaded".into());
        }
        let copy = loads.tables.iter().find(|of| of.table_id == table.id)?;
        return Some(format!("this table was last loaded from {}", copy.location));
    };
    if known.table_id != table.id {
        return Some("the table was recreated since it was last loaded".into());
    }
    let loaded = known.loaded.filter(|loaded| *loaded > table.version && known.pending != Some(table.version))?;
    Some(format!("version {} is older than version {loaded}, which was loaded last", table.version))
}

/// The table's canonical location, which is the same however the path is written.
fn location_of(file: &Path) -> anyhow::Result<String> {
    Ok(match file.to_string_lossy().split_once("://") {
        Some((_, rest)) => format!("s3://{}", rest.trim_end_matches('/')),
        None => file.canonicalize()?.to_string_lossy().into_owned(),
    })
}

impl std::fmt::Display for TableUnavailable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for TableUnavailable {}
