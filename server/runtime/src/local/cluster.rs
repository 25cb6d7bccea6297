//! A cluster of real node processes on this machine, each with its own sockets, certificates and files. The demo, tests
//! and benchmarks use it. No node outlives the process that started it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};
use stoa_client::Client;
use stoa_env::{Clock, Credentials, Entropy, OsEntropy, QuicTransport, RealClock};
use stoa_protocol::ClusterId;
use stoa_raft::wal::WalOptions;
use tokio::process::{Child, ChildStdin, Command};

use crate::local::port::Port;

/// The default zones. A cluster needs three.
pub const ZONES: [&str; 3] = ["a", "b", "c"];
/// The number of initial members of the metadata group, one per zone.
const INITIAL_MEMBERS: usize = 3;
/// The number of lines of each node's log that [`LocalCluster::log_tails`] returns.
const LAST_LINES: usize = 5;

/// The size and settings of a local cluster.
#[derive(Debug, Clone)]
pub struct LocalClusterOptions {
    /// The cluster's name, which must be a valid Stoa name. It also appears in the directory name.
    pub name: String,
    /// The binary to run. It must have the `node` subcommand.
    pub program: PathBuf,
    /// The zones, three or more.
    pub zones: Vec<String>,
    /// The number of nodes per zone.
    pub nodes_per_zone: usize,
    /// The number of partitions in the default set.
    pub partitions: u64,
    /// Extra lines for each node's configuration file.
    pub config: String,
    /// The project that clients act for.
    pub project: String,
    /// Whether the files are kept afterward.
    pub files: Files,
    /// Where each zone's nodes run. Default: on loopback in this process's network namespace.
    pub places: BTreeMap<String, ZoneHost>,
}

/// The address of a zone's nodes, and the command that launches them.
#[derive(Debug, Clone)]
pub struct ZoneHost {
    /// The address on which they listen.
    pub ip: IpAddr,
    /// A command prefix such as `ip netns exec NAME`. It must `exec` the node instead of forking it, so that signals
    /// reach the node.
    pub launch: Vec<String>,
}

impl Default for ZoneHost {
    fn default() -> Self {
        Self { ip: Ipv4Addr::LOCALHOST.into(), launch: Vec::new() }
    }
}

impl LocalClusterOptions {
    /// The defaults: one single-threaded node in each of [`ZONES`], 8 partitions, and files removed afterward.
    pub fn new(name: &str, program: impl Into<PathBuf>) -> Self {
        Self {
            name: name.to_owned(),
            program: program.into(),
            zones: ZONES.map(str::to_owned).to_vec(),
            nodes_per_zone: 1,
            partitions: 8,
            config: "threads: 1\n".to_owned(),
            project: "shop".to_owned(),
            files: Files::Remove,
            places: BTreeMap::new(),
        }
    }

    fn host(&self, zone: &str) -> ZoneHost {
        self.places.get(zone).cloned().unwrap_or_default()
    }
}

/// What happens to a cluster's files when it is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Files {
    /// They are deleted.
    Remove,
    /// They are kept, and their path is printed to standard error.
    Keep,
}

struct Member {
    node: u64,
    zone: String,
    addr: SocketAddr,
    _port: Port,
    config: PathBuf,
    log: PathBuf,
    process: Option<Child>,
    /// The write end of the node's standard input; the node exits when it closes. It is stored separately because
    /// waiting for a `Child` closes its input.
    parent_pipe: Option<ChildStdin>,
}

/// The processes and their directory.
pub struct LocalCluster {
    options: LocalClusterOptions,
    dir: tempfile::TempDir,
    id: ClusterId,
    members: Vec<Member>,
    /// Their ports stay reserved, because other nodes may still send to them.
    retired: Vec<Member>,
    node_args: Vec<OsString>,
}

impl LocalCluster {
    /// Starts all nodes and waits until a client finds the partitions.
    pub async fn start(options: LocalClusterOptions, limit: Duration) -> anyhow::Result<Self> {
        let mut cluster = Self::prepare(options)?;
        cluster.start_all(limit).await?;
        Ok(cluster)
    }

