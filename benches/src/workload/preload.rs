//! Loads the rows of a benchmark, and writes single rows to chosen partitions.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_client::{Client, OnLostAnswer, WriteOptions};
use stoa_env::Transport;
use stoa_protocol::key::{encode_key, key_prefix, partition_hash};
use stoa_protocol::{ClusterMap, FeatureGroup, PartitionId, RowBatch, RowBatchBuilder};

use crate::data::rows::key_value;
use crate::workload::Shape;
use crate::workload::writes::OPTIONS;

/// Limits of one batch of a load.
const LOAD_ROWS: usize = 1_000;
const LOAD_BYTES: usize = 512 << 10;
/// Batches in flight.
const LOAD_CALLERS: usize = 16;
/// How long a batch is retried, and the pause between attempts.
const LOAD_LIMIT: Duration = Duration::from_secs(120);
const LOAD_PAUSE: Duration = Duration::from_millis(200);

/// The row IDs of the benchmark's feature group, by partition.
pub struct RowsByPartition {
    pub group: Arc<FeatureGroup>,
    map: Arc<ClusterMap>,
    parts: Vec<(PartitionId, Vec<u32>)>,
}

impl RowsByPartition {
    /// Assigns the row IDs below `rows` to partitions, using the client's current cluster map.
    pub async fn of<T: Transport>(client: &Client<T>, rows: u64) -> anyhow::Result<Self> {
        let group = Arc::new(Shape::group(client).await?.definition().clone());
        let map = client.map();
        let set = map.set(group.set).with_context(|| format!("the map has no set {}", group.set))?;
        let parts: Vec<(PartitionId, Vec<u32>)> = set.partitions.iter().map(|part| (part.id, Vec::new())).collect();
        let mut all = Self { group, map: map.clone(), parts };
        for id in 0..u32::try_from(rows).context("no more than 2^32 rows")? {
            let partition = all.partition_of(id.into())?;
            let part = all.parts.iter_mut().find(|(id, _)| *id == partition).expect("it is one of the set's");
            part.1.push(id);
        }
        ensure!(
            all.parts.iter().all(|(_, ids)| !ids.is_empty()),
            "{rows} rows are too few: a partition has none of them"
        );
        Ok(all)
    }

    /// The partition of a row.
    pub fn partition_of(&self, id: u64) -> anyhow::Result<PartitionId> {
        let types = self.group.entity.key_types();
        let mut key = Vec::new();
        encode_key(&types, &[key_value(id)], &mut key)?;
        let hash = partition_hash(key_prefix(&types, &key, usize::from(self.group.entity.partition_by))?);
        let set = self.map.set(self.group.set).context("the map had the set")?;
        Ok(set.partition_of(hash).context("the set has no partition")?.id)
    }

    /// The partitions and their rows.
    pub fn parts(&self) -> &[(PartitionId, Vec<u32>)] {
        &self.parts
    }

    /// Builds a batch of these rows in this version.
    pub fn batch(&self, shape: Shape, ids: impl Iterator<Item = u32>, version: i64) -> RowBatch {
        let types = self.group.entity.key_types();
        let features: Vec<u16> = (0..self.group.features.len() as u16).collect();
        let mut builder = RowBatchBuilder::new(&self.group, &features);
        let mut key = Vec::new();
        for id in ids {
            key.clear();
            encode_key(&types, &[key_value(id.into())], &mut key).expect("an integer key always fits");
            let values = shape.values(id.into(), version);
            builder.upsert(&key, version, 0, &values).expect("the values are of the group's types");
        }
        builder.finish().expect("a batch of the benchmark has rows")
    }

    /// All rows in single-partition batches, as `stoa load` sends them.
    pub fn batches(&self, shape: Shape) -> impl Iterator<Item = impl Iterator<Item = u64>> {
        let size = LOAD_ROWS.min(LOAD_BYTES / (usize::from(shape.floats) * 4)).max(1);
        let longest = self.parts.iter().map(|(_, ids)| ids.len()).max().unwrap_or(0);
        let round = move |at| self.parts.iter().filter_map(move |(_, ids)| ids.chunks(size).nth(at));
        (0..longest.div_ceil(size)).flat_map(round).map(|ids| ids.iter().copied().map(u64::from))
    }
}

/// Writes one row in the given version.
pub async fn write_one<T: Transport>(
    client: &Client<T>,
    rows: &RowsByPartition,
    shape: Shape,
    id: u64,
    version: i64,
) -> anyhow::Result<()> {
    let batch = rows.batch(shape, std::iter::once(u32::try_from(id)?), version);
    let options = WriteOptions { deadline: OPTIONS.deadline, on_lost_answer: OnLostAnswer::Resend, step: None };
    let answer = client.write(rows.partition_of(id)?, &batch, &options).await?;
    ensure!(answer.applied == 1 || answer.repeated, "row {id} was not written: {answer:?}");
    Ok(())
}

/// Writes batches of rows concurrently, and retries those that fail. Partitions may split meanwhile.
pub async fn load<T: Transport>(
    client: &Client<T>,
    shape: Shape,
    batches: impl Iterator<Item = impl Iterator<Item = u64>>,
    version: i64,
) -> anyhow::Result<()> {
    let writer = &Shape::writer(client, OPTIONS).await?;
    let writes = batches.map(|ids| async move {
        let (rows, start) = (shape.write_rows(ids, version), Instant::now());
        loop {
            match writer.write_rows(&rows).await?.into_iter().find_map(|batch| batch.result.err()) {
                None => return Ok(()),
                Some(error) if start.elapsed() > LOAD_LIMIT => return Err(error).context("loading rows"),
                Some(_) => tokio::time::sleep(LOAD_PAUSE).await,
            }
        }
    });
    stream::iter(writes).buffer_unordered(LOAD_CALLERS).try_collect().await
}
