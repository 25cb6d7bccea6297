//! Reports whether keys have a row, a tombstone or neither.

use std::time::Duration;

use stoa_protocol::key_status::{Deletion, KeyStatus, KeyStatusAnswer, KeyStatusRequest};
use stoa_protocol::limits::READ_ROWS_MAX;
use stoa_protocol::{ErrorBody, ErrorCode};

use super::Reads;

impl Reads {
    /// Looks up the keys on the leader. The result includes all writes that were acknowledged before the call.
    pub(crate) async fn key_status(
        &self,
        request: &KeyStatusRequest,
        timeout: Duration,
    ) -> Result<KeyStatusAnswer, ErrorBody> {
        if request.keys.len() > READ_ROWS_MAX {
            let message = format!("{} keys exceed the limit of {READ_ROWS_MAX} per request", request.keys.len());
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let hosted = self.table.hosted_leader(request.partition)?;
        let index = hosted.replica.read_index(timeout).await?;
        hosted.replica.wait_applied(index, timeout).await?;
        hosted.check_not_retired()?;
        let late_horizon_us = hosted.view.definition(request.group).map_or(0, |group| group.late_horizon_us);
        let reader = hosted.view.reader();
        let status = |key| match reader.key_status(request.group, key) {
            stoa_store::KeyStatus::None => KeyStatus::None,
            stoa_store::KeyStatus::Row { event_time } => KeyStatus::Row(event_time),
            stoa_store::KeyStatus::Deleted { event_time, stamp_us } => {
                KeyStatus::Deleted(Deletion { event_time, until_us: stamp_us.saturating_add(late_horizon_us) })
            }
        };
        Ok(KeyStatusAnswer {
            fates: request.keys.iter().map(status).collect(),
            time_us: hosted.view.time_us(self.ctx.now()),
        })
    }
}
