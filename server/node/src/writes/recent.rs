//! Tells a load whether the rows of its earlier run may have been overwritten.

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_protocol::recent_writes::RecentWritesRequest;
use stoa_protocol::{ErrorBody, Wire};
use stoa_raft::PartitionMachine;

use super::Writes;

impl Writes {
    pub(crate) async fn recent_writes(
        &self,
        (who, ((partition, group), session)): (Principal, RecentWritesRequest),
        limit: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.ctx.state().catalog.may_write(&who, group)?;
        let hosted = self.table.hosted_leader(partition)?;
        hosted.replica.wait_applied(hosted.replica.read_index(limit).await?, limit).await?;
        hosted.check_not_retired()?;
        let ask = move |machine: &PartitionMachine| machine.recent_writes(group, session);
        Ok(hosted.replica.query_machine(ask).await?.to_bytes())
    }
}
