//! Tests of the command line as a whole.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::CommandFactory;

use crate::Cli;

pub(crate) fn parse(line: &str) -> Result<Cli, clap::Error> {
    crate::parse("", &Vec::from_iter(line.split(' ').map(OsString::from)))
}

/// By flag and the name of its value, a command that has them.
type Flags = BTreeMap<String, BTreeMap<String, String>>;

fn collect_flags(command: &clap::Command, flags: &mut Flags) {
    for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
        let Some(name) = arg.get_long() else { continue };
        let value = arg.get_value_names().filter(|_| arg.get_action().takes_values()).map(|names| names[0].to_string());
        flags.entry(name.into()).or_default().insert(value.unwrap_or_default(), command.get_name().into());
    }
    command.get_subcommands().for_each(|command| collect_flags(command, flags));
}

#[test]
fn a_flag_takes_the_same_kind_of_value_in_every_command() {
    let (mut cli, mut flags) = (Cli::command(), Flags::new());
    cli.build();
    collect_flags(&cli, &mut flags);
    assert!(flags["to"].contains_key("TIME"));
    // The gaps of a history are the only thing that their command can accept.
    flags.get_mut("accept").unwrap().retain(|_, command| command != "gaps");
    flags.retain(|_, values| values.len() > 1);
    assert!(flags.is_empty(), "rename these flags, or give their values one name: {flags:#?}");
}

#[test]
fn renamed_flags_keep_their_old_names() {
    for (line, old, new) in [
        ("archive FLAG history", "--to", "--history"),
        ("audit export FLAG 2026-12-24", "--since", "--start"),
        ("backup backups FLAG shop", "--project", "--only"),
        ("certificate revoke ranker FLAG new.pem", "--keep", "--except"),
        ("demo FLAG", "--keep", "--keep-files"),
        ("describe shop/rank@1 FLAG", "--view", "--as-view"),
        ("drop grant crm/people@1 FLAG shop", "--to", "--to-project"),
        ("federation promote shop FLAG ranking", "--to", "--to-cluster"),
        ("history read shop/orders@1 FLAG orders.parquet", "--to", "--output"),
        ("replica replace --node 4 FLAG 9", "--to", "--to-node"),
        ("restore backups FLAG shop", "--project", "--only"),
        ("search FLAG shop", "--of", "--only"),
        ("search FLAG Int64", "--type", "--feature-type"),
        ("statistics shop/rank@1 FLAG", "--view", "--as-view"),
        ("training-set --name shop/march FLAG march.parquet", "--to", "--output"),
    ] {
        let parsed = |flag| format!("{:?}", parse(&format!("stoa {}", line.replace("FLAG", flag))).unwrap());
        assert_eq!(parsed(old), parsed(new));
    }
}
