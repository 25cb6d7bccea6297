//! The hidden flags that came before the subcommands of `stoa forget`. Scripts still use them.

use std::ffi::OsString;

use anyhow::ensure;
use clap::{ArgMatches, Args, Command};
use stoa_protocol::erasure_status::ErasureId;

use super::{Action, EraseCommand, LiftCommand, ReapplyCommand, StatusCommand, UntrackCommand};

const WITHOUT_KEYS: [&str; 4] = ["reapply", "purge", "status", "untrack_history"];

#[derive(Debug, Args)]
#[command(mut_arg("entity", |arg| arg.required(false).required_unless_present_any(WITHOUT_KEYS)))]
#[command(mut_arg("keys", |arg| arg.required_unless_present_any(WITHOUT_KEYS)))]
pub(super) struct OldFlags {
    #[arg(long, hide = true, conflicts_with_all = ["history", "exclude_history", "backups", "receipt", "purge"])]
    lift: bool,
    #[arg(long, hide = true)]
    #[arg(conflicts_with_all = ["entity", "file", "include", "exclude", "exclude_history", "receipt", "lift", "purge"])]
    reapply: bool,
    #[arg(long, hide = true, conflicts_with_all = ["entity", "purge", "reapply"])]
    status: bool,
    #[arg(long, hide = true, conflicts_with_all = ["entity", "reapply"])]
    id: Option<ErasureId>,
    #[arg(long, hide = true, requires = "status", conflicts_with_all = ["entity", "id"])]
    pending: bool,
    #[arg(long, hide = true, requires = "status", conflicts_with_all = ["entity", "id"])]
    before: Option<ErasureId>,
    #[arg(long, hide = true, conflicts_with_all = ["entity", "reapply"])]
    untrack_history: Vec<String>,
}

impl OldFlags {
    /// The subcommands that a command line without one stands for.
    pub fn actions(self, erase: EraseCommand) -> anyhow::Result<Vec<Action>> {
        let common = erase.common.clone();
        if self.reapply {
            let EraseCommand { backups, history, selection, .. } = erase;
            let (dry_run, yes) = (selection.dry_run, selection.yes);
            return Ok(vec![Action::Reapply(ReapplyCommand { backups, history, dry_run, yes, common })]);
        }
        if erase.selection.entity.as_ref().is_some_and(|entity| !entity.is_empty()) {
            return Ok(vec![match self.lift {
                true => Action::Lift(LiftCommand { selection: erase.selection, common }),
                false => Action::Erase(erase),
            }]);
        }
        let selection = &erase.selection;
        ensure!(erase.purge || self.status || !self.untrack_history.is_empty(), "the name of the entity is empty");
        let has_files = selection.file.is_some() || erase.receipt.is_some() || !erase.backups.is_empty();
        ensure!(
            !(has_files || selection.dry_run || self.lift) && selection.exclude.is_empty() && selection.keys.is_empty(),
            "keys, --file, --receipt, --backups, --exclude, --lift and --dry-run need an entity"
        );
        let mut actions = Vec::new();
        if !self.untrack_history.is_empty() {
            let locations = self.untrack_history;
            actions.push(Action::UntrackHistory(UntrackCommand { locations, common: common.clone() }));
        }
        if erase.purge {
            actions.push(Action::Purge(erase.purge_of(self.id)));
        } else if self.status || self.id.is_some() {
            let Self { id, pending, before: before_id, .. } = self;
            actions.push(Action::Status(StatusCommand { id, pending, before_id, common }));
        }
        Ok(actions)
    }
}

/// Parses `stoa forget status status_id=7` as an erasure in the entity `status`, as before that was a subcommand. It is
/// for arguments that the subcommand has rejected.
pub(crate) fn parse_as_entity(cli: Command, arguments: &[OsString]) -> Option<ArgMatches> {
    // clap cannot remove subcommands, so they get names that no entity has.
    let rename = |action: Command| {
        let name = format!("{} ", action.get_name());
        action.name(&*name.leak())
    };
    let cli = cli.mut_subcommand("forget", |forget| forget.mut_subcommands(rename));
    let matches = cli.try_get_matches_from(arguments).ok()?;
    let mut keys = matches.subcommand_matches("forget")?.get_many::<String>("keys").unwrap_or_default();
    keys.all(|key| key.contains('=')).then_some(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn actions(line: &str) -> Vec<Action> {
        let cli = crate::tests::parse(&format!("stoa forget {}", line.replace('7', "0000000000000007")));
        let crate::Command::Forget(forget) = cli.unwrap_or_else(|error| panic!("{line}: {error}")).command else {
            panic!("{line} is another command")
        };
        forget.actions().unwrap()
    }

    #[test]
    fn old_flags_stand_for_subcommands() {
        for (old, new) in [
            ("--status --pending --before 7 --json", &["status --pending --before-id 7 --json"][..]),
            ("--status --id 7", &["status 7"]),
            ("--purge --id 7 --purge-timeout 5 --include a --history b", &["purge 7 --wait 5 --include a --history b"]),
            ("--reapply --backups a --history b --yes", &["reapply --backups a --history b --yes"]),
            ("user --from keys.csv --lift --yes", &["lift user --file keys.csv --yes"]),
            ("--untrack-history a --untrack-history b --purge", &["untrack-history a b", "purge"]),
            ("user id=1 --purge --purge-timeout 5", &["user id=1 --purge --wait 5"]),
        ] {
            let new = Vec::from_iter(new.iter().flat_map(|line| actions(line)));
            assert_eq!(format!("{:?}", actions(old)), format!("{new:?}"));
        }
    }

    #[test]
    fn mistakes_in_subcommands_are_usage_errors() {
        for line in ["status 12 --zone=a", "lift user id=1 --backups b --yes", "purge now"] {
            assert!(crate::tests::parse(&format!("stoa forget {line}")).is_err(), "{line}");
        }
    }

    #[test]
    fn an_entity_may_have_the_name_of_a_subcommand() {
        for entity in ["status", "purge", "lift", "reapply", "help"] {
            for keys in ["id=7", "a=1 b=2 --yes", "--from keys.csv", "--file=keys.csv"] {
                let [Action::Erase(erase)] = &actions(&format!("{entity} {keys}"))[..] else {
                    panic!("{entity} {keys} erases nothing")
                };
                assert_eq!(erase.selection.entity.as_deref(), Some(entity));
            }
        }
    }
}
