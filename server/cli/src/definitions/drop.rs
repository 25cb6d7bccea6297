//! `stoa drop`: removes views, feature groups, sources, grants and training sets from the catalog.

use std::time::Duration;

use clap::{Args, Subcommand};
use stoa_client::drops::Droppable;
use stoa_client::{Accepted, AdminError, ConsequenceKind};
use stoa_definitions::REVIEW_DEADLINE;
use stoa_protocol::about::{FullName, Subject};
use stoa_runtime::cli::Connect;

use crate::common::accept::{self, AcceptArgs};
use crate::common::confirm::{confirm, confirm_clusters};
use crate::common::terminal::{note, print_line};
use crate::definitions::require_confirmation::RequireConfirmation;
use crate::recovery::rollback::drops::report_kept;

/// The deadline of the catalog change.
const DROP_DEADLINE: Duration = Duration::from_secs(10);

const EXAMPLES: &str = "Examples:
  stoa drop view shop/rank_products@1
  stoa drop view shop/rank_products@1 --if-unused
  stoa drop group shop/household_activity@1 --accept delete-rows
  stoa drop source shop/prices
  stoa drop training-set shop/march
  stoa drop grant customers/household_profile@1 --to-project shop";

/// Remove a view, feature group, source, grant or training set from the catalog. It fails if other definitions
/// depend on it. The loss of rows, checkpoints, recent readers or named training sets must be accepted: a terminal asks,
/// and a script passes --accept.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DropCommand {
    #[command(subcommand)]
    what: Target,
}

#[derive(Debug, Subcommand)]
enum Target {
    /// Drop a version of a view and its named training sets. HTTP and Java callers fail at once. Rust and Python clients
    /// that have it open can continue to read until its name is reused. For a day, `stoa rollback` can undo the drop.
    View {
        /// Feature view, as PROJECT/NAME@VERSION.
        name: String,
        #[command(flatten)]
        unused: IfUnused,
        #[command(flatten)]
        options: DropOptions,
    },
    /// Drop a version of a feature group. Drop its views, sources and grants first. Its rows become inaccessible immediately,
    /// and are kept for a day, so that `stoa rollback` can undo the drop.
    Group {
        /// Feature group, as PROJECT/NAME@VERSION.
        name: String,
        #[command(flatten)]
        unused: IfUnused,
        #[command(flatten)]
        options: DropOptions,
    },
    /// Drop a source and its checkpoints. The rows that it wrote stay.
    Source {
        /// Source, as PROJECT/NAME.
        name: String,
        #[command(flatten)]
        options: DropOptions,
    },
    /// Drop a named training set. Its files stay.
    TrainingSet {
        /// Training set, as PROJECT/NAME.
        name: String,
        #[command(flatten)]
        connect: Connect,
    },
    /// Revoke a project's grants on a feature group. That project's views of it stay, and their reads fail until it is
    /// granted again.
    Grant {
        /// Feature group, as PROJECT/NAME@VERSION.
        name: String,
        /// Project that holds the grant.
        #[arg(long = "to-project", alias = "to", value_name = "PROJECT")]
        to: String,
        #[command(flatten)]
        options: DropOptions,
    },
}

#[derive(Debug, Clone, Copy, Default, Args)]
struct IfUnused {
    /// Accept delete-rows, and never ask. It then fails if it was read online in the last 8 days, has named training
    /// sets, or a node does not respond.
    #[arg(long)]
    if_unused: bool,
}

#[derive(Debug, Args)]
struct DropOptions {
    /// Show the consequences, and drop nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    /// Accept all consequences.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    confirmation: RequireConfirmation,
    #[command(flatten)]
    connect: Connect,
}

impl DropCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        match self.what {
            Target::View { name, unused, options } => {
                options.run(&format!("view {name}"), &Droppable::View(name.clone()), unused).await
            }
            Target::Group { name, unused, options } => {
                options.run(&format!("group {name}"), &Droppable::Group(name.clone()), unused).await
            }
            Target::Source { name, options } => {
                options.run(&format!("source {name}"), &Droppable::Source(name.clone()), IfUnused::default()).await
            }
            Target::Grant { name, to, options } => {
                let label = format!("the grants of {name} to {to}");
                options.run(&label, &Droppable::Grant { group: name, to }, IfUnused::default()).await
            }
            Target::TrainingSet { name, connect } => {
                let client = crate::common::locate::client_for(&connect, &name).await?;
                client.drop_training_set(&name, DROP_DEADLINE).await?;
                print_line(&format!("training set {name}: dropped")).map(|()| 0)
            }
        }
    }
}

impl DropOptions {
    async fn run(&self, label: &str, what: &Droppable, IfUnused { if_unused }: IfUnused) -> anyhow::Result<u8> {
        let accepted = match (if_unused, self.yes) {
            (true, _) => self.accept.accepted().and(ConsequenceKind::DeleteRows),
            (_, true) => Accepted::ALL,
            _ => self.accept.accepted(),
        };
        let client = self.connect.client().await?;
        let assessment = client.accepting(accepted).assess_drop(what, REVIEW_DEADLINE).await?;
        warn(&assessment.review.warnings);
        if self.dry_run {
            assessment.consequences().try_for_each(|consequence| print_line(&consequence.to_string()))?;
            match (assessment.failure.clone(), what) {
                // The count is of use even if something else must be dropped first.
                (Some(error), Droppable::Group(_) | Droppable::Source(_)) => {
                    warn(&[format!("the drop would fail now: {error}")]);
                }
                (failure, _) => failure.map_or(Ok(()), Err)?,
            }
            print_line(&format!("{label}: dry run, nothing was dropped"))?;
            return Ok((!assessment.is_counted()).into());
        }
        let accepted = match assessment.check() {
            Err(AdminError::Unaccepted(refusal)) if !if_unused => accept::ask(refusal)?,
            checked => checked.map(|()| accepted)?,
        };
        let answer = client.accepting(accepted).drop(what, DROP_DEADLINE).await?;
        accept::report(assessment.consequences());
        let (nodes, clusters) = (confirm(&client).await, confirm_clusters(&client).await);
        match answer.dropped {
            // A view or feature group existed when it was looked up, so a count of 0 means that an attempt whose
            // response was lost dropped it.
            0 if matches!(what, Droppable::Grant { .. }) => print_line(&format!("{label}: nothing to drop"))?,
            _ => print_line(&format!("{label}: dropped"))?,
        }
        let subject = match what {
            Droppable::View(name) => Some(Subject::View(FullName::parse("", name)?)),
            Droppable::Group(name) => Some(Subject::Group(FullName::parse("", name)?)),
            _ => None,
        };
        report_kept(&client, subject.as_slice()).await;
        Ok(self.confirmation.exit_status(&nodes, clusters.as_deref()))
    }
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
}
