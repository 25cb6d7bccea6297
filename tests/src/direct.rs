//! Sends requests to one chosen node, without the client's routing and retries, to observe that node's own response.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use stoa::local_cluster::LocalCluster;
use stoa_client::Client;
use stoa_env::{Channel, Clock, Credentials, Peer, QuicOptions, QuicTransport, RealClock, Transport, TransportError};
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::key::KeyBlock;
use stoa_protocol::message::{Caller, KIND_ERROR, Kind, WriteAnswer, WriteRequest, encode_request};
use stoa_protocol::read::{Projection, ReadLevel, ReadRequest, RowStatus, SubRequest};
use stoa_protocol::row_block::parse_answer;
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode, FeatureGroup, LogIndex, MapVersion, PartitionId, Wire};

use crate::items::{FIRST_EVENT_US, batch, key};

/// A client of a single node.
#[derive(Clone)]
pub struct DirectClient {
    transport: QuicTransport,
    peer: Peer,
    cluster: ClusterId,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum DirectError {
    /// The node responded with an error.
    #[error("refused: {0}")]
    Refused(ErrorBody),
    /// No response arrived.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The request could not be built, or the response was not valid for it.
    #[error("no answer to the request: {0}")]
    Invalid(String),
}

impl DirectError {
    /// Whether this error guarantees that the write was not applied and never will be.
    pub fn rules_out_write(&self) -> bool {
        use ErrorCode::{DeadlineExceeded, Halted, LogFailed, OutcomeUnknown};
        match self {
            Self::Refused(error) => !matches!(error.code, OutcomeUnknown | DeadlineExceeded | Halted | LogFailed),
            Self::Transport(
                TransportError::NotSent { .. } | TransportError::Untrusted { .. } | TransportError::NoRoom { .. },
            ) => true,
            Self::Transport(_) | Self::Invalid(_) => false,
        }
    }
}

/// The credentials of the cluster's `app` client.
pub fn credentials(cluster: &LocalCluster) -> anyhow::Result<Credentials> {
    let file = |name: &str| cluster.certs().join(name);
    let (ca, cert, key) = (file("ca.pem"), file("client-app.pem"), file("client-app.key"));
    Ok(Credentials::from_pem_files(&ca, &cert, &key, RealClock.wall())?)
}

impl DirectClient {
    /// Creates a client of `node` that has its own connection.
    pub fn to(cluster: &LocalCluster, client: &Client<QuicTransport>, node: u64) -> anyhow::Result<Self> {
        let transport = QuicTransport::client_only(credentials(cluster)?, QuicOptions::default())?;
        let peer = Peer { addr: cluster.addr(node)?, node: Some(node) };
        Ok(Self { transport, peer, cluster: client.map().cluster })
    }

    /// Sends a request of any kind.
    pub async fn call<A: Wire>(&self, kind: Kind, request: &impl Wire, limit: Duration) -> Result<A, DirectError> {
        let body = self.call_for_bytes(kind, request, limit).await?;
        A::from_bytes(&body).map_err(|error| DirectError::Invalid(error.to_string()))
    }

    async fn call_for_bytes(&self, kind: Kind, request: &impl Wire, limit: Duration) -> Result<Bytes, DirectError> {
        let header = FrameHeader {
            kind: kind as u16,
            request_id: 1,
            cluster: self.cluster,
            map_version: MapVersion(0),
            remaining_us: limit.as_micros() as u64,
        };
        let frame = encode_frame(&header, &encode_request(&Caller::default(), request));
        let answer = self.transport.call(self.peer, Channel::Client, frame, limit).await?;
        let invalid = |why: String| DirectError::Invalid(why);
        let (header, body) = decode_frame(&answer).map_err(|error| invalid(error.to_string()))?;
        if header.kind == KIND_ERROR {
            let error = ErrorBody::from_bytes(&body).map_err(|error| invalid(error.to_string()))?;
            return Err(DirectError::Refused(error));
        }
        Ok(body)
    }

    /// Sends this node the `units`-th write of an item.
    pub async fn write(
        &self,
        group: &FeatureGroup,
        partition: PartitionId,
        item: i64,
        units: i64,
        limit: Duration,
    ) -> Result<WriteAnswer, DirectError> {
        let batch = batch(group, item, units).map_err(|error| DirectError::Invalid(format!("{error:#}")))?;
        let request = WriteRequest { partition, step: None, batch };
        self.call(Kind::Write, &request, limit).await
    }

    /// Reads from this node how many times an item was written. Returns 0 if it has no row.
    pub async fn read(
        &self,
        group: &FeatureGroup,
        partition: PartitionId,
        item: i64,
        level: ReadLevel,
        limit: Duration,
    ) -> Result<i64, DirectError> {
        let invalid = |why: &str| DirectError::Invalid(why.to_owned());
        let mut keys = KeyBlock::new();
        keys.push(&key(group, item).map_err(|error| invalid(&error.to_string()))?);
        let features = group.feature("units").into_iter().collect();
        let projection = Projection { group: group.id, schema_version: group.schema_version, features };
        let section = SubRequest { partition, at_least: LogIndex(0), projection: 0, first_key: 0, keys: 1 };
        let request = ReadRequest { level, projections: vec![projection], keys, sections: vec![section] };
        let answer = self.call_for_bytes(Kind::Read, &request, limit).await?;
        let answer = parse_answer(answer).map_err(|error| invalid(&error.to_string()))?.pop();
        let rows = answer.ok_or_else(|| invalid("no section"))?.map_err(DirectError::Refused)?;
        match (rows.rows() == 1).then(|| rows.status(0)) {
            Some(RowStatus::Found) => Ok(rows.event_time(0) - FIRST_EVENT_US),
            Some(RowStatus::NotFound) => Ok(0),
            _ => Err(invalid("a row that cannot be")),
        }
    }

    /// Waits until the connection is established.
    pub async fn connect(&self) -> anyhow::Result<()> {
        let ping = encode_frame(
            &FrameHeader {
                kind: Kind::Ping as u16,
                request_id: 1,
                cluster: self.cluster,
                map_version: MapVersion(0),
                remaining_us: 0,
            },
            &[],
        );
        crate::wait::until("a connection", async || {
            let answer = self.transport.call(self.peer, Channel::Client, ping.clone(), Duration::from_secs(5)).await;
            answer.map(drop).context("a ping")
        })
        .await
    }
}
