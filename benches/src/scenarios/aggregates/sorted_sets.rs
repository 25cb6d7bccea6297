//! The same events in Redis: one sorted set per key, scored by time. A read fetches each key's longest window in one
//! pipeline. Aggregating is left to the client, and does not count toward the cost of Redis.

use super::workload::{Events, READ_ROWS};
use crate::baselines::redis::{PipelinePool, Redis};
use crate::baselines::resp::{number, put_command, values};
use crate::loadgen::{Outcome, Service};

pub struct SortedSets {
    pipes: PipelinePool,
    events: Events,
}

impl SortedSets {
    pub async fn load(redis: &Redis, events: Events) -> anyhow::Result<Self> {
        let pipes = PipelinePool::open(redis, super::CALLERS).await?;
        for key in 0..events.keys {
            let mut command = vec![b"ZADD".to_vec(), key.to_le_bytes().to_vec()];
            for time_us in &events.times_us {
                command.extend([score(*time_us), [(key as f64).to_le_bytes(), time_us.to_le_bytes()].concat()]);
            }
            pipes.pick().send(1, |out| put_command(out, command.iter().map(Vec::as_slice)), number).await?;
        }
        Ok(Self { pipes, events })
    }
}

impl Service for SortedSets {
    async fn call(&self, n: u64) -> Outcome {
        let (keys, start) = (self.events.pick(n), score(self.events.times_us[0]));
        let put = |out: &mut Vec<u8>| {
            for key in keys {
                put_command(out, [&b"ZRANGEBYSCORE"[..], &key.to_le_bytes(), &start, b"+inf"].into_iter());
            }
        };
        let first_sum = |answers: &[u8]| {
            Ok(values(answers)?.filter_map(|member| Some(f64::from_le_bytes(*member?.first_chunk()?))).sum::<f64>())
        };
        match self.pipes.pick().send(READ_ROWS, put, first_sum).await {
            Ok(sum) if sum == self.events.sum(keys[0]) => Outcome::Answered { checked: true },
            Ok(sum) => Outcome::Wrong(format!("key {} has the sum {sum}", keys[0])),
            Err(error) => Outcome::Failed(format!("{error:#}")),
        }
    }
}

/// Whole seconds, which Redis stores as integers.
fn score(time_us: i64) -> Vec<u8> {
    (time_us / 1_000_000).to_string().into_bytes()
}
