//! `stoa forget`: erases people from the online store and from history, and writes a receipt.

mod clusters;
mod history;
mod keys;
mod receipt;
mod remaining;

use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::future::join;
use serde_json::json;
use stoa::cli::keys::KEYS_HELP;
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_files::ColumnMap;
use stoa_protocol::KeyValue;
use stoa_protocol::catalog::Definition;
use stoa_protocol::erasure::{ErasurePlan, ErasurePlanRequest};

use self::clusters::{Erased, in_members};
use self::receipt::Receipt;
use crate::backup::source::Access;
use crate::{Connect, note, say};

/// The exit status when the receipt lists problems.
const INCOMPLETE: u8 = 3;

const MORE: &str = "Examples:
  stoa forget household household_id=7 --dry-run
  stoa forget household household_id=7 --backups s3://backups/stoa
  stoa forget household --from requests.csv --receipt receipt.json --yes

Repeating the command is safe, and finishes an erasure that was interrupted. In a federation, run it in the home
cluster, which reaches all members.

Exit status: 0 on success; 1 on failure or if the erasure was not confirmed; 3 if the receipt lists problems.";

/// Erase keys from every feature group whose key contains them, and from history. Their old events are ignored from
/// then on. The receipt lists what still holds their values.
#[derive(Debug, Args)]
#[command(after_help = MORE)]
#[command(mut_arg("key_file", |arg| arg.help("File with the encryption key of the backups")))]
pub struct ForgetCommand {
    /// Entity, such as household.
    entity: String,
    #[arg(value_name = "NAME=VALUE,VALUE…", help = KEYS_HELP, required_unless_present_any = ["from", "dry_run"])]
    keys: Vec<String>,
    /// Read the keys from a CSV or Parquet file that has the entity's key columns.
    #[arg(long, value_name = "FILE", conflicts_with = "keys")]
    from: Option<PathBuf>,
    /// Map a column of that file to a key column: --map "Customer ID=customer_id". Can be repeated.
    #[arg(long, value_name = "COLUMN=NAME", requires = "from")]
    map: Vec<ColumnMap>,
    /// Confirm that another entity with the same key columns identifies the same people. Can be repeated.
    #[arg(long, value_name = "ENTITY")]
    include: Vec<String>,
    /// Leave an entity alone although it has these key columns. Can be repeated.
    #[arg(long, value_name = "ENTITY")]
    exclude: Vec<String>,
    /// Leave the history tables of an entity alone, such as one that was dropped. Can be repeated.
    #[arg(long, value_name = "ENTITY")]
    exclude_history: Vec<String>,
    /// Also erase the history tables under this destination. Those that are being archived to are found without it.
    /// Can be repeated.
    #[arg(long, value_name = "DEST")]
    history: Vec<String>,
    /// List the backups at this destination in the receipt. Can be repeated.
    #[arg(long, value_name = "DEST")]
    backups: Vec<String>,
    /// Write the receipt to this file. [default: erasure-TIME.json]
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
    /// Erase nothing, and let feature groups without event time accept these erased keys again.
    #[arg(long, conflicts_with_all = ["history", "exclude_history", "backups", "receipt"])]
    lift: bool,
    /// List the affected feature groups, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Erase without asking. Otherwise nothing changes unless you confirm it in a terminal.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    connect: Connect,
}

/// Warns about entities among new definitions that an erasure list applies to. A failed check is ignored.
pub(crate) async fn warn_of_erasures(client: &Client<QuicTransport>, definitions: &[Definition]) {
    let entities = Vec::from_iter(definitions.iter().filter_map(|definition| match definition {
        Definition::Entity(entity) => Some(entity),
        _ => None,
    }));
    if entities.is_empty() {
        return;
    }
    let scopes = client.erasure_scopes().await.unwrap_or_default();
    for entity in entities {
        if let Some(scope) = scopes.iter().find(|scope| scope.positions(entity).is_some()) {
            let columns = Vec::from_iter(scope.columns.iter().map(|column| column.name.as_str())).join(", ");
            note(&format!(
                "warning: `stoa forget` has erased keys by {columns}, and entity {} drops old rows of these keys too; \
                 rename its key column if it identifies something else",
                entity.name
            ));
        }
    }
}

