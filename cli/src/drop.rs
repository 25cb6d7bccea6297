//! `stoa drop`: views, groups and grants leave the catalog.

use std::time::Duration;

use clap::{Args, Subcommand};
use stoa_client::drops::Droppable;

use super::{Connect, say};

/// How long the catalog may take to answer.
const DROP_DEADLINE: Duration = Duration::from_secs(10);

const EXAMPLES: &str = "Examples:
  stoa drop view shop/rank_products@1
  stoa drop group shop/household_activity@1
  stoa drop grant customers/household_profile@1 --to shop";

/// Takes a view, a group or a grant out of the catalog. What somebody still reads stays, and the message says who does.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DropCommand {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Drop a version of a view. Clients that have it open read on.
    View {
        /// The view, PROJECT/NAME@VERSION.
        name: String,
        #[command(flatten)]
        connect: Connect,
    },
    /// Drop a version of a feature group. Its views and grants go first. Its rows are out of reach then, and leave memory in the seconds
    /// and minutes after.
    Group {
        /// The group, PROJECT/NAME@VERSION.
        name: String,
        #[command(flatten)]
        connect: Connect,
    },
    /// Take back what a project was granted of a group. Its views of the group go first.
    Grant {
        /// The group, PROJECT/NAME@VERSION.
        name: String,
        /// The project that may read the group.
        #[arg(long)]
        to: String,
        #[command(flatten)]
        connect: Connect,
    },
}

impl DropCommand {
    /// Runs the command.
    pub async fn run(self) -> anyhow::Result<u8> {
        let (connect, what, told) = match self.what {
            What::View { name, connect } => (connect, Droppable::View(name.clone()), format!("view {name}")),
            What::Group { name, connect } => (connect, Droppable::Group(name.clone()), format!("group {name}")),
            What::Grant { name, to, connect } => {
                let told = format!("the grants of {name} to {to}");
                (connect, Droppable::Grant { group: name, to }, told)
            }
        };
        let answer = connect.client().await?.drop(&what, DROP_DEADLINE).await?;
        match answer.dropped {
            // A view or a group was there when it was looked up: an attempt whose answer was lost has dropped it.
            0 if matches!(what, Droppable::Grant { .. }) => say(&format!("{told}: there was nothing to drop"))?,
            _ => say(&format!("{told}: dropped"))?,
        }
        Ok(0)
    }
}
