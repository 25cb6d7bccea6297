//! A client writes as fast as it can while one voter's disk is healthy, slow, hung, and healthy again. The writer must
//! be throttled only while the disk is slow. Small writes are never throttled, and neither is a lighter stream if the
//! heavy writer is a bulk load.

use std::time::Duration;

use stoa_client::WriteOptions;
use stoa_protocol::key::encode_number;
use stoa_protocol::{KeyType, PartitionId, RowBatch, RowBatchBuilder, Value};
use stoa_raft::RaftTiming;

use super::harness::{BY_READ_INDEX, Stage, play as play_on};
use crate::checkers::Broken;
use crate::cluster::world::{SimClient, World};
use crate::environment::clock::now;
use crate::run::{FORM_LIMIT, connect};

/// The name of this scenario's checker.
pub const HELD_IF_IT_HELPS: &str = "heavy writers wait where that helps, and nowhere else";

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
const HELD_SHARE: f64 = 0.5;
/// The duration of one rate measurement.
const WATCHED: Duration = Duration::from_secs(1);
/// The time for the leader to notice a lagging voter, and for the writer to use up its burst allowance.
const FOUND_SLOW: Duration = Duration::from_millis(1_500);
/// The time for the leader to notice a stalled voter, and for the last throttled batch to finish.
const FOUND_STILL: Duration = Duration::from_millis(3_500);
/// The latency of each operation on the slow disk.
const SLOW: Duration = Duration::from_millis(150);
/// The longest time for a write that is not throttled: a few syncs and delays between zones.
const AT_ONCE: Duration = Duration::from_millis(60);
/// The longest time for a throttled write.
const HELD_MAX: Duration = Duration::from_millis(1_100);

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    let with_room = |world: &mut World| world.machines.iter_mut().for_each(|of| of.set_log_bytes(256 << 20));
    play_on(seed, RaftTiming::default(), with_room, async |stage| {
        let cast = stage.cast(None).await?;
        stage.write_at_last(cast.leader).await?;
        let (writer, disk) =
            (HeavyWriter::open(stage, cast.leader).await?, stage.world.machines[cast.voter].disk.clone());

        let well = writer.rate(stage, WATCHED).await?;

        disk.set_delay(SLOW);
        writer.rate(stage, FOUND_SLOW).await?;
        let slow = writer.rate(stage, WATCHED * 3).await? / well;
        judge(stage, slow < HELD_SHARE, || format!("it writes {slow:.2} times as fast while a voter lags"));
        let began = now();
        stage.write(cast.leader).await?;
        judge(stage, now() - began < AT_ONCE, || format!("a small write took {:?}", now() - began));

        let load = writer.as_load(stage).await?;
        let loaded = load.rate(stage, WATCHED * 3).await? / well;
        judge(stage, loaded < HELD_SHARE, || format!("a load writes {loaded:.2} times as fast while a voter lags"));
        let streamed = writer.rate(stage, AT_ONCE).await? / well;
        judge(stage, streamed > HELD_SHARE, || format!("a stream writes {streamed:.2} times as fast behind a load"));

        disk.set_hung(true);
        writer.rate(stage, FOUND_STILL).await?;
        let hung = writer.rate(stage, WATCHED).await? / well;
        judge(stage, hung > HELD_SHARE, || format!("it writes {hung:.2} times as fast while a voter stands still"));

        disk.heal();
        let end = now() + FORM_LIMIT;
        while let Some(why) = stage.world.unequal() {
            if now() > end {
                return Err(format!("the voter does not catch up: {why}"));
            }
            stage.world.pass(WATCHED / 4).await;
        }
        stage.read(cast.voter, BY_READ_INDEX, WATCHED).await;
        Ok(())
    })
}

fn judge(stage: &mut Stage, holds: bool, what: impl FnOnce() -> String) {
    stage.world.broken.extend((!holds).then(|| Broken { judge: HELD_IF_IT_HELPS, what: what() }));
}

/// Writes the same large batch repeatedly.
struct HeavyWriter {
    client: SimClient,
    partition: PartitionId,
    batch: RowBatch,
}

impl HeavyWriter {
    async fn open(stage: &mut Stage, place: usize) -> Result<Self, String> {
        let node = stage.world.machines[place].node().ok_or("the leader does not run")?;
        let partition = node.all_hosted().pop().ok_or("it has no replica")?.replica.partition();
        let client = connect(&mut stage.world, place).await?;
        let batch = async {
            client.apply(stoa_definitions::parse_definitions("pictures", PICTURES)?, FORM_LIMIT).await?;
            let group = client.group("shop/picture@1").await?;
            let mut batch = RowBatchBuilder::new(group.definition(), &[0]);
            let key = encode_number(KeyType::Int64, 1).ok_or("1 is no key")?;
            batch.upsert(&key, 1, 0, &[Value::Binary(vec![7; BATCH_BYTES])]).map_err(|(_, why)| why.to_string())?;
            Ok::<_, Box<dyn std::error::Error>>(batch.finish().ok_or("the batch is empty")?)
        };
        let batch = stage.world.pass_while(batch).await.map_err(|error| error.to_string())?;
        Ok(Self { client, partition, batch })
    }

    async fn as_load(&self, stage: &mut Stage) -> Result<Self, String> {
        let group = stage.world.pass_while(self.client.group("shop/picture@1")).await.map_err(|e| e.to_string())?;
        let client = stage.world.pass_while(group.bulk()).await.client().clone();
        Ok(Self { client, partition: self.partition, batch: self.batch.clone() })
    }

    /// Writes for `duration`, and returns the accepted bytes per second.
    async fn rate(&self, stage: &mut Stage, lasts: Duration) -> Result<f64, String> {
        let (began, mut bytes) = (now(), 0);
        let options = WriteOptions { deadline: FORM_LIMIT, ..WriteOptions::default() };
        while now() < began + lasts {
            let sent = now();
            let written = stage.world.pass_while(self.client.write(self.partition, &self.batch, &options)).await;
            written.map_err(|error| format!("a batch was not taken: {error}"))?;
            judge(stage, now() - sent < HELD_MAX, || format!("a batch took {:?}", now() - sent));
            bytes += BATCH_BYTES;
        }
        Ok(bytes as f64 / (now() - began).as_secs_f64())
    }
}
