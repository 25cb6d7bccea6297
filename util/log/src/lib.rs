//! Logging to standard error for the server, the Kafka worker and the Kubernetes controller. `STOA_LOG` sets the filter and
//! `STOA_LOG_FORMAT` the format. Logging never blocks, even if nothing reads standard error.

mod compat;
mod fields;
mod format;
mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::IsTerminal;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::time::Duration;

use tracing::Level;
use tracing_subscriber::EnvFilter;

use fields::EscapedFields;
use format::{JsonEvents, LogFormat};
use queue::Log;

/// How long an exiting process waits for its last lines to be read.
const FLUSH_LIMIT: Duration = Duration::from_secs(2);

/// The layout of a program's log lines, which log pipelines depend on.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Style {
    /// JSON lines have an event's fields in `fields`.
    Server {
        /// Whether the current thread's panic will be reported as an error, and should not be logged.
        is_handled_panic: fn() -> bool,
    },
    /// JSON lines have an event's fields at the top level.
    Controller,
    /// Like `Controller`, but text lines omit the target.
    Worker,
}

/// Runs a program with logging, and returns its exit status. Errors and panics are logged whatever the filter is.
pub fn run(style: Style, default_filter: &str, program: impl FnOnce() -> anyhow::Result<u8>) -> ExitCode {
    let requested = LogFormat::from_env();
    let format = *requested.as_ref().unwrap_or(&LogFormat::Text);
    let log = start(style, default_filter, format);
    // A panic's message is in the queue too, and must be flushed before the process exits.
    let outcome = catch_unwind(AssertUnwindSafe(|| match requested.and_then(|_| program()) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            let prefix = match (style, format) {
                (Style::Server { .. }, _) => "stoa: ",
                (_, LogFormat::Text) => "error: ",
                (_, LogFormat::Json) => "",
            };
            log.put(&format.line(Level::ERROR, &format!("{prefix}{}", with_causes(&error))));
            ExitCode::FAILURE
        }
    }));
    log.flush(FLUSH_LIMIT);
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Like `{error:#}`, but leaves out a cause that its error's message already quotes.
fn with_causes(error: &anyhow::Error) -> String {
    let mut messages: Vec<String> = error.chain().map(ToString::to_string).collect();
    messages.dedup_by(|cause, message| message.contains(cause.as_str()));
    messages.join(": ")
}

fn start(style: Style, default_filter: &str, format: LogFormat) -> Log {
    let log = Log::start(format);
    let given = std::env::var("STOA_LOG").ok().filter(|given| !given.is_empty());
    let given = given.as_deref().map(compat::with_current_targets);
    let filter = EnvFilter::try_new(given.as_deref().unwrap_or(default_filter)).unwrap_or_else(|error| {
        log.put(&format.line(Level::WARN, &format!("invalid STOA_LOG, using {default_filter:?}: {error}")));
        EnvFilter::new(default_filter)
    });
    let (events, panics) = (log.clone(), log.clone());
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || events.clone());
    match (format, style) {
        (LogFormat::Text, _) => {
            let subscriber = subscriber.with_ansi(std::io::stderr().is_terminal()).fmt_fields(EscapedFields);
            subscriber.with_target(!matches!(style, Style::Worker)).init();
        }
        (LogFormat::Json, Style::Server { .. }) => subscriber.event_format(JsonEvents).init(),
        (LogFormat::Json, _) => subscriber.json().flatten_event(true).init(),
    }
    // The standard hook writes to standard error itself, which could block the thread that panicked.
    std::panic::set_hook(Box::new(move |panic| {
        if matches!(style, Style::Server { is_handled_panic } if is_handled_panic()) {
            return;
        }
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { trace.to_string() } else { String::new() };
        panics.put(&format.line(Level::ERROR, format!("{panic}\n{trace}").trim_end()));
    }));
    log
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn users_text_cannot_control_the_terminal_or_forge_a_line() {
        const TEXT: &str = "a\x1b[2J\r\u{9b}\u{202e}\nERROR forged";
        if std::env::var_os("STOA_TEST_TEXT").is_some() {
            let _ = run(Style::Worker, "info", || {
                tracing::error_span!("source", name = %TEXT).in_scope(|| tracing::info!(value = %TEXT, "{TEXT}"));
                anyhow::bail!(TEXT)
            });
            return;
        }
        let log = |format| {
            let output = std::process::Command::new(std::env::current_exe().unwrap())
                .arg("users_text_cannot_control_the_terminal_or_forge_a_line")
                .envs([("STOA_TEST_TEXT", "1"), ("STOA_LOG_FORMAT", format), ("STOA_LOG", "")])
                .output()
                .unwrap();
            String::from_utf8(output.stderr).unwrap()
        };
        let (text, start) = (log("text"), r"a\u001b[2J\r\u009b\u202e");
        let escaped = format!(r"{start}\nERROR forged");
        let expected = format!("source{{name={escaped}}}: {escaped} value={escaped}\nerror: {start}\n  ERROR forged\n");
        assert!(text.ends_with(&expected), "{text:?}");

        let json = log("json");
        assert_eq!((json.lines().count(), json.matches(&escaped).count() >= 4, json.is_ascii()), (2, true, true));
        assert!(json.lines().all(|line| serde_json::from_str::<Value>(line).unwrap()["message"] == TEXT), "{json}");
    }

    #[test]
    fn a_cause_is_printed_once() {
        let error = anyhow::anyhow!("disk full").context("cannot write (disk full)").context("cannot start");
        assert_eq!(with_causes(&error), "cannot start: cannot write (disk full)");
        assert_eq!(with_causes(&anyhow::anyhow!("disk full").context("cannot write")), "cannot write: disk full");
    }

    #[test]
    fn each_style_keeps_its_json_fields() {
        // The subscriber is global, so the test runs itself again in a child process.
        if let Ok(style) = std::env::var("STOA_TEST_STYLE") {
            let style = if style == "worker" { Style::Worker } else { Style::Server { is_handled_panic: || false } };
            let _ = run(style, "info", || {
                tracing::error_span!("orders").in_scope(|| tracing::info!(topic = "orders", "orders"));
                Ok(0)
            });
            return;
        }
        for (style, fields) in [("server", "/message /fields/topic"), ("worker", "/message /topic /span/name")] {
            let output = std::process::Command::new(std::env::current_exe().unwrap())
                .arg("each_style_keeps_its_json_fields")
                .envs([("STOA_TEST_STYLE", style), ("STOA_LOG_FORMAT", "json"), ("STOA_LOG", "")])
                .output()
                .unwrap();
            let line: Value = serde_json::from_slice(&output.stderr).unwrap();
            assert!(fields.split(' ').all(|field| line.pointer(field) == Some(&"orders".into())), "{line}");
        }
    }
}
