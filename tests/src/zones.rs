//! Network partitions between zones. Each zone and the clients have their own network namespace, connected by a router
//! namespace. The router can silently drop the packets from one zone to another, in one or both directions.
//!
//! Needs root and `ip` (iproute2). Nothing outside the namespaces is touched.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

use anyhow::{Context, ensure};
use stoa::local_cluster::{ZONES, ZoneHost};

/// The prefix of all namespace names. It is followed by the ID of the process that created them.
const PREFIX: &str = "stoa-test-";
/// The namespace of the test's clients, which belongs to no zone.
const CLIENTS: &str = "clients";
const ROUTER: &str = "router";

/// The namespaces of one test. They are removed on drop.
pub struct ZoneNetwork {
    prefix: String,
}

/// Why this machine cannot create network namespaces, or `None` if it can.
pub fn unavailable_reason() -> Option<String> {
    if !cfg!(target_os = "linux") || !rustix::process::geteuid().is_root() {
        return Some("network namespaces need Linux and root".into());
    }
    let probe = format!("{PREFIX}{}-probe", std::process::id());
    if let Err(error) = ip(&["netns", "add", &probe]) {
        return Some(format!("no network namespace can be made: {error:#}"));
    }
    ip(&["netns", "del", &probe]).err().map(|error| format!("a namespace cannot be removed: {error:#}"))
}

fn ip(args: &[&str]) -> anyhow::Result<String> {
    let output = Command::new("ip").args(args).output().context("running ip; it is in the package iproute2")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {}: {}", args.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The third octet of a namespace's subnet.
fn number(area: &str) -> u8 {
    ZONES.iter().position(|zone| *zone == area).map_or(100, |at| at as u8 + 1)
}

fn address(area: &str) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, number(area), 2)
}

impl ZoneNetwork {
    /// Creates the namespaces and the links between them.
    pub fn new() -> anyhow::Result<Self> {
        remove_stale()?;
        let network = Self { prefix: format!("{PREFIX}{}-", std::process::id()) };
        network.add(ROUTER)?;
        // Settings under /proc/sys/net belong to the namespace of the process that writes them.
        let forward = "echo 1 > /proc/sys/net/ipv4/ip_forward";
        ip(&["netns", "exec", &network.name(ROUTER), "sh", "-c", forward])?;
        for area in ZONES.into_iter().chain([CLIENTS]) {
            network.join(area).with_context(|| format!("the network of {area}"))?;
        }
        Ok(network)
    }

    fn name(&self, area: &str) -> String {
        format!("{}{area}", self.prefix)
    }

    fn add(&self, area: &str) -> anyhow::Result<()> {
        ip(&["netns", "add", &self.name(area)])?;
        ip(&["-n", &self.name(area), "link", "set", "lo", "up"]).map(drop)
    }

    /// Creates a namespace and links it to the router with a veth pair.
    fn join(&self, area: &str) -> anyhow::Result<()> {
        self.add(area)?;
        let (here, router, device) = (self.name(area), self.name(ROUTER), format!("to-{area}"));
        ip(&["-n", &here, "link", "add", "way", "type", "veth", "peer", "name", &device, "netns", &router])?;
        let gateway = Ipv4Addr::new(10, 77, number(area), 1).to_string();
        for (namespace, device, address) in
            [(&here, "way", address(area).to_string()), (&router, device.as_str(), gateway.clone())]
        {
            ip(&["-n", namespace, "addr", "add", &format!("{address}/24"), "dev", device])?;
            ip(&["-n", namespace, "link", "set", device, "up"])?;
        }
        ip(&["-n", &here, "route", "add", "default", "via", &gateway]).map(drop)
    }

    /// The address and launch command of each zone's nodes.
    pub fn places(&self) -> BTreeMap<String, ZoneHost> {
        let place = |zone: &str| {
            let launch = ["ip", "netns", "exec", &self.name(zone)].map(str::to_owned).to_vec();
            (zone.to_owned(), ZoneHost { ip: IpAddr::V4(address(zone)), launch })
        };
        ZONES.into_iter().map(place).collect()
    }

    /// Moves the calling thread into the clients' namespace, which can always reach every zone.
    pub fn enter(&self) -> anyhow::Result<()> {
        let file = std::fs::File::open(format!("/run/netns/{}", self.name(CLIENTS)))?;
        enter_namespace(&file)
    }

    /// Drops all packets from one zone to another.
    pub fn block(&self, from: &str, to: &str) -> anyhow::Result<()> {
        let (from, to) = (address(from).to_string(), address(to).to_string());
        ip(&["-n", &self.name(ROUTER), "rule", "add", "from", &from, "to", &to, "priority", "100", "blackhole"])
            .map(drop)
    }

    /// Drops all packets between two zones, in both directions.
    pub fn disconnect(&self, one: &str, other: &str) -> anyhow::Result<()> {
        self.block(one, other)?;
        self.block(other, one)
    }

    /// Restores all links.
    pub fn heal(&self) -> anyhow::Result<()> {
        let router = self.name(ROUTER);
        while ip(&["-n", &router, "rule", "show", "priority", "100"])?.contains("blackhole") {
            ip(&["-n", &router, "rule", "del", "priority", "100"])?;
        }
        Ok(())
    }
}

impl Drop for ZoneNetwork {
    fn drop(&mut self) {
        if let Err(error) = remove(|name| name.starts_with(&self.prefix)) {
            eprintln!("{error:#}");
        }
    }
}

#[cfg(target_os = "linux")]
fn enter_namespace(file: &std::fs::File) -> anyhow::Result<()> {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    Ok(move_into_link_name_space(std::os::fd::AsFd::as_fd(file), Some(LinkNameSpaceType::Network))?)
}

#[cfg(not(target_os = "linux"))]
fn enter_namespace(_file: &std::fs::File) -> anyhow::Result<()> {
    anyhow::bail!("network namespaces need Linux")
}

/// Removes the namespaces of test processes that no longer exist.
fn remove_stale() -> anyhow::Result<()> {
    remove(|name| {
        let creator = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        creator.is_some_and(|id| !std::path::Path::new("/proc").join(id).exists())
    })
}

fn remove(which: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    let list = ip(&["netns", "list"])?;
    let names = list.lines().filter_map(|line| line.split_whitespace().next()).filter(|name| which(name));
    names.into_iter().try_for_each(|name| ip(&["netns", "del", name]).map(drop))
}
