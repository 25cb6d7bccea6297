//! The commands that talk to Kafka. They run the separate binary `stoa-ingest`, so that nodes do not link librdkafka.

use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{anyhow, ensure};
use clap::Args;
use serde_json::json;
use stoa_runtime::cli::Connect;

const PROGRAM: &str = "stoa-ingest";
const BROKERS_VARIABLE: &str = "STOA_KAFKA_BROKERS";
const SCHEMA_REGISTRY_VARIABLE: &str = "STOA_SCHEMA_REGISTRY";
const KAFKA_CONFIG_VARIABLE: &str = "STOA_KAFKA_CONFIG";

#[derive(Debug, Args)]
pub struct IngestCommand {
    /// Run only this source; may be repeated. [default: every source whose feature group you may write]
    #[arg(long = "source", value_name = "PROJECT/NAME")]
    sources: Vec<String>,
    /// Show what the next 20 records of each source would become, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// This worker's name in `stoa source status`. [default: HOST-PID]
    #[arg(long, env = "STOA_WORKER_NAME")]
    name: Option<String>,
    #[command(flatten)]
    options: KafkaOptions,
}

impl IngestCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        self.options.execute(match self.dry_run {
            true => json!({"kind": "dry_run", "sources": self.sources}),
            false => json!({"kind": "run", "sources": self.sources, "name": self.name}),
        })
    }
}

#[derive(Debug, Args)]
pub struct DeadLettersCommand {
    /// The source.
    #[arg(value_name = "PROJECT/NAME")]
    source: String,
    /// Print one JSON object per record.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    options: KafkaOptions,
}

impl DeadLettersCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        self.options.execute(json!({"kind": "dead_letters", "source": self.source, "json": self.json}))
    }
}

#[derive(Debug, Args)]
pub struct ReplayCommand {
    /// The source.
    #[arg(value_name = "PROJECT/NAME")]
    source: String,
    /// Also apply Debezium's truncate events, which delete all earlier rows of the feature group.
    #[arg(long)]
    truncates: bool,
    #[command(flatten)]
    options: KafkaOptions,
}

impl ReplayCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        let kind = if self.truncates { "replay_with_truncates" } else { "replay" };
        self.options.execute(json!({"kind": kind, "source": self.source}))
    }
}

#[derive(Debug, Args)]
pub(crate) struct KafkaOptions {
    /// Kafka brokers, separated by commas. [default: bootstrap.servers in --kafka-config]
    #[arg(long, env = BROKERS_VARIABLE, value_name = "HOST:PORT")]
    brokers: Option<String>,
    /// A Confluent-compatible schema registry. [default: schema.registry.url in --kafka-config]
    #[arg(long, env = SCHEMA_REGISTRY_VARIABLE, hide_env_values = true, value_name = "URL")]
    schema_registry: Option<String>,
    /// A file of Kafka client properties, such as TLS and SASL settings.
    #[arg(long, env = KAFKA_CONFIG_VARIABLE, value_name = "FILE")]
    kafka_config: Option<PathBuf>,
    /// A Kafka client property that overrides the file; may be repeated.
    #[arg(short = 'X', long = "kafka-property", value_name = "KEY=VALUE")]
    properties: Vec<String>,
    #[command(flatten)]
    pub connect: Connect,
}

impl KafkaOptions {
    /// For a command that has none of these flags.
    pub fn from_environment(connect: Connect) -> Self {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let text = |name| variable(name).map(|value| value.to_string_lossy().into_owned());
        Self {
            brokers: text(BROKERS_VARIABLE),
            schema_registry: text(SCHEMA_REGISTRY_VARIABLE),
            kafka_config: variable(KAFKA_CONFIG_VARIABLE).map(PathBuf::from),
            properties: Vec::new(),
            connect,
        }
    }

    /// The job is defined in `connectors/kafka/src/job.rs`, and is passed in the environment
    /// because it contains secrets.
    pub fn job(&self, command: serde_json::Value) -> anyhow::Result<serde_json::Value> {
        let found = self.connect.find(Path::new(stoa_runtime::dev::DIR))?;
        Ok(json!({
            "command": command,
            "kafka": {
                "brokers": self.brokers,
                "schema_registry": self.schema_registry,
                "config_file": self.kafka_config.as_deref().map(Path::to_string_lossy),
                "properties": self.properties,
            },
            "cluster": {
                "seeds": Vec::from_iter(found.seeds.iter().map(ToString::to_string)),
                "zone": found.zone,
                "certs": found.certs.to_string_lossy(),
                "principal": self.connect.principal,
                "project": self.connect.project,
                "api_key": self.connect.api_key,
                "token": self.connect.token,
            },
        }))
    }

    /// Replaces this process.
    fn execute(self, command: serde_json::Value) -> anyhow::Result<u8> {
        Err(start_error(self.process(command)?.exec()))
    }

    fn process(&self, command: serde_json::Value) -> anyhow::Result<Command> {
        let mut process = Command::new(find_program());
        process.envs(allocator_settings()).env("STOA_INGEST_JOB", self.job(command)?.to_string());
        Ok(process)
    }
}

/// The process of `stoa ingest --brokers BROKERS --name NAME`. The other Kafka options come from the environment.
pub(crate) fn worker(connect: Connect, brokers: &str, name: &str) -> anyhow::Result<Command> {
    let options = KafkaOptions { brokers: Some(brokers.to_owned()), ..KafkaOptions::from_environment(connect) };
    let mut process = options.process(json!({"kind": "run", "sources": [], "name": name}))?;
    process.stdin(Stdio::null());
    Ok(process)
}

/// Fails unless the worker's binary can be started.
pub(crate) fn check_installed() -> anyhow::Result<()> {
    let program = find_program();
    let probe = Command::new(&program).arg("--version").stdin(Stdio::null()).output().map_err(start_error)?;
    let message = String::from_utf8_lossy(&probe.stderr);
    ensure!(probe.status.success(), "{} --version failed ({}): {}", program.display(), probe.status, message.trim());
    Ok(())
}

fn start_error(error: io::Error) -> anyhow::Error {
    let program = find_program();
    if error.kind() != ErrorKind::NotFound {
        return anyhow::Error::new(error).context(format!("starting {}", program.display()));
    }
    anyhow!(
        "this command needs the program {}, which is not installed. The release archive has it: add its directory to \
         the PATH, or set STOA_INGEST_PROGRAM. To build it instead, run this in a checkout of Stoa:\n  \
         cargo install --locked --path connectors/kafka",
        program.display()
    )
}

/// `STOA_INGEST_PROGRAM`, the binary beside this one, or the one on the `PATH`.
pub(crate) fn find_program() -> PathBuf {
    let beside = || Some(std::env::current_exe().ok()?.with_file_name(PROGRAM)).filter(|path| path.is_file());
    std::env::var_os("STOA_INGEST_PROGRAM").map(PathBuf::from).or_else(beside).unwrap_or_else(|| PROGRAM.into())
}

/// A worker has six or more threads per source. With huge pages and glibc's arenas, each would keep megabytes that it
/// has freed. The allocators read these variables before `main`.
fn allocator_settings() -> impl Iterator<Item = (&'static str, &'static str)> {
    [("MIMALLOC_ALLOW_THP", "0"), ("MALLOC_ARENA_MAX", "2")]
        .into_iter()
        .filter(|(name, _)| std::env::var_os(name).is_none())
}
