//! Logging to standard error, controlled by `STOA_LOG` and `STOA_LOG_FORMAT` as for a node.

use std::io::Write;

use anyhow::{Context, bail};
use tracing_subscriber::EnvFilter;

pub fn start(is_worker: bool) -> anyhow::Result<()> {
    let default = if is_worker { "warn,stoa_ingest=info" } else { "warn" };
    let filter = std::env::var("STOA_LOG").ok().filter(|filter| !filter.is_empty());
    let filter = EnvFilter::try_new(filter.as_deref().unwrap_or(default)).context("invalid STOA_LOG")?;
    let logger =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).log_internal_errors(false);
    match format().as_str() {
        "" | "text" => logger.with_target(false).init(),
        "json" => logger.json().flatten_event(true).init(),
        other => bail!("STOA_LOG_FORMAT is {other:?}; expected `text` or `json`"),
    }
    Ok(())
}

/// Reports the error that ends the program.
pub fn failure(error: &anyhow::Error) {
    match format().as_str() {
        "json" if tracing::enabled!(tracing::Level::ERROR) => tracing::error!("{error:#}"),
        _ => _ = writeln!(std::io::stderr(), "error: {error:#}"),
    }
}

fn format() -> String {
    std::env::var("STOA_LOG_FORMAT").unwrap_or_default().to_ascii_lowercase()
}
