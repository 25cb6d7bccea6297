//! `stoa federation join`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use stoa_env::Address;
use stoa_federation::{Join, JoiningCluster, Loss};
use stoa_protocol::federation::Step;
use stoa_runtime::cli::Connect;

use crate::common::options::Options;
use crate::common::terminal::{note, require_confirmation};

/// How long the first synchronization may take.
const SYNC_LIMIT: Duration = Duration::from_secs(30);

const MORE: &str = "Example:
  stoa federation join ranking --seeds ranking.example.com:7001 --certs ranking-certs \\
      --home stoa.example.com:7001 --home-certs home-certs

--seeds and --certs are those of the joining cluster. Repeating the command finishes an interrupted join.";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct JoinCommand {
    /// This cluster's name in the federation, as projects give it in `cluster`.
    name: String,
    /// Seed nodes of the home cluster. Members must be able to reach them.
    #[arg(long, value_name = "SEEDS", value_delimiter = ',', required = true)]
    home: Vec<Address>,
    /// Directory with the home cluster's ca.pem and the principal's certificate for it.
    #[arg(long, value_name = "DIR")]
    home_certs: PathBuf,
    /// The home cluster's name, which the first join sets. [default: home]
    #[arg(long, value_name = "NAME")]
    home_name: Option<String>,
    /// The seeds through which other clusters and their clients reach this one. [default: --seeds]
    #[arg(long, value_name = "SEEDS", value_delimiter = ',')]
    advertise: Vec<Address>,
    /// Take the place of a lost member with this name, or accept a new home cluster.
    #[arg(long)]
    replace: bool,
    /// What to do with one cluster's erasures if several entities have their key columns.
    #[arg(long, value_name = "ACTION")]
    ambiguous_erasures: Option<Ambiguous>,
    /// Join even if that overwrites or deletes rows that no other cluster has.
    #[arg(long)]
    discard_rows: bool,
    /// Show the plan, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Join without asking. Otherwise nothing changes unless you confirm it in a terminal.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Ambiguous {
    Merge,
    Skip,
}

impl JoinCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let connect = &self.options.connect;
        let home = Connect { seeds: self.home.clone(), certs: Some(self.home_certs.clone()), ..connect.clone() };
        let home = home.client().await.context("connecting to the home cluster (--home, --home-certs)")?;
        let status = home.federation().await?;
        // A home without members can be renamed: an older backup does not record its name.
        let known = Some(status.name)
            .filter(|name| !name.is_empty() && (status.clusters.len() > 1 || self.home_name.is_none()));
        let home_name = known.or(self.home_name.clone()).unwrap_or_else(|| "home".to_owned());
        ensure!(
            self.home_name.as_ref().is_none_or(|name| *name == home_name),
            "the home cluster is called {home_name}"
        );
        let seeds = match self.advertise.is_empty() {
            true => connect.find(Path::new(stoa_runtime::dev::DIR))?.seeds,
            false => self.advertise.clone(),
        };
        let member = connect.client().await?;
        let at_home = JoiningCluster::read(home.clone(), &home_name, texts(&self.home)).await;
        let mut at_home = at_home.context("reading the home cluster")?;
        let mut joining =
            JoiningCluster::read(member.clone(), &self.name, texts(&seeds)).await.context("reading this cluster")?;
        let mut merge = at_home.merge_with(&mut joining).await?;
        let mut join = Join::plan(at_home, joining).await?;
        match self.ambiguous_erasures {
            Some(Ambiguous::Merge) => {}
            Some(Ambiguous::Skip) => merge.skip_ambiguous(),
            None => join.plan.conflicts.extend(merge.ambiguities().map(|why| {
                format!("{why}; pass --ambiguous-erasures merge if they identify the same people, or skip if not")
            })),
        }
        if let Some(replaced) = join.replaces().filter(|_| !self.replace) {
            join.plan.conflicts.push(format!("this would replace {replaced}; pass --replace if that is intended"));
        }
        let objections = std::mem::take(&mut join.losses.objections).into_iter().filter(|_| !self.discard_rows);
        join.plan.conflicts.extend(objections.map(|why| format!("{why}. To give up such rows, pass --discard-rows")));
        self.show(&join, &merge.describe(), &home_name)?;
        ensure!(
            join.plan.conflicts.is_empty(),
            "nothing was changed; resolve the conflicts first. Where definitions differ, apply the current one in the \
             cluster that lacks it"
        );
        if self.dry_run {
            return Ok(0);
        }
        if !self.yes {
            require_confirmation(&self.name)?;
        }
        merge.apply().await?.iter().for_each(|failure| note(&format!("warning: {failure}")));
        join.apply().await?;
        let mut wait = stoa_runtime::operator::Wait::new(SYNC_LIMIT, |_| {});
        let version = home.federation().await?.version;
        loop {
            let own = member.federation().await?.members.pop().unwrap_or_default();
            let problems = own.problems.join("; ");
            // The member's own revision may still be that of its previous home.
            let is_confirmed = home.federation().await?.member(&self.name).is_some_and(|of| of.revision >= version);
            if is_confirmed && own.revision >= version && own.age_us.is_some() {
                own.problems.iter().for_each(|problem| note(&format!("warning: {problem}")));
                note(&format!("cluster {} has joined {home_name}", self.name));
                return Ok(0);
            }
            ensure!(wait.again(problems.clone()).await, "the cluster has joined, but has not synchronized: {problems}");
        }
    }

    fn show(&self, join: &Join, merged: &Vec<String>, home: &str) -> anyhow::Result<()> {
        let (plan, name) = (&join.plan, &self.name);
        let [at_home, here] = join.relocations().map(|all| Vec::from_iter(all.iter().cloned().map(Step::Locate)));
        let [imports, changes] =
            [[&at_home[..], &plan.imports], [&here, &plan.changes]].map(|steps| texts(&steps.concat()));
        let (deleted, deletions): (Vec<_>, Vec<_>) = join.losses.deletions.iter().map(describe).unzip();
        let warnings = Vec::from_iter(join.losses.warnings.iter().cloned());
        let mut lines = vec![format!(
            "Cluster {name} will take its definitions and API keys from cluster {home}, and accept that cluster's client certificates."
        )];
        let open = texts(&join.open_projects());
        for (title, items) in [
            ("Revocations and erasures".to_owned(), merged),
            (format!("In cluster {home}"), &imports),
            (format!("In cluster {name}"), &changes),
            (format!("Projects without `access`, which every client of {home} can then use"), &open),
            ("Deleted or overwritten".to_owned(), &deleted),
            ("Warnings".to_owned(), &warnings),
            ("Conflicts".to_owned(), &plan.conflicts),
        ] {
            lines.extend((!items.is_empty()).then(|| format!("\n{title}:\n  {}", items.join("\n  "))));
        }
        let json = serde_json::json!({
            "cluster": name, "home": home, "imports": imports, "changes": changes, "open_projects": open,
            "revocations_and_erasures": merged, "conflicts": plan.conflicts,
            "deletions": deletions, "warnings": warnings,
        });
        self.options.print(&json, &lines.join("\n"))
    }
}

fn describe(Loss { cluster, name, rows, checkpoints, reason }: &Loss) -> (String, serde_json::Value) {
    let count = if *checkpoints == 0 { format!("{rows} rows") } else { format!("{checkpoints} checkpoints") };
    (
        format!("{count} of {name} in cluster {cluster} ({reason})"),
        serde_json::json!({"cluster": cluster, "name": name, "rows": rows, "checkpoints": checkpoints, "reason": reason}),
    )
}

fn texts(items: &[impl ToString]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}
