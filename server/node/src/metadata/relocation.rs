//! Changes the paths in the metadata of a development cluster that was moved or copied. Only the node's own process can
//! ask for this, so there is no operation for it.

use serde_json::json;
use stoa_catalog::{Principal, Relocation};
use stoa_protocol::ErrorBody;
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::{Attempt, Metadata};
use crate::context::PEER_TIMEOUT;

impl Metadata {
    pub(crate) async fn committed_metadata(&self) -> Result<ClusterMetadata, ErrorBody> {
        self.read_metadata(PEER_TIMEOUT, |machine| machine.state().clone()).await
    }

    pub(crate) async fn mark_copy(&self, copy: u64) -> Result<(), ErrorBody> {
        let (command, attempt) = (MetadataCommand::MarkCopy(copy), Attempt { timeout: PEER_TIMEOUT, id: None });
        self.change_audited(&Principal::Node, "relocate files", json!({"copy": true}), command, attempt).await.map(drop)
    }

    pub(crate) async fn relocate(&self, relocation: Relocation) -> Result<(), ErrorBody> {
        let (details, attempt) = (json!({"paths": relocation.paths}), Attempt { timeout: PEER_TIMEOUT, id: None });
        let command = MetadataCommand::Relocate(relocation);
        self.change_audited(&Principal::Node, "relocate files", details, command, attempt).await.map(drop)
    }
}
