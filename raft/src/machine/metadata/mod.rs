//! Replication of the cluster metadata ([`stoa_cluster`]). [`MetadataMachine`] is the state machine of the metadata
//! group, and [`diff`] encodes changes for nodes that keep a copy.

pub mod diff;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use stoa_protocol::codec::{DecodeError, Wire};
use stoa_protocol::{ClusterId, LogIndex};
use tokio::sync::watch;

pub use stoa_cluster::{ClusterMetadata, MetadataCommand, command, consumers, moves, repartitions, state};

use crate::machine::{ApplyError, Machine, SnapshotPart};
use crate::snapshot::manifest::CHUNK_BYTES_MAX;
use crate::snapshot::{SnapshotChunk, SnapshotEnds};

/// The minimum size of every snapshot chunk but the last. Encoding one takes a few milliseconds.
const CHUNK_BYTES_MIN: usize = 1 << 20;

/// Applies log entries to the cluster metadata, and publishes each new version.
pub struct MetadataMachine {
    state: ClusterMetadata,
    /// The highest cluster version that this node supports.
    version_max: u32,
    publish: watch::Sender<Arc<ClusterMetadata>>,
}

impl MetadataMachine {
    /// Creates the state machine of a cluster that has not been bootstrapped, and a receiver for its future states.
    /// Commands and snapshots that need a cluster version above `version_max` halt the replica.
    pub fn new(cluster: ClusterId, version_max: u32) -> (Self, watch::Receiver<Arc<ClusterMetadata>>) {
        let state = ClusterMetadata::new(cluster);
        let (publish, watch) = watch::channel(Arc::new(state.clone()));
        (Self { state, version_max, publish }, watch)
    }

    /// Creates a standalone state machine with this state. Quorum recovery uses it to apply entries and to encode a
    /// snapshot outside Raft.
    pub(crate) fn of(state: &ClusterMetadata) -> Self {
        Self { state: state.clone(), ..Self::new(state.map.cluster, stoa_protocol::versions::SUPPORTED_VERSIONS.1).0 }
    }

    /// The applied state.
    pub fn state(&self) -> &ClusterMetadata {
        &self.state
    }

    fn check_supported(&self, version: u32) -> Result<(), DecodeError> {
        let max = self.version_max;
        match version <= max {
            true => Ok(()),
            false => Err(DecodeError::invalid("the cluster version", version, format_args!("up to {max}"))),
        }
    }

    fn publish(&self) {
        self.publish.send_replace(Arc::new(self.state.versioned()));
    }
}

impl Machine for MetadataMachine {
    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> Result<Bytes, ApplyError> {
        let command = MetadataCommand::from_bytes(command).map_err(ApplyError::Unreadable)?;
        self.check_supported(command.version()).map_err(ApplyError::Unreadable)?;
        if let MetadataCommand::ReportSources(report) = &command {
            // Progress reports from ingestion workers are frequent and cannot fail, so the state is not copied,
            // versioned or published.
            return Ok(self.state.record_progress(report).into());
        }
        if let MetadataCommand::ReportCounts((report, counts)) = &command {
            return Ok(self.state.record_counts(report, counts).into());
        }
        if let MetadataCommand::Record(record) = &command {
            // Status records of histories, training sets and exports are also applied in place. They can be rejected,
            // but a rejected record changes nothing.
            self.state.check_version(&command)?;
            return Ok(self.state.record(record)?.into());
        }
        // Apply to a copy, so that a failed command changes nothing. The copy shares the catalog with the original.
        let mut next = self.state.clone();
        let response = next.apply(&command)?;
        self.check_supported(next.cluster_version).map_err(ApplyError::Unreadable)?;
        if next != self.state {
            next.raise_version();
            next.check();
            self.state = next;
            self.publish();
        }
        Ok(response.into())
    }

    fn skip(&mut self, _index: LogIndex) {}

    fn snapshot(&self, _base: Option<&SnapshotEnds>) -> Box<dyn Iterator<Item = io::Result<SnapshotPart>> + Send> {
        let mut pieces = self.state.clone().pieces();
        let mut left = Vec::new();
        Box::new(std::iter::from_fn(move || {
            while left.len() < CHUNK_BYTES_MIN
                && let Some(piece) = pieces.next()
            {
                left.extend_from_slice(&piece);
            }
            let rest = left.split_off(left.len().min(CHUNK_BYTES_MAX));
            let chunk = Bytes::from(std::mem::replace(&mut left, rest));
            (!chunk.is_empty()).then_some(Ok(SnapshotPart::Chunk(chunk)))
        }))
    }

    fn restore(&mut self, chunks: Vec<SnapshotChunk>) -> io::Result<()> {
        let all = chunks.iter().map(|chunk| chunk.source.bytes()).collect::<Vec<_>>().concat();
        let bad = |why: String| {
            io::Error::new(io::ErrorKind::InvalidData, format!("cannot load the cluster metadata snapshot: {why}"))
        };
        let state = ClusterMetadata::from_bytes(&all).map_err(|error| bad(error.to_string()))?;
        if state.map.cluster != self.state.map.cluster {
            return Err(bad(format!("it belongs to cluster {}, not {}", state.map.cluster, self.state.map.cluster)));
        }
        self.check_supported(state.cluster_version).map_err(|error| bad(error.to_string()))?;
        self.state = state;
        self.publish();
        Ok(())
    }
}
