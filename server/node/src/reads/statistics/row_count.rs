//! Counts a feature group's rows in one partition: all stored rows, or those that a shorter TTL would expire. Plans use
//! this to show what a change would remove.

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_protocol::row_count::{CountPage, CountRequest};
use stoa_protocol::{ErrorBody, ErrorCode, OnExpired};

use crate::access::known_group;
use crate::reads::Reads;

/// Rows examined per request: a few milliseconds of work.
const PAGE_ROWS: usize = 1 << 17;

impl Reads {
    pub(crate) async fn count_rows(
        &self,
        (who, request): (Principal, CountRequest),
        timeout: Duration,
    ) -> Result<CountPage, ErrorBody> {
        let state = self.ctx.state();
        let group = known_group(&state, request.group)?;
        state.catalog.may_define(&who, &group.project).or_else(|_| state.catalog.may_write(&who, group.id))?;
        state.catalog.check_primary(&group.project)?;
        let hosted = self.table.hosted_leader(request.partition)?;
        // Only the first page waits for a read index.
        if request.first_hash == 0 {
            hosted.replica.wait_applied(hosted.replica.read_index(timeout).await?, timeout).await?;
        }
        hosted.check_not_retired()?;
        let reader = hosted.view.reader();
        if !hosted.is_open(&reader) || (request.ttl_us.is_some() && reader.is_hydrating(group.id)) {
            let message = format!("partition {} is still loading its rows", request.partition);
            return Err(ErrorBody::new(ErrorCode::NotReady, message));
        }
        let Some(ttl_us) = request.ttl_us else { return Ok((reader.statistics(group.id, 0).rows, None)) };
        let now_us = self.clock.cluster_time_us();
        let serves_last = group.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast);
        let oldest_us = if serves_last { i64::MIN } else { group.expired_before(now_us) };
        Ok(reader.count_rows(group.id, oldest_us..=now_us.saturating_sub(ttl_us), request.first_hash, PAGE_ROWS))
    }
}