    /// Creates the directory and configuration files and reserves the ports, without starting any node.
    pub fn prepare(options: LocalClusterOptions) -> anyhow::Result<Self> {
        if stoa_env::os::IS_PORTABLE {
            // This process has the clients of all nodes, and macOS allows it 256 files.
            stoa_env::os::raise_open_files_limit();
        }
        let mut dir = tempfile::Builder::new().prefix(&format!("stoa-{}-", options.name)).tempdir()?;
        if options.files == Files::Keep {
            dir.disable_cleanup(true);
            eprintln!("the cluster's files are in {}", dir.path().display());
        }
        let zones = options.zones.iter().cycle().take(options.zones.len() * options.nodes_per_zone);
        let members = (1..).zip(zones).map(|(node, zone)| member(dir.path(), &options, node, zone));
        let (id, members) = (ClusterId(OsEntropy.next_u128()), members.collect::<anyhow::Result<_>>()?);
        let cluster = Self { id, members, retired: Vec::new(), dir, options, node_args: Vec::new() };
        cluster.members.iter().try_for_each(|member| cluster.write_config(member, [1, 2, 3]))?;
        Ok(cluster)
    }

    /// Sets extra arguments after `node` for processes started from now on, for a binary with more options than `stoa`.
    pub fn set_node_args(&mut self, args: impl IntoIterator<Item = OsString>) {
        self.node_args = args.into_iter().collect();
    }

    /// Sets the binary for processes started from now on, to build a mixed-version cluster.
    pub fn set_program(&mut self, program: impl Into<PathBuf>) {
        self.options.program = program.into();
    }

