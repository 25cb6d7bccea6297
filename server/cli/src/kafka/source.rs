//! `stoa source`: shows and controls Kafka sources.

pub mod status;

use clap::{Args, Subcommand};
use stoa_definitions::parse_start;
use stoa_protocol::source::StartPosition;
use stoa_protocol::source_status::{SourceAction, SourceControl};
use stoa_runtime::cli::Connect;
use stoa_runtime::operator::REQUEST_LIMIT;

use crate::common::block_on;
use crate::common::format::duration;
use crate::common::options::hint_upgrade;
use crate::common::terminal::{note, print_line};
use crate::kafka::ingest;

/// For commands that also accept the names of feature groups and views.
pub const NOT_A_SOURCE: &str = "looking up a source; name a feature group or view as PROJECT/NAME@VERSION";

/// Only sources have no version.
pub fn is_source_name(name: &str) -> bool {
    name.contains('/') && !name.contains('@')
}

#[derive(Debug, Subcommand)]
pub enum SourceCommand {
    /// Show the state, lag and workers of sources. Exit with status 1 if one is stopped or stalled. --wait waits until
    /// they are running and have caught up.
    Status(status::StatusCommand),
    /// Make all workers stop reading a source. They keep reporting its lag.
    Pause(Target),
    /// Continue a paused or stopped source at its checkpoints.
    Resume(Target),
    /// Discard a source's checkpoints, and continue at another position.
    Rewind {
        /// `earliest`, `latest`, or a record timestamp such as 2027-03-01T12:00:00Z.
        #[arg(long, value_parser = parse_start, value_name = "TIME")]
        to: StartPosition,
        #[command(flatten)]
        target: Target,
    },
    /// List a source's unusable records and their reasons.
    DeadLetters(ingest::DeadLettersCommand),
    /// Write the dead-lettered records that a source can now use.
    Replay(ingest::ReplayCommand),
}

impl SourceCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        let done = match self {
            Self::Status(command) => block_on(Box::pin(command.run())),
            Self::Pause(target) => block_on(Box::pin(target.control(SourceAction::Pause))),
            Self::Resume(target) => block_on(Box::pin(target.control(SourceAction::Resume))),
            Self::Rewind { to, target } => block_on(Box::pin(target.control(SourceAction::Rewind(to)))),
            Self::DeadLetters(command) => command.run(),
            Self::Replay(command) => command.run(),
        };
        done.map_err(hint_upgrade)
    }
}

#[derive(Debug, Args)]
pub struct Target {
    /// The source.
    #[arg(value_name = "PROJECT/NAME")]
    name: String,
    #[command(flatten)]
    connect: Connect,
}

impl Target {
    async fn control(self, action: SourceAction) -> anyhow::Result<u8> {
        let (client, name) = (crate::common::locate::client_for(&self.connect, &self.name).await?, self.name);
        let mut outcome = match action {
            SourceAction::Pause => "paused".to_owned(),
            SourceAction::Resume => "resumed".to_owned(),
            SourceAction::Rewind(to) => format!("rewound to {to}"),
        };
        let mut warning = None;
        if let SourceAction::Rewind(to) = action
            && let Some(source) = client.sources(Some(&name), REQUEST_LIMIT).await?.sources.pop()
        {
            let group = client.group(&source.definition.group.to_string()).await?;
            warning = Some(rewind_warning(to, group.definition().late_horizon_us));
            if source.paused {
                outcome += &format!("; it stays paused until `stoa source resume {name}`");
            }
        }
        client.control_source(&SourceControl { name: name.clone(), action }, REQUEST_LIMIT).await?;
        warning.inspect(|warning| note(&format!("warning: {warning}")));
        print_line(&format!("source {name}: {outcome}"))?;
        Ok(0)
    }
}

fn rewind_warning(to: StartPosition, late_horizon_us: i64) -> String {
    match to {
        StartPosition::Latest => "records that the source has not read yet are skipped".to_owned(),
        StartPosition::Earliest | StartPosition::Time(_) => format!(
            "replaying records older than the feature group's late_horizon ({}) can revive deleted rows",
            duration(late_horizon_us)
        ),
    }
}
