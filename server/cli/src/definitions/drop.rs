//! `stoa drop`: removes views, feature groups, sources, grants and training sets from the catalog.

use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{Args, Subcommand};
use stoa_client::Client;
use stoa_client::drops::Droppable;
use stoa_definitions::{Dependents, Loss, REVIEW_DEADLINE, review_drop};
use stoa_env::QuicTransport;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::change::ChangeRequest;
use stoa_runtime::cli::Connect;

use crate::common::confirm::{confirm, confirm_clusters};
use crate::common::terminal::{agrees, is_interactive, note, print_line};
use crate::definitions::require_confirmation::RequireConfirmation;

/// The deadline of the catalog change.
const DROP_DEADLINE: Duration = Duration::from_secs(10);

const EXAMPLES: &str = "Examples:
  stoa drop view shop/rank_products@1
  stoa drop view shop/rank_products@1 --if-unused
  stoa drop group shop/household_activity@1
  stoa drop source shop/prices
  stoa drop training-set shop/march
  stoa drop grant customers/household_profile@1 --to-project shop";

/// Remove a view, feature group, source, grant or training set from the catalog. It fails if other definitions
/// depend on it. For a view or feature group with recent readers or named training sets, it names them and, in a
/// terminal, asks first.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DropCommand {
    #[command(subcommand)]
    what: Target,
}

#[derive(Debug, Subcommand)]
enum Target {
    /// Drop a version of a view and its named training sets. HTTP and Java callers fail at once. Rust and Python clients
    /// that have it open can continue to read until its name is reused.
    View {
        /// Feature view, as PROJECT/NAME@VERSION.
        name: String,
        /// Show its recent readers and training sets, and drop nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        in_use: InUse,
        #[command(flatten)]
        confirmation: RequireConfirmation,
        #[command(flatten)]
        connect: Connect,
    },
    /// Drop a version of a feature group. Drop its views, sources and grants first. Its rows become inaccessible immediately,
    /// and their memory is freed within seconds to minutes.
    Group {
        /// Feature group, as PROJECT/NAME@VERSION.
        name: String,
        /// Show its recent readers and how many rows would be deleted, and drop nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        in_use: InUse,
        #[command(flatten)]
        confirmation: RequireConfirmation,
        #[command(flatten)]
        connect: Connect,
    },
    /// Drop a source and its checkpoints. The rows that it wrote stay.
    Source {
        /// Source, as PROJECT/NAME.
        name: String,
        /// Show how many checkpoints would be deleted, and drop nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        confirmation: RequireConfirmation,
        #[command(flatten)]
        connect: Connect,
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
        /// Show which views would be affected, and drop nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        confirmation: RequireConfirmation,
        #[command(flatten)]
        connect: Connect,
    },
}

/// What to do if a view or feature group has dependents.
#[derive(Debug, Clone, Copy, Default, Args)]
struct InUse {
    /// Fail if it was read online in the last 8 days, has named training sets, or a node does not respond. A
    /// node knows only the readers since its start.
    #[arg(long)]
    if_unused: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

impl DropCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let in_use = match self.what {
            Target::View { in_use, .. } | Target::Group { in_use, .. } => in_use,
            _ => InUse::default(),
        };
        let (connect, confirmation, dry_run, what, label) = match self.what {
            Target::View { name, dry_run, confirmation, connect, .. } => {
                (connect, confirmation, dry_run, Droppable::View(name.clone()), format!("view {name}"))
            }
            Target::Group { name, dry_run, confirmation, connect, .. } => {
                (connect, confirmation, dry_run, Droppable::Group(name.clone()), format!("group {name}"))
            }
            Target::Source { name, dry_run, confirmation, connect } => {
                (connect, confirmation, dry_run, Droppable::Source(name.clone()), format!("source {name}"))
            }
            Target::TrainingSet { name, connect } => {
                crate::common::locate::client_for(&connect, &name)
                    .await?
                    .drop_training_set(&name, DROP_DEADLINE)
                    .await?;
                return print_line(&format!("training set {name}: dropped")).map(|()| 0);
            }
            Target::Grant { name, to, dry_run, confirmation, connect } => {
                let label = format!("the grants of {name} to {to}");
                (connect, confirmation, dry_run, Droppable::Grant { group: name, to }, label)
            }
        };
        let client = connect.client().await?;
        let dependents = Dependents::of_drop(&client, &what, REVIEW_DEADLINE).await;
        if let Some(objection) = dependents.objection().filter(|_| in_use.if_unused) {
            bail!(objection);
        }
        warn(dependents.warnings());
        warn(dependents.restart_warning().filter(|_| in_use.if_unused || dry_run).as_slice());
        let asks = !dependents.warnings().is_empty() && !dry_run && !in_use.yes && is_interactive();
        if let Droppable::View(name) = &what
            && (dry_run || asks)
        {
            check_view_drop(&client, name).await?;
        }
        ensure!(!asks || agrees(&format!("Drop {label}?"))?, "nothing was dropped");
        let loss = Loss::of_drop(&client, &what).await;
        if dry_run {
            let review = client.review_drop(&what, DROP_DEADLINE).await;
            let Some(loss) = loss else {
                warn(&review?.warnings);
                return print_line(&format!("{label}: dry run, nothing was dropped")).map(|()| 0);
            };
            // The count is of use even if something else must be dropped first.
            warn(&review.map_or_else(|error| vec![format!("the drop would fail now: {error}")], |of| of.warnings));
            print_line(&format!("{label}: the drop {loss}; dry run, nothing was dropped"))?;
            return Ok(loss.count().is_none().into());
        }
        let review = review_drop(&client, &what, REVIEW_DEADLINE).await;
        let answer = client.drop(&what, DROP_DEADLINE).await?;
        loss.iter().for_each(|loss| note(&format!("{label}: the drop {loss}")));
        warn(&review.warnings);
        let (nodes, clusters) = (confirm(&client).await, confirm_clusters(&client).await);
        match answer.dropped {
            // A view or feature group existed when it was looked up, so a count of 0 means that an attempt whose
            // response was lost dropped it.
            0 if matches!(what, Droppable::Grant { .. }) => print_line(&format!("{label}: nothing to drop"))?,
            _ => print_line(&format!("{label}: dropped"))?,
        }
        Ok(confirmation.exit_status(&nodes, clusters.as_deref()))
    }
}

/// Fails if the cluster would refuse to drop a view.
async fn check_view_drop(client: &Client<QuicTransport>, name: &str) -> anyhow::Result<()> {
    let id = DefinitionId::Of(Subject::View(FullName::parse("the name of a view", name)?));
    let planned = client.plan(&ChangeRequest { definitions: Vec::new(), gone: vec![id], seen: Vec::new() }).await?;
    ensure!(planned.gone > 0, "there is no view {name}");
    Ok(())
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
}
