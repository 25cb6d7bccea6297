//! `stoa rebuild`: finds the definitions that change, and continues in `python/package/stoa/offline/_repair/rebuild.py`.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};
use stoa_definitions::{Changes, Delete, assess_rebuild, load_files_extended, rebuild_job};
use stoa_env::QuicTransport;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::checks::Checks;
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
        let (group, mut change) = (self.name()?, Redefinition::default());
        if !self.files.is_empty() {
            let changes = self.changes(&client, load_files_extended(&self.files)?).await?;
            change = changes.redefinition(&group);
            if let Some(options) = changes.request_extended().extensions.get(&Subject::Group(group.clone()))
                && options.value::<Checks>()?.unwrap_or_default() != *opened.checker().checks()
            {
                note("the rebuild keeps the current checks, until `stoa apply` changes them");
            }
            if !self.json && !changes.is_empty() {
                print_text(changes.text().trim_end())?;
            }
        }
        let (consequences, accepted) = (assess_rebuild(&client, &group, change.clone()).await?, self.accept.accepted());
        let accepted = match accepted.check(&consequences) {
            Ok(()) => accepted,
            Err(refusal) if self.dry_run => {
                note(&format!("this rebuild needs --accept {}", refusal.accept));
                refusal.accept
            }
            Err(refusal) if self.json => return Err(refusal.into()),
            Err(refusal) => accept::ask(refusal)?,
        };
        accept::report(&consequences);
        let options = python::job("rebuild", &self)?;
        python::execute(&self.options.connect, job(options, rebuild_job(&group, &change, accepted), &self.options)?)
    }

    /// Runs a [`rebuild_job`] for `stoa apply`. The Kafka options come from the environment.
    pub(crate) fn run_before_apply(connect: &Connect, rebuild: Value) -> anyhow::Result<()> {
        let group = rebuild["group"].as_str().unwrap_or_default().to_owned();
        let job = job(json!({"command": "rebuild"}), rebuild, &KafkaOptions::from_environment(connect.clone()))?;
        let done = python::command(connect, job)?.stderr(Stdio::inherit()).output()?;
        // Standard output belongs to `stoa apply`, which may print JSON.
        String::from_utf8_lossy(&done.stdout).lines().for_each(note);
        ensure!(
            done.status.success(),
            "the definitions were not applied. For other options, run `stoa rebuild {group} -f FILE` first"
        );
        Ok(())
    }

    fn name(&self) -> anyhow::Result<FullName> {
        Ok(FullName::parse("the name of a feature group", &self.group)?)
    }

    /// How definitions differ from the feature group and its existing sources. All else is left to `stoa apply`.
    async fn changes(&self, client: &Client, mut wanted: Extended<Vec<Definition>>) -> anyhow::Result<Changes> {
        let id = client.group(&self.group).await?.definition().id;
        let sources = client.sources(None, REQUEST_LIMIT).await?.sources.into_iter().filter(|of| of.group == id);
        let subjects = Vec::from_iter(
            sources.map(|of| Subject::Source(of.definition.full_name())).chain([Subject::Group(self.name()?)]),
        );
        wanted.base.retain(|definition| {
            matches!(definition.id(), DefinitionId::Of(of) | DefinitionId::About(of) if subjects.contains(&of))
        });
        ensure!(!wanted.base.is_empty(), "the files define neither {} nor one of its sources", self.group);
        Changes::find_extended(client, wanted, Delete::Nothing).await
    }
}

/// Joins the options of a command, a [`rebuild_job`] and the job of its Kafka reader.
fn job(mut job: Value, rebuild: Value, kafka: &KafkaOptions) -> anyhow::Result<Value> {
    for (name, value) in rebuild.as_object().context("a job is an object")? {
        job[name] = value.clone();
    }
    job["reader"] = kafka.job(json!({"kind": "rebuild", "group": job["group"]}))?;
    job["program"] = find_program().to_string_lossy().into();
    Ok(job)
}
