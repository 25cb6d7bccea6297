//! A client writes as fast as it can while one voter's disk is healthy, slow, hung, and healthy again. The writer must
//! be throttled only while the disk is slow. Small writes are never throttled, and neither is a lighter stream if the
//! heavy writer is a bulk load.

use std::time::Duration;

use stoa_client::WriteOptions;
use stoa_protocol::key::encode_number;
use stoa_protocol::{KeyType, PartitionId, RowBatch, RowBatchBuilder, Value};
use stoa_raft::RaftTiming;

use super::harness::{BY_READ_INDEX, ScenarioCluster, run_script};
use crate::checkers::Violation;
use crate::cluster::world::{SimClient, World};
use crate::environment::clock::now;
use crate::run::{FORM_LIMIT, connect};

/// The name of this scenario's checker.
pub const THROTTLING: &str = "heavy writers wait where that helps, and nowhere else";

const PICTURES: &str = "
kind: feature_group
project: shop
name: picture
version: 1
entity: item
features: [{name: bytes, type: Binary}]
";

const BATCH_BYTES: usize = 32 << 10;
/// A writer below this share of its normal rate counts as throttled. It still runs freely for a moment whenever the
/// voter has caught up.
const THROTTLED_SHARE: f64 = 0.5;
/// The duration of one rate measurement.
const MEASURE_FOR: Duration = Duration::from_secs(1);
/// The time for the leader to notice a lagging voter, and for the writer to use up its burst allowance.
const DETECT_SLOW: Duration = Duration::from_millis(1_500);
/// The time for the leader to notice a stalled voter, and for the last throttled batch to finish.
const DETECT_STALLED: Duration = Duration::from_millis(3_500);
/// The latency of each operation on the slow disk.
const SLOW: Duration = Duration::from_millis(150);
/// The longest time for a write that is not throttled: a few syncs and delays between zones.
const NORMAL_LATENCY_MAX: Duration = Duration::from_millis(60);
/// The longest time for a throttled write.
const THROTTLED_LATENCY_MAX: Duration = Duration::from_millis(1_100);

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    let with_large_logs =
        |world: &mut World| world.machines.iter_mut().for_each(|machine| machine.set_log_bytes(256 << 20));
    run_script(seed, RaftTiming::default(), with_large_logs, async |cluster| {
        let roles = cluster.assign_roles(None).await?;
        cluster.write_with_retries(roles.leader).await?;
        let (writer, disk) =
            (HeavyWriter::open(cluster, roles.leader).await?, cluster.world.machines[roles.voter].disk.clone());

        let healthy_rate = writer.rate(cluster, MEASURE_FOR).await?;

        disk.set_delay(SLOW);
        writer.rate(cluster, DETECT_SLOW).await?;
        let slow = writer.rate(cluster, MEASURE_FOR * 3).await? / healthy_rate;
        check(cluster, slow < THROTTLED_SHARE, || format!("it writes {slow:.2} times as fast while a voter lags"));
        let began = now();
        cluster.write(roles.leader).await?;
        check(cluster, now() - began < NORMAL_LATENCY_MAX, || format!("a small write took {:?}", now() - began));

        let load = writer.as_load(cluster).await?;
        let loaded = load.rate(cluster, MEASURE_FOR * 3).await? / healthy_rate;
        check(cluster, loaded < THROTTLED_SHARE, || {
            format!("a load writes {loaded:.2} times as fast while a voter lags")
        });
        let streamed = writer.rate(cluster, NORMAL_LATENCY_MAX).await? / healthy_rate;
        check(cluster, streamed > THROTTLED_SHARE, || {
            format!("a stream writes {streamed:.2} times as fast behind a load")
        });

        disk.set_hung(true);
        writer.rate(cluster, DETECT_STALLED).await?;
        let hung = writer.rate(cluster, MEASURE_FOR).await? / healthy_rate;
        check(cluster, hung > THROTTLED_SHARE, || {
            format!("it writes {hung:.2} times as fast while a voter stands still")
        });

        disk.heal();
        let end = now() + FORM_LIMIT;
        while let Some(reason) = cluster.world.unconverged_replica() {
            if now() > end {
                return Err(format!("the voter does not catch up: {reason}"));
            }
            cluster.world.pass(MEASURE_FOR / 4).await;
        }
        cluster.read(roles.voter, BY_READ_INDEX, MEASURE_FOR).await;
        Ok(())
    })
}

fn check(cluster: &mut ScenarioCluster, condition: bool, message: impl FnOnce() -> String) {
    cluster.world.violations.extend((!condition).then(|| Violation { checker: THROTTLING, message: message() }));
}

/// Writes the same large batch repeatedly.
struct HeavyWriter {
    client: SimClient,
    partition: PartitionId,
    batch: RowBatch,
}

impl HeavyWriter {
    async fn open(cluster: &mut ScenarioCluster, index: usize) -> Result<Self, String> {
        let node = cluster.world.machines[index].node().ok_or("the leader does not run")?;
        let partition = node.all_hosted().pop().ok_or("it has no replica")?.replica.partition();
        let client = connect(&mut cluster.world, index).await?;
        let batch = async {
            client.apply(stoa_definitions::parse_definitions("pictures", PICTURES)?, FORM_LIMIT).await?;
            let group = client.group("shop/picture@1").await?;
            let mut batch = RowBatchBuilder::new(group.definition(), &[0]);
            let key = encode_number(KeyType::Int64, 1).ok_or("1 is no key")?;
            batch
                .upsert(&key, 1, 0, &[Value::Binary(vec![7; BATCH_BYTES])])
                .map_err(|(_, reason)| reason.to_string())?;
            Ok::<_, Box<dyn std::error::Error>>(batch.finish().ok_or("the batch is empty")?)
        };
        let batch = cluster.world.pass_while(batch).await.map_err(|error| error.to_string())?;
        Ok(Self { client, partition, batch })
    }

    async fn as_load(&self, cluster: &mut ScenarioCluster) -> Result<Self, String> {
        let group = cluster.world.pass_while(self.client.group("shop/picture@1")).await.map_err(|e| e.to_string())?;
        let client = cluster.world.pass_while(group.bulk()).await.client().clone();
        Ok(Self { client, partition: self.partition, batch: self.batch.clone() })
    }

    /// Writes for `duration`, and returns the accepted bytes per second.
    async fn rate(&self, cluster: &mut ScenarioCluster, duration: Duration) -> Result<f64, String> {
        let (began, mut bytes) = (now(), 0);
        let options = WriteOptions { deadline: FORM_LIMIT, ..WriteOptions::default() };
        while now() < began + duration {
            let sent = now();
            let written = cluster.world.pass_while(self.client.write(self.partition, &self.batch, &options)).await;
            written.map_err(|error| format!("a batch was not taken: {error}"))?;
            check(cluster, now() - sent < THROTTLED_LATENCY_MAX, || format!("a batch took {:?}", now() - sent));
            bytes += BATCH_BYTES;
        }
        Ok(bytes as f64 / (now() - began).as_secs_f64())
    }
}
