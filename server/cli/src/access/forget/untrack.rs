//! `stoa forget untrack-history`.

use clap::Args;
use stoa_client::AdminError;
use stoa_protocol::ErrorCode;
use stoa_protocol::erasure_status::{ErasureUpdate, TableUpdate};

use super::Common;
use crate::common::terminal::note;

#[derive(Debug, Args)]
pub(super) struct UntrackCommand {
    /// History destinations or tables, as `stoa forget status --pending` shows them.
    #[arg(value_name = "DEST", required = true)]
    pub locations: Vec<String>,
    #[command(flatten)]
    pub common: Common,
}

impl UntrackCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = self.common.connect.client().await?;
        for location in &self.locations {
            let location = location.trim_end_matches('/');
            match client.update_erasures(ErasureUpdate::Table((location.to_owned(), TableUpdate::Untrack))).await {
                Ok(_) => note(&format!("erasures no longer wait for {location}")),
                // A request that was retried finds it gone.
                Err(AdminError::Rejected { error, .. }) if error.to_body().code == ErrorCode::NotFound => {
                    note(&format!("{location} is not tracked; `stoa forget status --pending` shows exact locations"));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(0)
    }
}