impl ForgetCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = self.connect.client().await?;
        let request = ErasurePlanRequest { entity: self.entity.clone(), excluded: self.exclude.clone() };
        let plan = client.plan_erasure(&request).await?;
        if let Some(name) = self.exclude_history.iter().find(|name| plan.entities.contains(name)) {
            ensure!(*name != self.entity, "cannot exclude {name} itself");
            bail!("entity {name} has feature groups that would be erased; to leave it alone, pass --exclude {name}");
        }
        let keys = match &self.from {
            Some(file) => keys::of_file(&self.entity, &plan.scope.columns, file, &self.map)?,
            None => keys::of_arguments(&self.entity, &plan.scope.columns, &self.keys)?,
        };
        if self.dry_run {
            return self.show(&plan, keys.len()).map(|()| 0);
        }
        self.check_namesakes(&client, &plan).await?;
        self.confirm(&plan, keys.len())?;
        if self.lift {
            return self.lift(&client, &plan, &keys).await;
        }

        // Created first, so that a wrong path is noticed while nothing has changed.
        let directory = self.receipt.as_ref().and_then(|path| path.parent()).filter(|path| *path != "");
        let directory = directory.unwrap_or(".".as_ref());
        let draft = tempfile::NamedTempFile::new_in(directory);
        let draft = draft.with_context(|| format!("cannot write a receipt in {}", directory.display()))?;
        ensure!(!self.receipt.as_ref().is_some_and(|path| path.is_dir()), "--receipt must name a file");

        let (federation, erase) = (client.federation().await?, |client| Erased::run(client, &request, &keys));
        let is_confirmed = |of: &String| *of == self.entity || plan.entities.contains(of) || self.include.contains(of);
        let in_member = |member| async {
            clusters::check_confirmed(&member, &request, is_confirmed).await?;
            erase(member).await
        };
        let (own, (mut erased, problems)) =
            join(erase(client.clone()), in_members(&client, &federation, &plan, in_member)).await;
        erased.insert(0, own.context("the erasure may be incomplete; it is safe to run the command again")?);
        let mut receipt = Receipt::of(&self.entity, &erased);
        receipt.problems.extend(problems);
        history::erase(&self, &keys, &erased, &mut receipt).await;
        remaining::list(&self, &erased, &mut receipt).await;
        let path = self.receipt.clone().unwrap_or_else(|| receipt.default_name().into());
        let saved = receipt.save(draft, &path);
        say(&if self.access.json { serde_json::to_string(&receipt)? } else { receipt.to_string() })?;
        saved.with_context(|| format!("writing the receipt to {}", path.display()))?;
        if !self.access.json {
            say(&format!("\nReceipt: {}", path.display()))?;
        }
        Ok(if receipt.problems.is_empty() { 0 } else { INCOMPLETE })
    }

    /// A customer and a product can both have a key `id`, and only the caller knows whether they are the same thing.
    async fn check_namesakes(&self, client: &Client<QuicTransport>, plan: &ErasurePlan) -> anyhow::Result<()> {
        let is_settled = |entity: &String| *entity == self.entity || self.include.contains(entity);
        if plan.entities.iter().all(is_settled) {
            return Ok(());
        }
        for name in &plan.groups {
            let group = client.group(name).await?;
            let entity = &group.definition().entity;
            if entity.keys.len() == plan.scope.columns.len() && !is_settled(&entity.name) {
                bail!(
                    "entity {0} has the same key columns as {1}; pass --include {0} if it identifies the same people, \
                     or --exclude {0} if not",
                    entity.name,
                    self.entity
                );
            }
        }
        Ok(())
    }

    fn show(&self, plan: &ErasurePlan, keys: usize) -> anyhow::Result<()> {
        if self.access.json {
            let columns =
                plan.scope.columns.iter().map(|column| json!({"name": column.name, "type": column.ty.to_string()}));
            let shown = json!({
                "entity": self.entity, "key_columns": Vec::from_iter(columns),
                "keys": keys, "groups": plan.groups, "views": plan.views,
                "entities": plan.entities, "mismatched_entities": plan.mismatched,
            });
            return say(&shown.to_string());
        }
        let action = if self.lift { "Lifts the erasure of" } else { "Erases" };
        let keys = if keys == 0 { "keys".to_owned() } else { receipt::count(keys as u64, "key") };
        let groups = receipt::count(plan.groups.len() as u64, "feature group");
        let mut lines = vec![format!("{action} {keys} of {} in {groups} and their history:", self.entity)];
        lines.extend(plan.groups.iter().map(|name| format!("  {name}")));
        lines.extend(plan.mismatched.iter().map(|name| format!("Not entity {name}, whose key has another type.")));
        say(&lines.join("\n"))
    }

    fn confirm(&self, plan: &ErasurePlan, keys: usize) -> anyhow::Result<()> {
        if self.yes {
            return Ok(());
        }
        self.show(plan, keys)?;
        let mut line = String::new();
        if !self.access.json && std::io::stdin().is_terminal() && std::io::stdout().is_terminal() {
            let warning = if self.lift { "Replayed rows will be accepted" } else { "This cannot be undone" };
            say(&format!("{warning}. Type \"{}\" to continue:", self.entity))?;
            std::io::stdin().read_line(&mut line)?;
        }
        ensure!(line.trim() == self.entity, "nothing was changed; to proceed, run the command again with --yes");
        Ok(())
    }

    async fn lift(
        &self,
        client: &Client<QuicTransport>,
        plan: &ErasurePlan,
        keys: &[Vec<KeyValue>],
    ) -> anyhow::Result<u8> {
        let lift = |client: Client<QuicTransport>| async move {
            let lifted = client.lift_erasure(&self.entity, &plan.scope, keys).await?;
            for (node, reason) in client.unconfirmed_nodes(stoa::operator::CONFIRM_LIMIT).await? {
                note(&format!("warning: node {node} drops rows of these keys until it catches up ({reason})"));
            }
            Ok(lifted)
        };
        let (members, problems) = in_members(client, &client.federation().await?, plan, lift).await;
        // Each cluster has a record of the same erasure.
        let lifted = members.into_iter().fold(lift(client.clone()).await?, u64::max);
        let mut scopes = client.erasure_scopes().await?;
        scopes.retain(|scope| scope.columns == plan.scope.columns && !scope.excluded.contains(&self.entity));
        for name in self.exclude.iter().filter(|name| scopes.iter().any(|scope| !scope.excluded.contains(name))) {
            note(&format!("warning: erasures that also apply to {name} were not lifted; that needs --include {name}"));
        }
        problems.iter().for_each(|problem| note(&format!("warning: {problem}")));
        match self.access.json {
            true if problems.is_empty() => say(&json!({"lifted": lifted}).to_string())?,
            true => say(&json!({"lifted": lifted, "problems": problems}).to_string())?,
            false => say(&format!("{} lifted", receipt::count(lifted, "erasure")))?,
        }
        Ok(if problems.is_empty() { 0 } else { INCOMPLETE })
    }
}
