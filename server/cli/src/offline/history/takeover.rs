//! `stoa history takeover`: makes the decision that a restore or a forced promotion has left open.

use anyhow::ensure;
use clap::{ArgGroup, Args};
use serde_json::json;
use stoa_backup::{PlannedTakeover, TakeoverDecision, decide_takeovers, has_version};
use stoa_protocol::about::FullName;
use stoa_protocol::restore_step::RestoreStep;
use stoa_protocol::versions::UNDECIDED_TAKEOVERS_VERSION;
use stoa_runtime::operator::REQUEST_LIMIT;

use crate::common::locate::route;
use crate::common::options::Options;
use crate::common::takeover::describe;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("decision").required(true)))]
pub struct TakeoverCommand {
    /// Decide only for this feature group. [default: all that await a decision in the cluster of --seeds]
    #[arg(value_name = "PROJECT/NAME@VERSION")]
    group: Option<String>,
    /// Let the archiver continue the tables, accept their gap, and bring back the writes that they have. Do not pass it
    /// for a copy of a cluster that is still in use.
    #[arg(long, group = "decision")]
    confirm: bool,
    /// Keep the recovered values, as for a staging copy. With a feature group, also give up its confirmed takeover.
    #[arg(long, group = "decision")]
    decline: bool,
    #[command(flatten)]
    options: Options,
}

impl TakeoverCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let mut client = self.options.connect.client().await?;
        let named = self.group.as_ref().map(|name| FullName::parse("the name of a feature group", name)).transpose()?;
        if let Some(name) = &named {
            client = route(&client, &name.project).await?;
            client.group(&name.to_string()).await?;
            if self.decline {
                let step = match has_version(&client, UNDECIDED_TAKEOVERS_VERSION).await {
                    true => RestoreStep::DeclineTakeovers([name.clone()].into_iter().collect()),
                    false => RestoreStep::EndTakeover((name.clone(), None)),
                };
                client.restore_step(step).await?;
                return self.print(&[name], &format!("Declined the takeover of {name}."));
            }
        }
        let mut planned = Vec::new();
        for takeover in client.undecided_takeovers(REQUEST_LIMIT).await? {
            if named.as_ref().is_none_or(|name| *name == takeover.group) {
                let has_aggregates = client.group(&takeover.group.to_string()).await?.definition().has_aggregates();
                planned.push(PlannedTakeover { takeover, has_aggregates, needs_decision: true });
            }
        }
        let names = Vec::from_iter(planned.iter().map(|of| &of.takeover.group));
        let Some(first) = planned.first() else {
            ensure!(
                self.decline,
                "no takeover awaits a decision. To confirm one that was declined, repeat the restore with --merge \
                 --continue-history"
            );
            return self.print(&names, "No takeover awaits a decision.");
        };
        if self.decline {
            decide_takeovers(&client, &planned, TakeoverDecision::Declined).await?;
            let listed = Vec::from_iter(names.iter().map(ToString::to_string)).join(", ");
            return self.print(&names, &format!("Declined the takeover of {listed}."));
        }
        decide_takeovers(&client, &planned, TakeoverDecision::Confirmed).await?;
        let groups = Vec::from_iter(planned.iter().map(|of| (&of.takeover.group, of.has_aggregates)));
        let steps = describe(&groups, &first.takeover.cluster.to_string(), "from the recovery");
        self.print(&names, &format!("The archiver will:\n{steps}"))
    }

    fn print(&self, groups: &[&FullName], text: &str) -> anyhow::Result<u8> {
        let groups = Vec::from_iter(groups.iter().map(ToString::to_string));
        self.options.print(&json!({"groups": groups, "confirmed": self.confirm}), &text).map(|()| 0)
    }
}
