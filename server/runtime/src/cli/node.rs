//! `stoa node`: runs one node in this process.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use stoa_env::priority::Priority;
use stoa_env::{Clock, QuicTransport, RealClock, Transport};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{AddedConfig, Config};
use crate::process::{RealNode, WrapTransport};

/// How long the exit waits for the runtime's threads. A DNS lookup cannot be cancelled and may take much longer.
const RUNTIME_SHUTDOWN_LIMIT: Duration = Duration::from_secs(1);

/// Run a node until SIGTERM, SIGINT or a fatal error.
#[derive(Debug, Args)]
pub struct NodeCommand {
    /// Path to the node's configuration file.
    #[arg(long)]
    config: PathBuf,
    /// Exit immediately when standard input closes, so that the node does not outlive its parent process.
    #[arg(long, hide = true)]
    end_with_stdin: bool,
}

impl NodeCommand {
    /// Runs the node.
    pub fn run(self) -> anyhow::Result<u8> {
        self.run_with_transport(|_, transport| Ok(transport))
    }

    /// Runs the node with its outgoing transport wrapped by `wrap`. Benchmarks use this to inject network delays.
    pub fn run_with_transport<T: Transport>(
        self,
        wrap: impl FnOnce(&Config, QuicTransport) -> anyhow::Result<T>,
    ) -> anyhow::Result<u8> {
        self.run_with_clock(Arc::new(RealClock), wrap)
    }

    /// Like [`run_with_transport`](Self::run_with_transport), with a custom clock. Tests use this to inject clock skew.
    pub fn run_with_clock<T: Transport>(
        self,
        clock: Arc<dyn Clock>,
        wrap: impl FnOnce(&Config, QuicTransport) -> anyhow::Result<T>,
    ) -> anyhow::Result<u8> {
        self.run_boxed(clock, Box::new(|config, transport| wrap(config, transport).map(stoa_env::BoxedTransport::new)))
    }

    #[inline(never)]
    fn run_boxed(self, clock: Arc<dyn Clock>, wrap: WrapTransport<'_>) -> anyhow::Result<u8> {
        let (config, added) = Config::load_with_added(&self.config)?;
        crate::dev::check_not_copied(&self.config)?;
        if self.end_with_stdin {
            std::thread::spawn(|| {
                // Discard the input. A read error counts as end of input.
                let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
                std::process::exit(0);
            });
        } else if stoa_env::os::IS_PORTABLE {
            // The nodes of a local cluster, such as the demo's, need no such warning.
            tracing::warn!(target: "stoa::cli::node", "this build is for development only; run production nodes on Linux");
        }
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        // Queue a woken task instead of running it next. By its turn it has a larger batch of work, and the same step
        // of other Raft groups has warmed the instruction cache.
        #[cfg(tokio_unstable)]
        builder.disable_lifo_slot();
        if let Some(threads) = config.threads {
            builder.worker_threads(usize::from(threads));
        }
        Priority::reserve_for_reads();
        builder.on_thread_start(|| Priority::Runtime.apply());
        builder.on_thread_unpark(stoa_env::transport::ReadScheduler::note_wakeup);
        let runtime = builder.enable_all().build()?;
        let outcome = runtime.block_on(run(config, added, clock, wrap));
        runtime.shutdown_timeout(RUNTIME_SHUTDOWN_LIMIT);
        outcome
    }
}

async fn run(config: Config, added: AddedConfig, clock: Arc<dyn Clock>, wrap: WrapTransport<'_>) -> anyhow::Result<u8> {
    // Handlers come first: the kernel discards a signal to PID 1 that has none.
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut stop_requested = async || {
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let mut startup = Box::pin(RealNode::start(&config, &added, clock, wrap));
    let node = tokio::select! {
        biased;
        () = stop_requested() => {
            tracing::info!(target: "stoa::cli::node", "stopped by a signal during startup");
            // Disk threads may still be writing, so the data directory must stay locked until the process exits.
            std::mem::forget(startup);
            return Ok(0);
        }
        node = &mut startup => node?,
    };
    node.configure(&added);
    tracing::info!(target: "stoa::cli::node", node = config.node.0, zone = config.zone, listen = %config.listen, "node is serving");
    let fatal = tokio::select! {
        biased;
        why = node.wait_fatal() => Some(why),
        () = stop_requested() => None,
    };
    if fatal.is_none() {
        node.drain().await;
    }
    node.stop().await;
    match fatal {
        Some(why) => anyhow::bail!(why),
        None => Ok(0),
    }
}
