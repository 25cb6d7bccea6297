//! Durable writes of feature rows to Redis: each batch is followed by a `WAIT` for one replica.
//!
//! The primary acknowledges a row once it is synced to the append-only file, and `WAIT` returns once a replica has
//! received it. Replicas also use `appendfsync always` and write their file before they reply. In practice, two of
//! three servers have then synced the row, as in Stoa, although `WAIT` does not guarantee it.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::reads::{LOAD_CALLS, LOAD_ROWS, RedisLayout, fields, key, packed, put_row};
use super::redis::{PipelinePool, Redis};
use super::resp::{end_of, expect_ok, number, put_command};
use crate::loadgen::{Outcome, Service};
use crate::workload::Keys;

/// The timeout of a `WAIT`, in milliseconds.
const WAIT_MS: &str = "10000";

/// Batches of uniformly random rows.
pub struct RedisWrites {
    pipes: PipelinePool,
    form: RedisLayout,
    floats: u16,
    fields: Vec<String>,
    rows: u64,
    batch: usize,
    /// Selects the keys of the next write, as for Stoa.
    version: AtomicU64,
    uses_mset: bool,
}

impl RedisWrites {
    /// Opens `connections` for writes of `batch` rows of `floats` Float32, with row IDs below `rows`.
    pub async fn open(
        redis: &Redis,
        form: RedisLayout,
        (rows, floats): (u64, u16),
        batch: usize,
        connections: usize,
    ) -> anyhow::Result<Self> {
        let pipes = PipelinePool::open(redis, connections).await?;
        Ok(Self { pipes, form, floats, fields: fields(floats), rows, batch, version: 0.into(), uses_mset: false })
    }

    /// Writes all rows once, packed.
    pub async fn load(redis: &Redis, (rows, floats): (u64, u16)) -> anyhow::Result<()> {
        let writes = Self::open(redis, RedisLayout::Packed, (rows, floats), 0, LOAD_CALLS).await?.with_mset();
        let write = |first| writes.write((first..rows.min(first + LOAD_ROWS)).collect());
        let calls = stream::iter((0..rows).step_by(LOAD_ROWS as usize).map(write));
        calls.buffer_unordered(LOAD_CALLS).map_ok(drop).try_collect().await
    }

    /// Sends one `MSET` of packed rows per batch, instead of a pipeline.
    pub fn with_mset(self) -> Self {
        Self { uses_mset: true, form: RedisLayout::Packed, ..self }
    }

    pub fn starting_at(self, version: u64) -> Self {
        Self { version: version.into(), ..self }
    }

    async fn write(&self, ids: Vec<u64>) -> anyhow::Result<Outcome> {
        let pipe = self.pipes.pick();
        let put = |out: &mut Vec<u8>| {
            if self.uses_mset {
                let mut command = vec![b"MSET".to_vec()];
                command.extend(ids.iter().flat_map(|id| [key(*id).to_vec(), packed(*id, self.floats)]));
                put_command(out, command.iter().map(Vec::as_slice));
            } else {
                ids.iter().for_each(|id| put_row(out, self.form, *id, self.floats, &self.fields));
            }
            let wait: [&[u8]; 3] = [b"WAIT", b"1", WAIT_MS.as_bytes()];
            put_command(out, wait.into_iter());
        };
        let (form, commands) = (self.form, if self.uses_mset { 1 } else { ids.len() });
        pipe.send(commands + 1, put, move |answers| check_replies(answers, form, commands)).await?;
        Ok(Outcome::Answered { checked: true })
    }
}

impl Service for RedisWrites {
    async fn call(&self, _: u64) -> Outcome {
        let ids = Keys::Uniform(self.rows).written(self.version.fetch_add(1, Ordering::Relaxed), self.batch);
        self.write(ids).await.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}

/// Checks the replies to the writes, and to the `WAIT` that follows them.
fn check_replies(answers: &[u8], form: RedisLayout, rows: usize) -> anyhow::Result<()> {
    let mut at = 0;
    for row in 0..=rows {
        let end = end_of(answers, at)?.context("there are fewer answers than rows")?;
        let answer = &answers[at..end];
        match form {
            _ if row == rows => ensure!(number(answer)? >= 1, "no replica has the rows within {WAIT_MS} ms"),
            RedisLayout::Packed => expect_ok(answer)?,
            RedisLayout::Hash => drop(number(answer)?),
        }
        at = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_that_were_refused_and_a_wait_without_a_replica_are_no_success() {
        assert!(check_replies(b"+OK\r\n+OK\r\n:1\r\n", RedisLayout::Packed, 2).is_ok());
        assert!(check_replies(b":48\r\n:0\r\n:2\r\n", RedisLayout::Hash, 2).is_ok());
        for bad in [&b"+OK\r\n-MISCONF\r\n:1\r\n"[..], b"+OK\r\n+OK\r\n:0\r\n", b"+OK\r\n+OK\r\n"] {
            assert!(check_replies(bad, RedisLayout::Packed, 2).is_err());
        }
    }
}
