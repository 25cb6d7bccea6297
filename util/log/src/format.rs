//! The log formats that `STOA_LOG_FORMAT` selects: text, or one JSON object per line.

use std::fmt;

use serde_json::{Map, Value, json};
use stoa_protocol::escape;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

impl LogFormat {
    pub(super) fn from_env() -> anyhow::Result<Self> {
        let given = std::env::var_os("STOA_LOG_FORMAT").unwrap_or_default();
        match given.to_ascii_lowercase().to_str() {
            Some("" | "text") => Ok(Self::Text),
            Some("json") => Ok(Self::Json),
            _ => anyhow::bail!("STOA_LOG_FORMAT is {given:?}; expected `text` or `json`"),
        }
    }

    /// Formats a message that bypasses `tracing` and its filter.
    pub(super) fn line(self, level: Level, message: &str) -> Vec<u8> {
        match self {
            Self::Text => escape::message(message) + "\n",
            Self::Json => json_line(level, "stoa", &message.into(), &Map::new()),
        }
        .into_bytes()
    }

    /// Escapes the control characters that JSON serializers leave in strings. Text lines are escaped field by field.
    pub(super) fn escape(self, line: Vec<u8>) -> Vec<u8> {
        match self {
            Self::Text => line,
            Self::Json => escape::text(&String::from_utf8_lossy(&line)).as_bytes().to_vec(),
        }
    }
}

fn json_line(level: Level, target: &str, message: &Value, fields: &Map<String, Value>) -> String {
    let mut timestamp = String::new();
    let _infallible = SystemTime.format_time(&mut Writer::new(&mut timestamp));
    let line = json!({
        "timestamp": timestamp, "level": level.as_str(), "target": target, "message": message, "fields": fields,
    });
    format!("{line}\n")
}

/// Formats `tracing` events as JSON.
pub(super) struct JsonEvents;

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N> for JsonEvents {
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields(Map::new());
        event.record(&mut fields);
        let message = fields.0.remove("message").unwrap_or_else(|| "".into());
        writer.write_str(&json_line(*event.metadata().level(), event.metadata().target(), &message, &fields.0))
    }
}

struct Fields(Map<String, Value>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name().into(), format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().into(), value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.insert(field.name().into(), value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.insert(field.name().into(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().into(), value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.0.insert(field.name().into(), value.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_one_json_line() {
        // The panic hook is global, so the test runs itself again in a child process.
        if std::env::var_os("STOA_TEST_PANIC").is_some() {
            let _ =
                crate::run(crate::Style::Server { is_handled_panic: || false }, "warn", || panic!("two\n\"lines\""));
        }
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["a_panic_is_one_json_line", "--nocapture"])
            .envs([("STOA_TEST_PANIC", "1"), ("STOA_LOG_FORMAT", "json"), ("STOA_LOG", "off"), ("RUST_BACKTRACE", "1")])
            .output()
            .unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), log.lines().count()), (Some(101), 1), "{log}");
        let line: Value = serde_json::from_str(&log).unwrap();
        assert_eq!(line["level"], "ERROR");
        assert!(line["message"].as_str().unwrap().contains("two\n\"lines\""), "{line}");
    }
}
