//! `stoa dev`: a development cluster of three nodes in three zones.
//!
//! The nodes are the same as those of `stoa node`, each with its own sockets, certificates and files. They share this
//! process so that one Ctrl-C stops them all. To see a zone failure, use `stoa demo`.
//!
//! The archiver and the Kafka worker are other programs, so each is a child process that a [`Service`] keeps running.

mod archiver;
mod service;
mod settling;
mod tied_child;

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use futures_util::future::{join_all, select_all, try_join_all};
use stoa_client::Client;
use stoa_env::{Address, Clock, RealClock};
use stoa_runtime::cli::Connect;
use stoa_runtime::config::{Config, HttpConfig};
use stoa_runtime::dev::{DIR, DataDir, DataDirError, DevNode, HISTORY_DIR, Place, is_settled};
use stoa_runtime::local_cluster::disk_space_hint;

use self::service::Service;
use crate::common::python;
use crate::common::terminal::{print_text, shell_quote};
use crate::kafka::ingest;

/// How long the cluster may take to start responding.
const FORM_LIMIT: Duration = Duration::from_secs(60);
/// The pause between connection attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);
const HTTP_PORT: u16 = 8080;
/// Appears in the data directory once the cluster responds, with the console URL and the worker's brokers.
/// `stoa.local()` waits for it.
const READY_FILE: &str = "dev-ready.json";
const WORKER_LOG_FILE: &str = "ingest.log";

/// Run a local cluster until Ctrl-C. Data is kept between runs.
#[derive(Debug, Args)]
pub struct DevCommand {
    /// Data directory. Other commands run in the same working directory find the default automatically.
    #[arg(long, default_value = DIR)]
    dir: PathBuf,
    /// Also run the archiver, which history and training sets need. It writes to stoa-history in the data directory.
    /// Needs the Python package with its `offline` extra.
    #[arg(long)]
    all: bool,
    /// Also run a Kafka worker for these brokers, separated by commas. Like `stoa ingest`, it reads
    /// STOA_SCHEMA_REGISTRY and STOA_KAFKA_CONFIG.
    #[arg(long, value_name = "HOST:PORT", value_parser = NonEmptyStringValueParser::new())]
    brokers: Option<String>,
    /// Delete the cluster's data and start from scratch. With --all, delete its history too.
    #[arg(long)]
    fresh: bool,
    /// Loopback port for the console and REST API. Default: 8080, or a free port if 8080 is in use.
    #[arg(long, value_name = "PORT")]
    http: Option<u16>,
    /// Require an API key on the HTTP port. Otherwise every local user has full access to projects that have no access
    /// rules.
    #[arg(long)]
    no_guests: bool,
    /// Run only the archiver, for `stoa.local()` when it finds a running cluster without one.
    #[arg(long, hide = true, conflicts_with_all = ["all", "brokers", "fresh"])]
    attach_archiver: bool,
    /// Only prepare a directory that was moved or copied, for the `stoa dev` that has locked it.
    #[arg(long, hide = true, conflicts_with_all = ["all", "brokers", "fresh", "attach_archiver"])]
    settle: bool,
}

