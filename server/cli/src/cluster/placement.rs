//! `stoa placement`: shows, pauses and resumes automatic replica moves.

use clap::Subcommand;
use stoa_protocol::message::MoveInfo;
use stoa_runtime::operator::{self, Move, Placement, mib};

use crate::common::format::new_table;
use crate::common::options::{Options, WaitOptions};

#[derive(Debug, Subcommand)]
pub enum PlacementCommand {
    /// Show which replicas move, why, and the time left. --wait waits until the cluster is healthy and no replica is
    /// left to move.
    Status(WaitOptions),
    /// Stop repairs, drains and balancing. Moves in progress finish.
    Pause(Options),
    /// Resume repairs, drains and balancing.
    Resume(Options),
}

impl PlacementCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        match &self {
            Self::Status(options) => {
                let (client, mut wait) = options.connect().await?;
                let health = operator::settle(&client, &mut wait).await?;
                let moves: Vec<_> = health.moves.iter().map(|moved| (moved.info, moved.into())).collect();
                let placement = Placement::from(&health);
                options.output.print(&placement, &format!("{placement}{}", moves_text(&moves)))?;
                Ok(options.exit_status(operator::is_settled(&health), &wait))
            }
            Self::Pause(options) | Self::Resume(options) => {
                let client = options.connect.client().await?;
                let state = operator::set_paused(&client, matches!(self, Self::Pause(_))).await?;
                options.print(&state, &state)?;
                Ok(0)
            }
        }
    }
}

/// A table that starts on a new line; empty if nothing moves.
pub fn moves_text(moves: &[(MoveInfo, Move)]) -> String {
    let mut table = new_table(["moving partition", "replica", "from node", "to node", "stage", "reason"]);
    for (info, moved) in moves {
        let reason = moved.reason.zip(moved.bytes).map(|(reason, bytes)| format!("{reason} ({} MiB)", mib(bytes)));
        table.add_row(crate::cluster::replica::row_of(info).into_iter().chain([reason.unwrap_or_default()]));
    }
    if moves.is_empty() { String::new() } else { format!("\n{table}") }
}
