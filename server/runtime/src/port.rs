//! Ports for nodes of clusters that share this machine.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use anyhow::Context;
use stoa_env::{Entropy, OsEntropy};

/// Ports of nodes lie below those that Linux hands out by itself (32,768 and up): while a node is down, no client's
/// socket may take its port.
const PORTS: Range<u16> = 10_000..32_000;
/// Ports tried for one node.
const ATTEMPTS: usize = 100;

/// A port that no other `Port` of any process gets while this one lives, even if nobody listens there.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// Holds an abstract name. Like the port, that is of one network namespace and ends with its process.
    _claim: UnixDatagram,
}

impl Port {
    /// Claims one that is free for UDP and TCP.
    pub fn free() -> anyhow::Result<Self> {
        let any = || Self::claim(PORTS.start + (OsEntropy.next_u64() % PORTS.len() as u64) as u16);
        let found = (1..ATTEMPTS).find_map(|_| any().ok()).map_or_else(any, Ok);
        found.with_context(|| format!("none of {ATTEMPTS} ports in {PORTS:?} is free; last error"))
    }

    /// Its number.
    pub fn number(&self) -> u16 {
        self.number
    }

    pub(crate) fn claim(number: u16) -> io::Result<Self> {
        let claim = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("stoa-port-{number}"))?)?;
        UdpSocket::bind((Ipv4Addr::LOCALHOST, number))?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, number))?;
        Ok(Self { number, _claim: claim })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_cluster::{LocalCluster, LocalClusterOptions};

    #[test]
    fn the_port_of_a_node_that_is_down_goes_to_no_other_cluster() {
        let cluster = LocalCluster::prepare(LocalClusterOptions::new("ports", "stoa")).unwrap();
        let taken = cluster.seeds().into_iter().map(|addr| Port::claim(addr.port()).unwrap_err().kind());
        assert_eq!(taken.collect::<Vec<_>>(), [io::ErrorKind::AddrInUse; 3]);
    }

    #[test]
    fn a_port_of_another_program_is_not_claimed() {
        let udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        for addr in [udp.local_addr(), tcp.local_addr()] {
            assert_eq!(Port::claim(addr.unwrap().port()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }
}
