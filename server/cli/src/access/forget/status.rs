//! `stoa forget status`.

use clap::Args;
use serde_json::json;
use stoa_erasure::Status;
use stoa_protocol::erasure_status::{ErasureId, ErasureQuery};

use super::{Common, INCOMPLETE};
use crate::common::terminal::{print_line, print_text};

#[derive(Debug, Args)]
pub(super) struct StatusCommand {
    /// Show only this erasure, and exit with status 3 if it is not complete.
    pub id: Option<ErasureId>,
    /// Leave out finished erasures.
    #[arg(long, conflicts_with = "id")]
    pub pending: bool,
    /// Only erasures older than this one.
    #[arg(long, value_name = "ID", conflicts_with = "id")]
    pub before_id: Option<ErasureId>,
    #[command(flatten)]
    pub common: Common,
}

impl StatusCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let (client, json) = (self.common.connect.client().await?, self.common.access.json);
        if let Some(id) = self.id {
            return report(&[Status::get(&client, id).await?], self.id, json, "");
        }
        let mut query = ErasureQuery::default();
        (query.pending_only, query.before) = (self.pending, self.before_id);
        let if_none = if self.pending { NONE_PENDING } else { "found no erasures" };
        report(&Status::list(&client, &query).await?, None, json, if_none).map(|_| 0)
    }
}

pub(super) const NONE_PENDING: &str = "found no pending erasures";

/// Prints the erasures, and returns the exit status that says whether all are complete.
pub(super) fn report(statuses: &[Status], id: Option<ErasureId>, json: bool, if_none: &str) -> anyhow::Result<u8> {
    match statuses {
        [status] if json && id.is_some() => print_line(&serde_json::to_string(status)?)?,
        _ if json => print_line(&json!({"erasures": statuses}).to_string())?,
        [] => print_line(if_none)?,
        _ => statuses.iter().try_for_each(|status| print_text(&status.to_string()))?,
    }
    Ok(if statuses.iter().all(Status::is_complete) { 0 } else { INCOMPLETE })
}