impl DevCommand {
    /// Runs the cluster until a signal or a fatal error.
    pub async fn run(self) -> anyhow::Result<u8> {
        if self.attach_archiver {
            return archiver::attach(&self.dir).await.map(|()| 0);
        }
        if self.settle {
            return Box::pin(settling::run(&self.dir)).await.map(|()| 0);
        }
        // A missing program is reported before anything is created or deleted.
        if self.all {
            python::check_offline_extra().context("cannot start the archiver")?;
        }
        if self.brokers.is_some() {
            ingest::check_installed().context("cannot start the Kafka worker")?;
        }
        let lock = DataDir::lock(&self.dir).map_err(|error| match error {
            DataDirError::InUse { holder, .. } => anyhow::anyhow!(
                "a cluster is already running in {} (process {holder}); use it from another terminal, or stop it \
                 with Ctrl-C",
                self.dir.display()
            ),
            other => other.into(),
        })?;
        _ = std::fs::remove_file(self.dir.join(READY_FILE));
        lock.write_pid();
        let archive_lock = if self.all { Some(archiver::lock(&self.dir).await?) } else { None };
        if self.fresh {
            if self.all {
                archiver::clear(&self.dir)?;
            }
            Place::clear(&self.dir)?;
        }
        let found = Place::open(&self.dir)?;
        let is_new = found.is_none();
        let mut place = found.map_or_else(|| Place::create(&self.dir), Ok)?;
        if !is_settled(&place) {
            // The child has printed its error.
            if !settling::run_child(&self.dir).await?.success() {
                return Ok(1);
            }
            place = Place::open(&self.dir)?.context("the cluster's files have disappeared")?;
        }
        let archiver = archive_lock.map(|lock| archiver::service(&place, lock.into()));
        let worker = self.brokers.as_deref().map(|brokers| kafka_worker(&place, brokers));
        let mut services = archiver.into_iter().chain(worker).collect::<anyhow::Result<Vec<_>>>()?;
        let starts = place
            .nodes
            .iter()
            .map(|config| async { self.start(config).await.with_context(|| format!("starting node {}", config.node)) });
        let nodes = try_join_all(starts).await?;
        let outcome = tokio::select! {
            biased;
            outcome = self.serve(&place, &nodes, &mut services, is_new) => outcome,
            signal = shutdown_signal() => signal,
        };
        // The services need the nodes for their last commits.
        join_all(services.into_iter().map(Service::stop)).await;
        join_all(nodes.into_iter().map(DevNode::stop)).await;
        outcome.map(|()| 0)
    }

    /// Starts one node. The first node also serves HTTP, unless its configuration already has an `http` section.
    async fn start(&self, config: &Config) -> anyhow::Result<DevNode> {
        let on = |port| async move {
            let listen = (Ipv4Addr::LOCALHOST, port).into();
            let http = HttpConfig {
                listen,
                tls: None,
                guests: !self.no_guests,
                open_metrics: None,
                metrics_readers: None,
                drain_s: 0,
                login: None,
                rondb: false,
            };
            let config =
                Config { http: config.http.clone().or((config.node.0 == 1).then_some(http)), ..config.clone() };
            DevNode::start(&config).await
        };
        match on(self.http.unwrap_or(HTTP_PORT)).await {
            Err(error) if error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::AddrInUse) => {
                match self.http {
                    Some(_) => Err(error.context("a port is in use; if it is that of --http, choose another")),
                    None => on(0).await,
                }
            }
            started => started,
        }
    }

    /// Waits for the cluster, announces that it is ready, and watches the nodes and services. Returns only on failure.
    async fn serve(
        &self,
        place: &Place,
        nodes: &[DevNode],
        services: &mut [Service],
        is_new: bool,
    ) -> anyhow::Result<()> {
        let fatal = async { select_all(nodes.iter().map(DevNode::wait_fatal)).await.0 };
        let ready = async {
            wait_until_ready(place).await?;
            let start = RealClock.boot();
            // Past the limit, `stoa status` can tell what is missing.
            while !nodes.iter().all(DevNode::is_ready) && RealClock.boot().since(start) < FORM_LIMIT {
                tokio::time::sleep(CONNECT_INTERVAL).await;
            }
            self.write_ready_file(nodes[0].url()).with_context(|| format!("writing {READY_FILE}"))?;
            print_text(&self.next_steps(place, nodes[0].url(), is_new))?;
            join_all(services.iter_mut().map(Service::supervise)).await;
            std::future::pending::<anyhow::Result<()>>().await
        };
        tokio::select! {
            biased;
            why = fatal => bail!(why),
            failed = ready => failed,
        }
    }

    fn write_ready_file(&self, console: Option<String>) -> io::Result<()> {
        let partial = self.dir.join(READY_FILE).with_extension("partial");
        std::fs::write(&partial, serde_json::json!({"console": console, "brokers": self.brokers}).to_string())?;
        std::fs::rename(partial, self.dir.join(READY_FILE))
    }

    /// The startup message, with commands that the user can copy.
    fn next_steps(&self, place: &Place, url: Option<String>, is_new: bool) -> String {
        let (dir, seeds) = (place.dir.display(), place.seeds());
        let addrs: Vec<String> = seeds.iter().map(ToString::to_string).collect();
        let mut text = format!("Three nodes in three zones run here ({}); their data is in {dir}.\n", addrs.join(", "));
        text.extend(url.map(|url| format!("The console is at {url} and the REST API at {url}/docs\n")));
        if self.all {
            let (history, log) = (HISTORY_DIR, archiver::LOG_FILE);
            text += &format!(
                "The archiver copies feature groups with `history: true` to {dir}/{history}; its log is {dir}/{log}.\n"
            );
        }
        if let Some(brokers) = &self.brokers {
            text += &format!("The Kafka worker reads from {brokers}; its log is {dir}/{WORKER_LOG_FILE}.\n");
        }
        let other = if place.dir == Path::new(DIR) { String::new() } else { export_line(place) };
        if is_new {
            let dir = shell_quote(&place.dir);
            text += &format!(
                "\nIn another terminal, in this directory:\n\n{other}  \
                 stoa apply -f {dir}/example/shop.yaml\n  \
                 stoa load shop/products@1 {dir}/example/products.csv\n  \
                 stoa get shop/rank@1 product_id=1,2,3\n"
            );
        } else {
            text += &format!("\nIn another terminal, in this directory:\n\n{other}  stoa list\n  stoa status\n");
        }
        let all = if self.all { " --all" } else { "" };
        text + &format!("\nCtrl-C stops the cluster and keeps its data; `stoa dev{all} --fresh` starts from scratch.")
    }
}

