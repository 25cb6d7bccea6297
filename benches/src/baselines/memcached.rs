//! The memcached baseline: one server thread, one packed value per row, and multi-key `get` in the text protocol.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::process::{Child, Command};

use super::reads::{CHECK_EVERY, LOAD_ROWS, packed};
use super::redis::{PipelinePool, START_LIMIT};
use super::resp::first_line;
use crate::data::rows::RandomIds;
use crate::loadgen::{Outcome, Service};

/// A memcached process, which is killed on drop.
pub struct Memcached {
    process: Child,
    addr: SocketAddr,
}

impl Memcached {
    /// Starts a server on this thread's core, with enough memory for the rows of any run.
    pub async fn start() -> anyhow::Result<Self> {
        let addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let mut command = Command::new("memcached");
        // Presize the hash table, and disable the LRU background threads.
        command.args([
            "-l",
            "127.0.0.1",
            "-t",
            "1",
            "-m",
            "16384",
            "-u",
            "nobody",
            "-o",
            "hashpower=24,no_lru_crawler,no_lru_maintainer",
        ]);
        let process = command.args(["-p", &addr.port().to_string()]).stdin(Stdio::null()).kill_on_drop(true).spawn();
        let process = process.context("starting memcached (Debian: apt-get install memcached)")?;
        let listens = async {
            while tokio::net::TcpStream::connect(addr).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(START_LIMIT, listens).await.context("memcached does not listen")?;
        Ok(Self { process, addr })
    }

    pub fn process_id(&self) -> anyhow::Result<u32> {
        self.process.id().context("memcached has ended")
    }

    /// Loads `rows` rows of `floats` Float32, and opens `connections`.
    pub async fn load(
        &self,
        (rows, floats): (u64, u16),
        rows_per_request: usize,
        connections: usize,
    ) -> anyhow::Result<MemcachedReads> {
        let pipes = PipelinePool::to(self.addr, connections, end_of).await?;
        for from in (0..rows).step_by(LOAD_ROWS as usize) {
            let put = |out: &mut Vec<u8>| {
                for id in from..rows.min(from + LOAD_ROWS) {
                    write!(out, "set {id:x} 0 0 {} noreply\r\n", floats * 4).expect("it goes into memory");
                    out.extend_from_slice(&packed(id, floats));
                    out.extend_from_slice(b"\r\n");
                }
                out.extend_from_slice(b"mn\r\n");
            };
            let check = |answer: &[u8]| Ok(first_line(answer));
            let answer = pipes.pick().send(1, put, check).await?;
            ensure!(answer == "MN", "memcached answered {answer}");
        }
        Ok(MemcachedReads { pipes, rows, floats, rows_per_request })
    }
}

/// Reads of uniformly random rows.
pub struct MemcachedReads {
    pub pipes: PipelinePool,
    rows: u64,
    floats: u16,
    rows_per_request: usize,
}

impl Service for MemcachedReads {
    async fn call(&self, n: u64) -> Outcome {
        let (count, floats, checked) = (self.rows_per_request, self.floats, n.is_multiple_of(CHECK_EVERY));
        let ids = || RandomIds::new(n.wrapping_mul(count as u64), self.rows).take(count);
        let put = |out: &mut Vec<u8>| {
            out.extend_from_slice(b"get");
            ids().for_each(|id| write!(out, " {id:x}").expect("it goes into memory"));
            out.extend_from_slice(b"\r\n");
        };
        let ids = ids();
        let check = move |answer: &[u8]| {
            let mut at = 0;
            for id in ids {
                match item(answer, at) {
                    Some((Some(value), end)) if !checked || value == packed(id, floats) => at = end,
                    _ => return Ok(Outcome::Wrong(format!("request {n}: row {id} is not what was written"))),
                }
            }
            Ok(Outcome::Answered { checked })
        };
        self.pipes.pick().send(1, put, check).await.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}

/// Parses the line at `from`. Returns the value that it announces, if any, and the offset after both, or `None` if the
/// input is incomplete.
fn item(input: &[u8], from: usize) -> Option<(Option<&[u8]>, usize)> {
    let line = input.get(from..)?.split_inclusive(|byte| *byte == b'\n').next()?.strip_suffix(b"\r\n")?;
    let start = from + line.len() + 2;
    if !line.starts_with(b"VALUE ") {
        return Some((None, start));
    }
    let bytes: usize = std::str::from_utf8(line.rsplit(|byte| *byte == b' ').next()?).ok()?.parse().ok()?;
    Some((Some(input.get(start..start + bytes)?), start + bytes + 2))
}

/// Finds the end of a response, which is the first line that announces no value.
fn end_of(input: &[u8], mut at: usize) -> anyhow::Result<Option<usize>> {
    loop {
        match item(input, at) {
            Some((Some(_), end)) => at = end,
            last => return Ok(last.map(|(_, end)| end)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_ends_after_its_values_even_if_they_contain_the_terminator() {
        let answer = b"VALUE a 0 5\r\nEND\r\n\r\nEND\r\n";
        assert_eq!(end_of(answer, 0).unwrap(), Some(answer.len()));
        assert!((0..answer.len()).all(|cut| end_of(&answer[..cut], 0).unwrap().is_none()));
    }
}
