//! Reports this node's progress in hydration, which is the loading of rows from snapshot files into memory. While a
//! node hydrates a partition, the other nodes with that partition are not considered safe to stop.

use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::DecodeError;
use stoa_protocol::hydration::{HYDRATION, Hydration, WANTS_HYDRATION};
use stoa_protocol::tagged::{Tagged, TaggedFields};

use super::Health;
use crate::context::lock;
use crate::replicas::HYDRATION_DELAY_MAX;

/// After this long without progress, hydration no longer keeps other nodes from being stopped. It must exceed
/// [`HYDRATION_DELAY_MAX`], because hydration may begin that long after startup.
const STALLED_AFTER: Duration = HYDRATION_DELAY_MAX.saturating_mul(2);

/// The number of rows left at the last observation, and when that number was first seen.
#[derive(Default)]
pub(crate) struct Progress(Option<(u64, BootTime)>);

impl Progress {
    /// Records an observation, and returns whether hydration has stalled.
    fn observe(&mut self, rows_left: u64, now: BootTime) -> bool {
        let since = self.0.filter(|(before, _)| *before == rows_left).map_or(now, |(_, since)| since);
        self.0 = Some((rows_left, since));
        rows_left > 0 && now.since(since) >= STALLED_AFTER
    }
}

impl Health {
    pub(crate) fn hydration(&self) -> Hydration {
        let mut hydration = Hydration::default();
        for hosted in self.table.all_hosted() {
            let rows = hosted.view.reader().rows_to_hydrate();
            if rows > 0 && hosted.replica.halt_reason().is_none() {
                hydration.partitions.push(hosted.replica.partition());
                hydration.rows_left += rows;
            }
        }
        hydration.stalled = lock(&self.hydration).observe(hydration.rows_left, self.ctx.now());
        hydration
    }

    /// Adds the progress to a response if the request asked for it.
    pub(crate) fn with_hydration<V>(&self, response: V, request: &TaggedFields) -> Result<Tagged<V>, DecodeError> {
        let mut response = Tagged::from(response);
        if request.value(WANTS_HYDRATION)? == Some(true) {
            response.fields.set(HYDRATION, Some(&self.hydration()));
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hydration_is_stalled_while_the_same_rows_are_left_for_a_minute() {
        let mut progress = Progress::default();
        let stalled = [(9, 0), (9, 59), (9, 60), (8, 61), (7, 200), (0, 201), (0, 300)]
            .map(|(rows, seconds)| progress.observe(rows, BootTime(0).plus(Duration::from_secs(seconds))));
        assert_eq!(stalled, [false, false, true, false, false, false, false]);
    }
}
