//! A node that runs inside the calling process.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use futures_util::future::LocalBoxFuture;
use stoa_catalog::Relocation;
use stoa_env::{BoxedTransport, RealClock};
use stoa_protocol::ErrorBody;
use stoa_raft::metadata::ClusterMetadata;

use super::transport::ConfiguredTransport;
use crate::config::{AddedConfig, Config, TlsConfig};
use crate::process::RealNode;

/// A running in-process node. Its futures are boxed so that they are compiled here and not again in each calling crate.
pub struct DevNode(RealNode);

impl DevNode {
    /// Starts the node.
    #[inline(never)]
    pub fn start(config: &Config) -> LocalBoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(async { Self::start_with(config, AddedConfig::from_env().map_err(anyhow::Error::msg)?).await })
    }

    /// Starts the node with the CA in `certs`, so that no client reaches it. It uses none of the destinations and other
    /// clusters that its metadata names.
    pub(super) async fn start_isolated(config: &Config, certs: &Path) -> anyhow::Result<Self> {
        let tls = TlsConfig::Dir { dir: certs.to_owned(), create: true };
        let config = Config { tls, http: None, ..config.clone() };
        let added = AddedConfig { is_isolated: true, ..AddedConfig::from_env().map_err(anyhow::Error::msg)? };
        Box::pin(Self::start_with(&config, added)).await.with_context(|| format!("starting node {}", config.node))
    }

    async fn start_with(config: &Config, mut added: AddedConfig) -> anyhow::Result<Self> {
        added.external_record.is_optional = true;
        let wrap = Box::new(|config: &Config, real| Ok(BoxedTransport::new(ConfiguredTransport::new(config, real))));
        let real = RealNode::start(config, &added, Arc::new(RealClock), wrap).await?;
        real.node.follow_clock_jumps();
        Ok(Self(real))
    }

    /// The metadata, if this node leads its group.
    pub(super) async fn metadata(&self) -> Result<ClusterMetadata, ErrorBody> {
        self.0.node.committed_metadata().await
    }

    /// Changes the paths in the metadata, if this node leads its group.
    pub(super) async fn relocate(&self, relocation: Relocation) -> Result<(), ErrorBody> {
        self.0.node.relocate(relocation).await
    }

    /// Tells the cluster from its original, if this node leads the metadata group.
    pub(super) async fn mark_copy(&self, copy: u64) -> Result<(), ErrorBody> {
        self.0.node.mark_copy(copy).await
    }

    /// Whether it serves clients, and gives them its current address. After a start, they wait for a limited time while
    /// the cluster reads its backups.
    pub fn is_ready(&self) -> bool {
        let (node, info) = (&self.0.node, self.0.node.info());
        node.check_compared().is_ok() && node.state().map.node(info.id).is_some_and(|known| known.addr == info.addr)
    }

    /// The URL of its HTTP port, if it has one.
    pub fn url(&self) -> Option<String> {
        self.0.url()
    }

    /// Waits for a fatal error and returns its description.
    #[inline(never)]
    pub fn wait_fatal(&self) -> LocalBoxFuture<'_, String> {
        Box::pin(self.0.wait_fatal())
    }

    /// Shuts the node down.
    #[inline(never)]
    pub fn stop(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.0.stop())
    }
}
