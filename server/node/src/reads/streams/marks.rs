//! Summarizes the offset marks of a feature group with aggregates, so that ingestion workers avoid counting events
//! twice.
//!
//! An event's [*origin*](stoa_protocol::aggregate::Origin) is its stream, such as a Kafka partition, and its offset
//! there. Each key keeps a *mark* per stream: the highest offset that its aggregates include.

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_protocol::aggregate::{Layout, State};
use stoa_protocol::streams::{MarksPage, MarksRequest, StreamMark, StreamMarks};
use stoa_protocol::{ErrorBody, ErrorCode};
use stoa_raft::PartitionMachine;
use stoa_store::Scanned;

use super::ChangeStreams;
use crate::access::known_group;

impl ChangeStreams {
    pub(crate) async fn stream_marks(
        &self,
        (who, ((partition, id), after)): (Principal, MarksRequest),
        timeout: Duration,
    ) -> Result<MarksPage, ErrorBody> {
        let (metadata, mut page) = (self.ctx.state(), MarksPage::default());
        let group = known_group(&metadata, id)?;
        metadata.catalog.may_write(&who, id)?;
        let Some(layout) = Layout::new(&group.features)? else { return Ok(page) };
        self.table.commit_index(partition, timeout).await?;
        let hosted = self.table.hosted_leader(partition)?;
        if !hosted.is_open(&hosted.view.reader()) {
            return Err(ErrorBody::new(
                ErrorCode::NotReady,
                format!("partition {partition} is still loading its rows"),
            ));
        }
        let scan = move |machine: &PartitionMachine| {
            let scanned = machine.partition().scan(id, after.as_deref(), |_| true);
            scanned.map_err(|error| ErrorBody::new(ErrorCode::ReplicaOut, error.to_string()))
        };
        let Some(Scanned { rows, bookmark }) = hosted.replica.query_in_background(scan).await?? else {
            return Ok(page);
        };
        let (mut state, mut marks) = (State::new(&layout), StreamMarks::new());
        let now_us = hosted.view.time_us(self.ctx.now());
        for row in rows.decode(group)? {
            let row = row?;
            state.load(row.last_value().len(), |to| to.copy_from_slice(row.last_value()));
            for (origin, newest_us) in state.marks() {
                let mut mark = StreamMark::new(origin, newest_us, row.key, row.event);
                mark.forgotten_us = state.forgotten_until(newest_us, now_us);
                mark.add_to(&mut marks);
            }
        }
        (page.marks, page.bookmark) = (marks.into_values().collect(), bookmark);
        Ok(page)
    }
}
