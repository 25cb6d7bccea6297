//! `stoa rebuild`: finds the definitions that change, and continues in `python/package/stoa/offline/_repair/rebuild.py`.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use serde::Serialize;
use serde_json::json;
use stoa_definitions::{Changes, Delete, load_files_extended, plan_rebuilds};
use stoa_env::QuicTransport;
use stoa_protocol::Wire;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::checks::Checks;
use stoa_protocol::consequence::ConsequenceKind;
use stoa_protocol::extension::Extended;
use stoa_protocol::rebuild::Redefinition;
use stoa_runtime::cli::Connect;

use crate::common::accept::{self, AcceptArgs};
use crate::common::terminal::{note, print_text};
use crate::common::{locate, python};
use crate::kafka::ingest::{KafkaOptions, find_program};

type Client = stoa_client::Client<QuicTransport>;

const REQUEST_LIMIT: Duration = Duration::from_secs(30);

const MORE: &str = "Examples:
  stoa rebuild shop/purchases@1 --brokers localhost:9092 --dry-run
  stoa rebuild shop/purchases@1 --brokers localhost:9092 -f definitions/

The old values are served until the new ones are complete. `stoa rollback` undoes a rebuild.";

#[derive(Debug, Args, Serialize)]
#[command(after_help = MORE)]
pub struct RebuildCommand {
    /// Feature group with aggregates, as PROJECT/NAME@VERSION.
    group: String,
    /// Take new definitions of the feature group and its sources from this file or directory; may be repeated.
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    #[serde(skip)]
    files: Vec<PathBuf>,
    /// Confirm that all events came from the current Kafka sources. Needed without a complete history.
    #[arg(long)]
    kafka_only: bool,
    /// For records that Kafka has deleted, use the events in history, as they were decoded at the time.
    #[arg(long)]
    keep_archived: bool,
    /// Continue even if events or fields are missing.
    #[arg(long)]
    allow_incomplete: bool,
    /// Read and check the events, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    #[serde(skip)]
    accept: AcceptArgs,
    #[command(flatten)]
    #[serde(skip)]
    options: KafkaOptions,
}

impl RebuildCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = locate::client_for(&self.options.connect, &self.group).await?;
        let (opened, name) = (client.group(&self.group).await?, &self.group);
        ensure!(
            opened.definition().has_aggregates(),
            "{name} has no aggregates to rebuild. Change it or its source with `stoa apply`, and read the topic again \
             with `stoa source rewind SOURCE --to earliest`. To replace all rows, use `stoa load --replace`"
        );
        let mut change = Redefinition::default();
        if !self.files.is_empty() {
            let mut changes = self.changes(&client, load_files_extended(&self.files)?).await?;
            change = self.redefinition(&client, &changes).await?;
            plan_rebuilds(&client, &mut changes).await?;
            if !self.json && !changes.is_empty() {
                print_text(changes.text().trim_end())?;
            }
            let of_models = changes.consequences().filter(|one| one.kind != ConsequenceKind::Rebuild);
            self.accept.accepted().check(of_models).or_else(|refusal| accept::ask(refusal).map(drop))?;
        }
        python::execute(&self.options.connect, self.job(&change)?)
    }

    /// Rebuilds for `stoa apply`, which has checked the consequences. The Kafka options come from the environment.
    pub(crate) async fn run_before_apply(
        (client, connect): (&Client, &Connect),
        group: &FullName,
        wanted: Extended<Vec<Definition>>,
    ) -> anyhow::Result<()> {
        let command = Self {
            group: group.to_string(),
            files: Vec::new(),
            kafka_only: false,
            keep_archived: false,
            allow_incomplete: false,
            dry_run: false,
            json: false,
            accept: AcceptArgs::default(),
            options: KafkaOptions::from_environment(connect.clone()),
        };
        let change = command.redefinition(client, &command.changes(client, wanted).await?).await?;
        let done = python::command(connect, command.job(&change)?)?.stderr(Stdio::inherit()).output()?;
        // Standard output belongs to `stoa apply`, which may print JSON.
        String::from_utf8_lossy(&done.stdout).lines().for_each(note);
        ensure!(
            done.status.success(),
            "the definitions were not applied. For other options, run `stoa rebuild {group} -f FILE` first"
        );
        Ok(())
    }

    fn job(&self, change: &Redefinition) -> anyhow::Result<serde_json::Value> {
        let mut job = python::job("rebuild", self)?;
        job["change"] = String::from_iter(change.to_bytes().iter().map(|byte| format!("{byte:02x}"))).into();
        job["changes_sources"] = change.sources().next().is_some().into();
        job["reader"] = self.options.job(json!({"kind": "rebuild", "group": self.group}))?;
        job["program"] = find_program().to_string_lossy().into();
        Ok(job)
    }

    fn subject(&self) -> anyhow::Result<Subject> {
        Ok(Subject::Group(FullName::parse("the name of a feature group", &self.group)?))
    }

    /// How definitions differ from the feature group and its existing sources. All else is left to `stoa apply`.
    async fn changes(&self, client: &Client, mut wanted: Extended<Vec<Definition>>) -> anyhow::Result<Changes> {
        let id = client.group(&self.group).await?.definition().id;
        let sources = client.sources(None, REQUEST_LIMIT).await?.sources.into_iter().filter(|of| of.group == id);
        let subjects =
            Vec::from_iter(sources.map(|of| Subject::Source(of.definition.full_name())).chain([self.subject()?]));
        wanted.base.retain(|definition| {
            matches!(definition.id(), DefinitionId::Of(of) | DefinitionId::About(of) if subjects.contains(&of))
        });
        ensure!(!wanted.base.is_empty(), "the files define neither {} nor one of its sources", self.group);
        Changes::find_extended(client, wanted, Delete::Nothing).await
    }

    async fn redefinition(&self, client: &Client, changes: &Changes) -> anyhow::Result<Redefinition> {
        let (mut change, request, own) = (Redefinition::default(), changes.request_extended(), self.subject()?);
        (change.definitions, change.extensions) = (request.base.definitions, request.extensions);
        change.definitions.retain(|one| !matches!(one, Definition::About(about) if about.subject != own));
        if let Some(options) = change.extensions.remove(&own)
            && options.value::<Checks>()?.unwrap_or_default() != *client.group(&self.group).await?.checker().checks()
        {
            note("the rebuild keeps the current checks, until `stoa apply` changes them");
        }
        Ok(change)
    }
}
