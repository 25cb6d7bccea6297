//! The peer of P4: Redis, with durable writes. It runs after the cluster, on the same cores.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::big::{WRITES, shape};
use super::plan::Plan;
use crate::machine::Cores;
use crate::measure::{Repetitions, closed};
use crate::peers::reads::Form;
use crate::peers::redis::{Durability, Redis};
use crate::peers::writes::RedisWrites;

/// Starts it on the servers' core.
pub async fn start_redis(cores: &Cores, durability: Durability) -> anyhow::Result<Redis> {
    cores.start_server(Redis::start(durability)).await
}

/// Durable writes of packed rows, by the rows of a batch.
pub async fn writes(plan: Plan, cores: &Cores) -> anyhow::Result<BTreeMap<usize, Repetitions>> {
    let mut all: BTreeMap<usize, Repetitions> = BTreeMap::new();
    for (batch, writers) in WRITES {
        // A new one each time: its append-only file must not have to be rewritten in the middle of a run.
        let redis = start_redis(cores, Durability::Replicated(2)).await?;
        let rows = (plan.hash_rows(), shape().floats);
        let writes = Arc::new(RedisWrites::open(&redis, Form::Packed, rows, batch, writers).await?);
        for _ in 0..plan.repetitions() {
            let found = closed(writes.clone(), writers, plan.repetition(), &redis.process_ids()?).await?;
            all.entry(batch).or_default().0.push(found);
        }
    }
    Ok(all)
}
