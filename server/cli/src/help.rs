//! Groups the commands in `stoa --help` by task. clap supports only one heading for subcommands.

const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["demo", "dev"]),
    ("Define features", &["infer", "plan", "apply", "drop", "import", "export"]),
    ("Explore the catalog", &["list", "search", "describe", "lineage", "statistics", "health"]),
    ("Read and write rows", &["get", "load", "loads", "dump", "delete", "ingest", "source"]),
    ("Build training sets", &["archive", "history", "training-set", "compare"]),
    ("Access and privacy", &["key", "certificate", "audit", "forget"]),
    ("Operate a cluster", &["init", "status", "node", "capacity", "quotas", "clock"]),
    ("Distribute data", &["placement", "partition", "replica", "federation"]),
    ("Back up and recover", &["backup", "restore", "rollback", "rebuild", "recover"]),
    ("Other", &["completions", "help"]),
];

/// Replaces the list of commands in the top-level help. Parsing and the help of each command are unchanged.
/// Without summaries, it fits a terminal of 24 lines.
pub(crate) fn grouped(cli: clap::Command, lists_summaries: bool) -> clap::Command {
    let (header, literal) = (cli.get_styles().get_header(), cli.get_styles().get_literal());
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    if lists_summaries {
        let width = cli.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
        for (heading, names) in GROUPS {
            template += &format!("\n{header}{heading}:{header:#}\n");
            for name in *names {
                template += &format!("  {literal}{name:width$}{literal:#}  {}\n", summary(&cli, name));
            }
        }
    } else {
        let width = GROUPS.iter().map(|(heading, _)| heading.len()).max().unwrap_or_default();
        for (heading, names) in GROUPS {
            template += &format!("\n{header}{heading:width$}{header:#}  {literal}{}{literal:#}", names.join(" "));
        }
        template += "\n\n`stoa help` describes all commands, and `stoa help COMMAND` explains one.\n";
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}");
    cli.help_template(template)
}

fn summary(cli: &clap::Command, name: &str) -> String {
    // clap adds this command only when it starts to parse.
    if name == "help" {
        return "Print this message, or the help of a command".to_owned();
    }
    cli.find_subcommand(name).and_then(clap::Command::get_about).map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;
    use crate::tests::parse;

    fn output(cli: clap::Command, line: &str) -> String {
        cli.try_get_matches_from(line.split(' ')).unwrap_err().to_string()
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let mut cli = Cli::command();
        cli.build();
        let mut commands: Vec<_> = cli.get_subcommands().map(clap::Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, commands);
    }

    #[test]
    fn top_level_help_fits_one_screen() {
        for line in ["stoa", "stoa -h", "stoa --help"] {
            let help = parse(line).unwrap_err().to_string();
            assert!(help.contains("\nRead and write rows  get load loads dump delete ingest source\n"), "{help}");
            assert!(help.contains("Usage: stoa <COMMAND>") && help.contains("--version"), "{help}");
            assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80), "{help}");
        }
    }

    #[test]
    fn the_help_command_describes_commands_under_their_headings() {
        let help = parse("stoa help").unwrap_err().to_string();
        assert!(help.contains("\nRead and write rows:\n  get           Read a feature view\n"), "{help}");
    }

    #[test]
    fn help_of_each_command_is_unchanged() {
        for name in Cli::command().get_subcommands().map(clap::Command::get_name) {
            let help = output(grouped(Cli::command(), false), &format!("stoa help {name}"));
            assert!(help.contains(&format!("Usage: stoa {name}")), "{help}");
            assert_eq!(help, output(Cli::command(), &format!("stoa help {name}")));
        }
    }
}
