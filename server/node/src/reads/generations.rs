//! Keeps linearizable reads from missing the writes that follow a switch of [generations](stoa_protocol::generation).

use std::time::Duration;

use stoa_protocol::ErrorBody;
use stoa_protocol::read::ReadRequest;

use super::Reads;

impl Reads {
    /// After a linearizable read, waits until this node's catalog has any switch of generations that the read's
    /// partitions have logged. After such a switch, the generation that was read may lack writes.
    pub(crate) async fn await_switches(&self, request: &ReadRequest, limit: Duration) -> Result<(), ErrorBody> {
        let (state, end) = (self.ctx.state(), self.ctx.now().plus(limit));
        for sub_request in &request.sections {
            let id = request.projections[usize::from(sub_request.projection)].group;
            if state.catalog.other_generations(id).next().is_some()
                && let Some(hosted) = self.table.hosted(sub_request.partition)
            {
                self.table.catalog_for(&hosted, id, end).await?;
            }
        }
        Ok(())
    }
}