    /// Starts all nodes of a cluster that was prepared, and waits until a client finds the partitions.
    pub async fn start_all(&mut self, limit: Duration) -> anyhow::Result<()> {
        for at in 0..self.members.len() {
            self.spawn(at)?;
        }
        let start = RealClock.boot();
        loop {
            let error = match self.client(&self.options.zones[0]).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            self.check_running()?;
            if RealClock.boot().since(start) > limit {
                let context = format!("the cluster was not formed within {limit:?}");
                return Err(error.context(format!(
                    "{context}{}\n{}",
                    disk_space_hint(self.dir.path(), self.members.len()),
                    self.log_tails()
                )));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Fails with the log tails if a node has exited, because further waiting cannot help.
    fn check_running(&mut self) -> anyhow::Result<()> {
        for at in 0..self.members.len() {
            let Some(process) = &mut self.members[at].process else { continue };
            if let Some(status) = process.try_wait()? {
                bail!("node {} exited with {status}\n{}", self.members[at].node, self.log_tails());
            }
        }
        Ok(())
    }

    fn write_config(&self, member: &Member, root: [u64; INITIAL_MEMBERS]) -> anyhow::Result<()> {
        let LocalClusterOptions { name, partitions, config, zones, nodes_per_zone, .. } = &self.options;
        let root = self.retired.iter().chain(&self.members).filter(|member| root.contains(&member.node));
        let root: String =
            root.map(|m| format!("  - {{node: {}, zone: {}, addr: \"{}\"}}\n", m.node, m.zone, m.addr)).collect();
        let (Member { node, zone, addr, config: file, .. }, cluster) = (member, self.id);
        let text = format!(
            "cluster: {{name: {name}, id: \"{cluster}\"}}\nnode: {node}\nzone: {zone}\nlisten: \"{addr}\"\n\
             data_dir: node-{node}\ntls: {{dir: certs, create: true}}\nroot:\n{root}\
             bootstrap: {{partitions: {partitions}, nodes: {}}}\n{config}",
            zones.len() * nodes_per_zone
        );
        Ok(std::fs::write(file, text)?)
    }

    /// Starts a new node and returns its ID. Its configuration lists the given nodes, which may be retired, as `root`.
    pub fn add_node(&mut self, zone: &str, root: [u64; INITIAL_MEMBERS]) -> anyhow::Result<u64> {
        let node = (self.members.len() + self.retired.len()) as u64 + 1;
        let member = member(self.dir(), &self.options, node, zone)?;
        self.write_config(&member, root)?;
        self.members.push(member);
        self.start_node(node)?;
        Ok(node)
    }

    /// Kills a node permanently, and drops it from [`Self::nodes`] and [`Self::seeds`]. The other nodes are not
    /// notified.
    pub async fn retire(&mut self, node: u64) -> anyhow::Result<()> {
        self.kill(&[node]).await?;
        let member = self.members.remove(self.at(node)?);
        self.retired.push(member);
        Ok(())
    }

    fn spawn(&mut self, at: usize) -> anyhow::Result<()> {
        let member = &mut self.members[at];
        let log = std::fs::File::options().create(true).append(true).open(&member.log)?;
        // Standard input is an unused pipe. It closes when this process exits, which stops the node.
        let mut line = self.options.host(&member.zone).launch;
        line.push(self.options.program.to_str().context("the path of the binary is not valid UTF-8")?.to_owned());
        let mut process = Command::new(&line[0])
            .args(&line[1..])
            .args(["node", "--end-with-stdin", "--config"])
            .arg(&member.config)
            .args(&self.node_args)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting node {}", member.node))?;
        member.parent_pipe = process.stdin.take();
        member.process = Some(process);
        Ok(())
    }

    /// A client in a zone.
    pub async fn client(&self, zone: &str) -> anyhow::Result<Client<QuicTransport>> {
        Ok(Client::connect(self.seeds(), zone, &self.options.project, self.client_credentials()?).await?)
    }

    /// The credentials of the client `app`.
    pub fn client_credentials(&self) -> anyhow::Result<Credentials> {
        let file = |name: &str| self.certs().join(name);
        let (ca, cert, key) = (file("ca.pem"), file("client-app.pem"), file("client-app.key"));
        Ok(Credentials::from_pem_files(&ca, &cert, &key, RealClock.wall())?)
    }

    /// The options that the cluster was created with.
    pub fn options(&self) -> &LocalClusterOptions {
        &self.options
    }

    /// The directory with all of the cluster's files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The directory with the certificates.
    pub fn certs(&self) -> PathBuf {
        self.dir().join("certs")
    }

    /// The addresses of all nodes.
    pub fn seeds(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.addr).collect()
    }

    /// The IDs of all nodes, in ascending order.
    pub fn nodes(&self) -> Vec<u64> {
        self.members.iter().map(|member| member.node).collect()
    }

    /// Where a node listens.
    pub fn addr(&self, node: u64) -> anyhow::Result<SocketAddr> {
        Ok(self.members[self.at(node)?].addr)
    }

    /// The zone of a node.
    pub fn zone(&self, node: u64) -> anyhow::Result<&str> {
        Ok(&self.members[self.at(node)?].zone)
    }

    /// The path of a node's configuration file.
    pub fn config(&self, node: u64) -> anyhow::Result<&Path> {
        Ok(&self.members[self.at(node)?].config)
    }

    /// A node's data directory.
    pub fn data_dir(&self, node: u64) -> PathBuf {
        self.dir().join(format!("node-{node}"))
    }

    /// Everything that a node has written to standard error, across restarts.
    pub fn log(&self, node: u64) -> anyhow::Result<String> {
        Ok(std::fs::read_to_string(&self.members[self.at(node)?].log)?)
    }

    /// The HTTP address from a node's latest start.
    pub fn http(&self, node: u64) -> anyhow::Result<SocketAddr> {
        let log = self.log(node)?;
        let line = log.lines().rfind(|line| line.contains("the HTTP port is open"));
        Ok(line
            .and_then(|line| line.split_once("://"))
            .with_context(|| format!("node {node} has not opened an HTTP port"))?
            .1
            .parse()?)
    }

    fn at(&self, node: u64) -> anyhow::Result<usize> {
        let at = self.members.iter().position(|member| member.node == node);
        at.with_context(|| format!("the cluster has no node {node}; it has {:?}", self.nodes()))
    }

    /// Kills nodes simultaneously with SIGKILL.
    pub async fn kill(&mut self, nodes: &[u64]) -> anyhow::Result<()> {
        // Send all signals before waiting, so that the nodes die together.
        for &node in nodes {
            let at = self.at(node)?;
            if let Some(process) = &mut self.members[at].process {
                process.start_kill()?;
            }
        }
        for &node in nodes {
            let at = self.at(node)?;
            if let Some(mut process) = self.members[at].process.take() {
                process.wait().await?;
            }
        }
        Ok(())
    }

    /// Restarts a node that was killed or has exited.
    pub fn start_node(&mut self, node: u64) -> anyhow::Result<()> {
        let at = self.at(node)?;
        self.spawn(at)
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub async fn terminate(&mut self, node: u64, limit: Duration) -> anyhow::Result<ExitStatus> {
        self.signal(node, Signal::TERM)?;
        self.wait_for_exit(node, limit).await
    }

    /// Freezes a node with SIGSTOP. Its sockets keep receiving data.
    pub fn pause(&self, node: u64) -> anyhow::Result<()> {
        self.signal(node, Signal::STOP)
    }

    /// Resumes a paused node with SIGCONT.
    pub fn resume(&self, node: u64) -> anyhow::Result<()> {
        self.signal(node, Signal::CONT)
    }

    /// A node's process ID.
    pub fn process_id(&self, node: u64) -> anyhow::Result<u32> {
        let id = self.members[self.at(node)?].process.as_ref().and_then(Child::id);
        id.with_context(|| format!("node {node} is not running"))
    }

    fn signal(&self, node: u64, signal: Signal) -> anyhow::Result<()> {
        let id = Pid::from_raw(self.process_id(node)? as i32).context("invalid process ID")?;
        Ok(kill_process(id, signal)?)
    }

    /// Whether a node's process is running.
    pub fn is_running(&mut self, node: u64) -> anyhow::Result<bool> {
        let at = self.at(node)?;
        let Some(process) = &mut self.members[at].process else { return Ok(false) };
        Ok(process.try_wait()?.is_none())
    }

    /// Waits for a node to exit, without signaling it.
    pub async fn wait_for_exit(&mut self, node: u64, limit: Duration) -> anyhow::Result<ExitStatus> {
        let at = self.at(node)?;
        let Some(process) = &mut self.members[at].process else { bail!("node {node} is not running") };
        let status = tokio::time::timeout(limit, process.wait()).await;
        let status = status.with_context(|| format!("node {node} did not exit within {limit:?}"))??;
        self.members[at].process = None;
        Ok(status)
    }

    /// Kills all nodes of a zone with SIGKILL.
    pub async fn kill_zone(&mut self, zone: &str) -> anyhow::Result<()> {
        self.kill(&self.nodes_in(zone)).await
    }

    /// Starts the processes of a zone again.
    pub fn start_zone(&mut self, zone: &str) -> anyhow::Result<()> {
        self.nodes_in(zone).into_iter().try_for_each(|node| self.start_node(node))
    }

    fn nodes_in(&self, zone: &str) -> Vec<u64> {
        self.members.iter().filter(|member| member.zone == zone).map(|member| member.node).collect()
    }

    /// The last lines of each node's log.
    pub fn log_tails(&self) -> String {
        let mut out = String::new();
        for member in &self.members {
            let text = std::fs::read_to_string(&member.log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().rev().take(LAST_LINES).collect();
            out += &format!("--- node {} in zone {}\n", member.node, member.zone);
            lines.iter().rev().for_each(|line| out += &format!("{line}\n"));
        }
        out
    }

    /// Kills all nodes.
    pub async fn stop(&mut self) {
        for member in &mut self.members {
            if let Some(mut process) = member.process.take() {
                // No graceful shutdown is needed. Killing fails only if the process has already exited.
                let _ = process.kill().await;
            }
        }
    }
}

/// A suffix for an error message if the disk of `dir` cannot hold the nodes' reserved space, or else an empty string.
/// Without its reserve a node accepts no writes, so the cluster cannot form.
pub fn disk_space_hint(dir: &Path, nodes: usize) -> String {
    let free = rustix::fs::statvfs(dir).map_or(u64::MAX, |found| found.f_bavail * found.f_frsize);
    let reserve = WalOptions::default().reserve_bytes * nodes as u64;
    match free < reserve {
        true => format!(
            ": the disk that holds {} has {} MiB free, but {nodes} nodes reserve {} MiB; free up space or use another \
             disk",
            dir.display(),
            free >> 20,
            reserve >> 20
        ),
        false => String::new(),
    }
}

fn member(dir: &Path, options: &LocalClusterOptions, node: u64, zone: &str) -> anyhow::Result<Member> {
    let port = Port::free()?;
    Ok(Member {
        node,
        zone: zone.to_owned(),
        addr: SocketAddr::new(options.host(zone).ip, port.number()),
        _port: port,
        config: dir.join(format!("node-{node}.yaml")),
        log: dir.join(format!("node-{node}.log")),
        process: None,
        parent_pipe: None,
    })
}
