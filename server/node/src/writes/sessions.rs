//! Reports the progress of writer sessions, from which clients learn the outcome of their batches.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_catalog::Who;
use stoa_env::trace::{Span, SpanKind};
use stoa_env::{BootTime, PeerIdentity};
use stoa_protocol::checks::WriteMark;
use stoa_protocol::codec::Wire;
use stoa_protocol::frame::{FrameHeader, FramedBody};
use stoa_protocol::key::{key_prefix, partition_hash};
use stoa_protocol::message::{
    NewestSessionAnswer, SessionAnswer, SessionRequest, SessionStep, WriteAnswer, WriteRequest,
};
use stoa_protocol::repartition::{NewestSessionsRequest, Repartition};
use stoa_protocol::versions::GENERATIONS_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureType, MapVersion, PartitionId, RowBatch, RowOp};
use stoa_raft::PartitionMachine;
use stoa_raft::root::RootState;
use stoa_store::Command;

use super::Writes;
use super::erasure_filter::Filter;
use super::generations::{PendingWrite, check_fill};
use crate::access::dropped::{check_not_dropped, dropped};
use crate::access::mirrors::mirror_epoch;
use crate::context::request_limits::CATALOG_WAIT_MAX;
use crate::replicas::hosted::HostedReplica;
use crate::replicas::leader::logged_schema;
use crate::replicas::schemas::{propose_schema, schema_entry};
use crate::writes::flow_control::rates::Traffic;

/// The most session ID prefixes in one request: more than the partition layouts that are remembered for a set.
const SESSION_PREFIXES_MAX: usize = 4_096;

impl Writes {
    /// The progress of a writer session. The read is linearizable, because a deposed leader must not respond.
    pub(crate) async fn session(&self, request: SessionRequest, limit: Duration) -> Result<SessionAnswer, ErrorBody> {
        let hosted = self.table.hosted_leader(request.partition)?;
        let index = hosted.replica.barrier(limit).await?;
        hosted.replica.wait_applied(index, limit).await?;
        hosted.replica.ask_machine(move |machine: &PartitionMachine| machine.session(request.session)).await
    }

    /// The most recently used writer session with one of the given ID prefixes. The read is linearizable.
    pub(crate) async fn newest_session(
        &self,
        request: NewestSessionsRequest,
        limit: Duration,
    ) -> Result<NewestSessionAnswer, ErrorBody> {
        if request.upper_halves.len() > SESSION_PREFIXES_MAX {
            return Err(ErrorBody::new(
                ErrorCode::TooLarge,
                format!("a request can look up at most {SESSION_PREFIXES_MAX} session ID prefixes"),
            ));
        }
        let hosted = self.table.hosted_leader(request.partition)?;
        let time_us = self.clock.wait_for_time(limit / 2).await?;
        self.clock.check_time(&hosted)?;
        let index = hosted.replica.barrier(limit).await?;
        hosted.replica.wait_applied(index, limit).await?;
        let session = hosted
            .replica
            .ask_machine(move |machine: &PartitionMachine| {
                let newest = request.upper_halves.iter().filter_map(|half| machine.newest_session(*half));
                newest.max_by_key(|session| *session as u64 as i64)
            })
            .await?;
        Ok(NewestSessionAnswer { session, time_us })
    }
}
