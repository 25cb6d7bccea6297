//! Reports whether keys have a row, a tombstone or neither.

use std::time::Duration;

use stoa_protocol::fate::{Deletion, FatesAnswer, FatesRequest, KeyFate};
use stoa_protocol::limits::READ_ROWS_MAX;
use stoa_protocol::{ErrorBody, ErrorCode};
use stoa_store::Fate;

use super::Reads;

impl Reads {
    /// Looks up the keys on the leader. The result includes all writes that were acknowledged before the call.
    pub(crate) async fn key_status(&self, request: &FatesRequest, limit: Duration) -> Result<FatesAnswer, ErrorBody> {
        if request.keys.len() > READ_ROWS_MAX {
            let message = format!("{} keys exceed the limit of {READ_ROWS_MAX} per request", request.keys.len());
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let hosted = self.table.hosted_leader(request.partition)?;
        let index = hosted.replica.barrier(limit).await?;
        hosted.replica.wait_applied(index, limit).await?;
        hosted.check_not_retired()?;
        let late_horizon_us = hosted.view.definition(request.group).map_or(0, |group| group.late_horizon_us);
        let reader = hosted.view.reader();
        let status = |key| match reader.fate(request.group, key) {
            Fate::None => KeyFate::None,
            Fate::Row { event_time } => KeyFate::Row(event_time),
            Fate::Deleted { event_time, stamp_us } => {
                KeyFate::Deleted(Deletion { event_time, until_us: stamp_us.saturating_add(late_horizon_us) })
            }
        };
        Ok(FatesAnswer {
            fates: request.keys.iter().map(status).collect(),
            time_us: hosted.view.time_us(self.ctx.now()),
        })
    }
}
