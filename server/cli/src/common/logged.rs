//! The options that select logged requests.

use clap::Args;
use serde::Serialize;

use crate::common::python::check_installed;

#[derive(Debug, Args, Serialize)]
pub struct LogArgs {
    /// Use the view's logged requests instead of the online rows.
    #[arg(long)]
    log: bool,
    /// The first log time to include, such as 2027-03-01 or "7d ago". Default: one day before the end.
    #[arg(long, value_name = "TIME", requires = "log")]
    start: Option<String>,
    /// The first log time to exclude.
    #[arg(long, value_name = "TIME", requires = "log")]
    end: Option<String>,
    /// Use only the requests that were logged with this model name.
    #[arg(long, value_name = "NAME", requires = "log")]
    model: Option<String>,
}

impl LogArgs {
    /// Whether the log is to be used. Fails if the Python package is too old for that.
    pub fn check(&self) -> anyhow::Result<bool> {
        if self.log {
            check_installed("offline/_logs")?;
        }
        Ok(self.log)
    }
}