fn kafka_worker(place: &Place, brokers: &str) -> anyhow::Result<Service> {
    Service::new("the Kafka worker", ingest::worker(admin(place), brokers, "local")?, place.dir.join(WORKER_LOG_FILE))
}

/// How the services connect, whichever cluster and identity the environment names.
fn admin(place: &Place) -> Connect {
    Connect {
        seeds: place.seeds().into_iter().map(Address::from).collect(),
        zone: place.zone().to_owned(),
        certs: Some(place.certs()),
        principal: "admin".to_owned(),
        project: String::new(),
        api_key: None,
        token: None,
    }
}

async fn shutdown_signal() -> anyhow::Result<()> {
    let mut term = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        biased;
        _ = term.recv() => {}
        outcome = tokio::signal::ctrl_c() => outcome?,
    }
    Ok(())
}

async fn wait_until_ready(place: &Place) -> anyhow::Result<()> {
    let credentials = stoa_client::credentials(place.certs(), "admin")?;
    let start = RealClock.boot();
    loop {
        let Err(error) = Client::connect(place.seeds(), place.zone(), "", credentials.clone()).await else {
            return Ok(());
        };
        if RealClock.boot().since(start) > FORM_LIMIT {
            let hint = disk_space_hint(&place.dir, place.nodes.len());
            return Err(error).with_context(|| format!("the cluster did not respond within {FORM_LIMIT:?}{hint}"));
        }
        tokio::time::sleep(CONNECT_INTERVAL).await;
    }
}

/// Commands only look for a cluster in the default directory, so any other needs environment variables.
fn export_line(place: &Place) -> String {
    let seeds: Vec<String> = place.seeds().iter().map(ToString::to_string).collect();
    format!("  export STOA_CERTS={} STOA_SEEDS={}\n", shell_quote(&place.certs()), seeds.join(","))
}
