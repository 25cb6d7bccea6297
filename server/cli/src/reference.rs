//! Generates the CLI and error references, and checks that the committed pages are current.

use std::path::Path;

use clap::CommandFactory;
use stoa_protocol::ErrorCode;

const UPDATE: &str = "STOA_UPDATE_DOCS=1 cargo test --workspace --lib reference::";

/// Compares, or rewrites, everything below the page's marker line.
fn check(page: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(page);
    let current = std::fs::read_to_string(&path).unwrap();
    let (introduction, _) = current.split_once("<!-- Generated").unwrap();
    let expected = format!("{introduction}<!-- Generated below this line: {UPDATE} -->\n{generated}");
    if std::env::var_os("STOA_UPDATE_DOCS").is_some() {
        std::fs::write(path, expected).unwrap();
    } else {
        assert!(current == expected, "docs/reference/{page} is out of date; run `{UPDATE}`");
    }
}

fn escape(text: impl ToString) -> String {
    let text = text.to_string();
    let parts = text.split('`').enumerate();
    let parts = parts.map(|(at, part)| if at % 2 == 0 { part.replace('<', "&lt;") } else { part.to_owned() });
    parts.collect::<Vec<_>>().join("`")
}

fn option_row(arg: &clap::Arg) -> String {
    let mut help = arg.get_long_help().or(arg.get_help()).map(escape).unwrap_or_default();
    if !help.is_empty() && !help.ends_with(['.', ']']) {
        help.push('.');
    }
    if arg.get_action().takes_values() {
        let values: Vec<_> = arg.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !values.is_empty() {
            help += &format!(" Values: {}.", values.join(", "));
        }
        for default in arg.get_default_values().iter().filter(|default| !default.is_empty()) {
            help += &format!(" Default: `{}`.", default.display());
        }
    }
    if let Some(variable) = arg.get_env() {
        help += &format!(" Environment: `{}`.", variable.display());
    }
    let short = arg.get_short().filter(|_| arg.get_long().is_some()).map(|short| format!("-{short}, "));
    let cells = [format!("`{}{arg}`", short.unwrap_or_default()), help];
    format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|").replace('\n', " ")).join(" | "))
}

fn option_rows(command: &clap::Command) -> Vec<String> {
    command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_id() != "help").map(option_row).collect()
}

fn table(rows: &[String]) -> String {
    if rows.is_empty() { String::new() } else { format!("\n| Argument | Description |\n|---|---|\n{}", rows.concat()) }
}

fn describe_subcommands(parent: &mut clap::Command, connection: &[String], page: &mut String) {
    for command in parent.get_subcommands_mut().filter(|command| command.get_name() != "help") {
        let usage = command.render_usage();
        let about = command.get_long_about().or(command.get_about()).map(escape).unwrap_or_default();
        let name = command.get_bin_name().unwrap();
        *page += &format!("\n## {name}\n\n{}.\n\n```text\n{usage}\n```\n", about.trim_end_matches('.'));
        let (shared, own): (Vec<_>, Vec<_>) =
            option_rows(command).into_iter().partition(|row| connection.contains(row));
        *page += &table(&own);
        if !shared.is_empty() {
            *page += "\nAlso takes the [connection options](#connection-options).\n";
        }
        if let Some(after) = command.get_after_long_help().or(command.get_after_help()) {
            for paragraph in after.to_string().split("\n\n") {
                *page += &match paragraph.contains("\n  ") {
                    true => format!("\n```text\n{paragraph}\n```\n"),
                    false => format!("\n{}\n", escape(paragraph)),
                };
            }
        }
        describe_subcommands(command, connection, page);
    }
}

#[test]
fn cli_reference_is_current() {
    let mut connection = <stoa_runtime::cli::Connect as clap::Args>::augment_args(clap::Command::new("connection"));
    connection.build();
    let connection = option_rows(&connection);
    let mut page = format!("\n## Connection options\n{}", table(&connection));
    let mut cli = crate::Cli::command();
    cli.build();
    describe_subcommands(&mut cli, &connection, &mut page);
    check("cli.md", &page);
}

#[test]
fn error_reference_is_current() {
    let row = |code: &ErrorCode| format!("| {} | `{code:?}` | {} |\n", code.number(), code.description());
    let rows: String = ErrorCode::ALL.iter().map(row).collect();
    check("errors.md", &format!("\n| Code | Name | Meaning |\n|---|---|---|\n{rows}"));
}
