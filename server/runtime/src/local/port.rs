//! Reserves ports for local clusters that share this machine.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::fd::OwnedFd;

use anyhow::Context;
use stoa_env::{Entropy, OsEntropy, os};

/// Node ports are below the ephemeral range (32,768 and up on Linux), so that no client socket takes the port of a
/// node that is down.
const PORTS: Range<u16> = 10_000..32_000;
/// The number of random ports to try.
const ATTEMPTS: usize = 100;

/// A reserved port. No other `Port` in any process gets the same number while this one exists, even if nothing listens
/// on it.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// It is released at the latest when the process exits.
    _claim: OwnedFd,
}

impl Port {
    /// Reserves a random port that is free for both UDP and TCP.
    pub fn free() -> anyhow::Result<Self> {
        let any = || Self::claim(PORTS.start + (OsEntropy.next_u64() % PORTS.len() as u64) as u16);
        let found = (1..ATTEMPTS).find_map(|_| any().ok()).map_or_else(any, Ok);
        found.with_context(|| format!("none of {ATTEMPTS} ports in {PORTS:?} is free; last error"))
    }

    /// The port number.
    pub fn number(&self) -> u16 {
        self.number
    }

    pub(crate) fn claim(number: u16) -> io::Result<Self> {
        let claim = os::claim_port(number)?;
        UdpSocket::bind((Ipv4Addr::LOCALHOST, number))?;
        os::check_no_listener((Ipv4Addr::LOCALHOST, number).into())?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, number))?;
        Ok(Self { number, _claim: claim })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::cluster::{LocalCluster, LocalClusterOptions};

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
