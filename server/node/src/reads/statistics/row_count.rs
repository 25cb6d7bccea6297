//! Counts a feature group's rows in one partition: all stored rows, those that a shorter TTL would expire, or those
//! with values of some features. Clients measure the consequences of changes with it.

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_protocol::row_count::{CountPage, CountRequest, FeaturePositions};
use stoa_protocol::{ErrorBody, ErrorCode, OnExpired};

use crate::access::known_group;
use crate::reads::Reads;

/// Rows examined per request: a few milliseconds of work.
const PAGE_ROWS: usize = 1 << 17;

impl Reads {
    pub(crate) async fn count_rows(
        &self,
        (who, request): (Principal, CountRequest),
        FeaturePositions { all: features }: FeaturePositions,
        timeout: Duration,
    ) -> Result<CountPage, ErrorBody> {
        let state = self.ctx.state();
        let group = known_group(&state, request.group)?;
        state.catalog.may_define(&who, &group.project).or_else(|_| state.catalog.may_write(&who, group.id))?;
        state.catalog.check_primary(&group.project)?;
        if features.len() > group.features.len() {
            return Err(ErrorBody::new(
                ErrorCode::BadRequest,
                "the request lists more features than the feature group has",
            ));
        }
        if !features.is_empty() {
            state.catalog.may_read(&who, group.id, &features)?;
        }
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
        // A row's values take longer to load than its event time, and the more so the wider it is.
        let rows_max = if features.is_empty() { PAGE_ROWS } else { PAGE_ROWS / (4 + group.features.len() / 8) };
        Ok(reader.count_rows(
            group.id,
            oldest_us..=now_us.saturating_sub(ttl_us),
            &features,
            request.first_hash,
            rows_max,
        ))
    }
}
