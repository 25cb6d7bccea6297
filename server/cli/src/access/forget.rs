//! `stoa forget`: erases people from the online store and from history, and writes a receipt.

mod erase;
mod history;
mod keys;
mod lift;
mod old_flags;
mod purge;
mod reapply;
mod selection;
mod status;
mod untrack;

use clap::{Args, Subcommand};
use stoa_runtime::cli::Connect;

use self::erase::EraseCommand;
use self::lift::LiftCommand;
use self::old_flags::OldFlags;
pub(crate) use self::old_flags::parse_as_entity;
use self::purge::PurgeCommand;
use self::reapply::ReapplyCommand;
use self::status::StatusCommand;
use self::untrack::UntrackCommand;
use crate::recovery::backup::options::Access;

type Client = stoa_client::Client<stoa_env::RealTransport>;

/// The exit status when the receipt lists problems, or an erasure is not complete.
const INCOMPLETE: u8 = 3;

const MORE: &str = "Examples:
  stoa forget household household_id=7 --dry-run
  stoa forget household household_id=7 --backups s3://backups/stoa
  stoa forget household --file requests.csv --receipt receipt.json --yes
  stoa forget status --pending
  stoa forget purge

Repeating the command is safe, and finishes an erasure that was interrupted. In a federation, run it in the home
cluster, which reaches all members.

Exit status: 0 on success; 1 on failure or if the erasure was not confirmed; 3 if the receipt lists problems, or
if the erasure is not complete after --purge.";

/// Erase keys from every feature group whose key contains them, and from history. Their old events are ignored from
/// then on. The receipt lists what still holds their values.
#[derive(Debug, Args)]
#[command(after_help = MORE, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(disable_help_subcommand = true)]
pub struct ForgetCommand {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    erase: EraseCommand,
    #[command(flatten)]
    old_flags: OldFlags,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the state of one erasure, or of the newest 100.
    Status(StatusCommand),
    /// Finish the pending erasures now: remove their values from history and from the files of all nodes.
    Purge(PurgeCommand),
    /// Let feature groups without event time accept erased keys again.
    Lift(LiftCommand),
    /// Repeat the erasures and lifts that the cluster has lost, as in a volume rollback.
    Reapply(ReapplyCommand),
    /// Stop erasing a former history destination or table, such as one that you deleted.
    UntrackHistory(UntrackCommand),
    #[command(skip)]
    Erase(EraseCommand),
}

/// The options of every subcommand.
#[derive(Debug, Clone, Args)]
#[command(mut_arg("key_file", |arg| arg.help("File with the encryption key of the backups")))]
struct Common {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    connect: Connect,
}

impl ForgetCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let mut status = 0;
        for action in self.actions()? {
            status = match action {
                Action::Status(command) => command.run().await?,
                Action::Purge(command) => command.run().await?,
                Action::Lift(command) => command.run().await?,
                Action::Reapply(command) => command.run().await?,
                Action::UntrackHistory(command) => command.run().await?,
                Action::Erase(command) => command.run().await?,
            };
        }
        Ok(status)
    }

    fn actions(self) -> anyhow::Result<Vec<Action>> {
        match self.action {
            Some(action) => Ok(vec![action]),
            None => self.old_flags.actions(self.erase),
        }
    }
}
