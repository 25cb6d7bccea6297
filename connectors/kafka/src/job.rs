//! The parsed command line, as `server/cli/src/kafka/ingest.rs` passes it.

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    pub command: Command,
    pub kafka: KafkaOptions,
    pub cluster: ClusterOptions,
}

impl Job {
    pub fn from_env() -> anyhow::Result<Self> {
        let text = std::env::var("STOA_INGEST_JOB").map_err(|_| anyhow!("start this program with `stoa ingest`"))?;
        serde_json::from_str(&text)
            .context("`stoa` and `stoa-ingest` are from different releases; install the same one")
    }
}

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    Run { sources: Vec<String>, name: Option<String> },
    DryRun { sources: Vec<String> },
    DeadLetters { source: String, json: bool },
    Replay { source: String },
    Rebuild { group: String },
    ReplayWithTruncates { source: String },
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub struct KafkaOptions {
    pub brokers: Option<String>,
    pub schema_registry: Option<String>,
    pub config_file: Option<PathBuf>,
    /// Each is `KEY=VALUE`.
    pub properties: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterOptions {
    pub seeds: Vec<String>,
    pub zone: String,
    pub certs: PathBuf,
    pub principal: String,
    pub project: String,
    pub api_key: Option<String>,
    pub token: Option<String>,
}
