//! Measures the size of a partition's snapshots, and the time to restart from one.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stoa_env::{Disk, RealDisk};
use stoa_protocol::LogIndex;
use stoa_store::{Command, Partition, PartitionReader, SnapshotBase, SnapshotPart, StoreOptions};

use crate::data::rows::{FloatGroup, RandomIds, value};
use crate::store::{BATCH_ROWS, FEATURES, READ_ROWS};

/// The number of keys that must be verified for a restart to count as complete.
const KEYS: usize = 1_000;
/// Rows per hydration step.
const PIECE_ROWS: usize = 500;

#[derive(Debug, Clone, Copy)]
pub struct SnapshotResults {
    /// The bytes of a full snapshot.
    pub full: u64,
    /// The bytes that a second snapshot wrote when nothing had changed.
    pub unchanged: u64,
    /// The bytes that a second snapshot wrote after a random 1% of the rows were updated.
    pub after_one_percent: u64,
    /// The time from files in the page cache to 1,000 verified random keys.
    pub restart: Duration,
    /// The time to hydrate all rows afterward.
    pub hydration: Duration,
}

impl SnapshotResults {
    /// The partition must have the rows `0..rows` in version 1, and still has them afterward.
    pub fn measure(floats: &FloatGroup, partition: &mut Partition, rows: u64) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let (mut names, mut full, mut ends) = (Vec::new(), 0, Vec::new());
        for part in partition.snapshot_with_deltas(None) {
            let Some(chunk) = part?.into_chunk() else { continue };
            names.push(PathBuf::from(names.len().to_string()));
            std::fs::write(dir.path().join(names.last().expect("it was just added")), &chunk)?;
            full += chunk.len() as u64;
            if names.len() == 1 {
                ends.push(chunk.clone());
            }
            ends.truncate(1);
            ends.push(chunk);
        }
        let base = SnapshotBase::read(&ends[0], &ends[1]);
        anyhow::ensure!(base.is_some(), "a snapshot that was just taken is no base for another");
        let over = |partition: &Partition| -> anyhow::Result<u64> {
            let mut bytes = 0;
            for part in partition.snapshot_with_deltas(base.as_ref()) {
                if let SnapshotPart::Chunk(chunk) = part? {
                    bytes += chunk.len() as u64;
                }
            }
            Ok(bytes)
        };
        let unchanged = over(partition)?;
        let (restart, hydration) = restart(dir.path(), &names, partition, floats, rows)?;
        let mut left = rows / 100;
        let mut random_ids = RandomIds::new(rows, rows);
        while left > 0 {
            let ids = random_ids.distinct(BATCH_ROWS.min(left) as usize);
            left -= ids.len() as u64;
            let batch = floats.batch(ids.into_iter(), 1);
            let index = LogIndex(partition.applied().0 + 1);
            partition.apply(index, &Command::Write { stamp_us: 1, step: None, batch });
        }
        let after_one_percent = over(partition)?;
        Ok(Self { full, unchanged, after_one_percent, restart, hydration })
    }
}

/// Maps the snapshot files, verifies reads and hydrates all rows. Returns the restart time and the hydration time.
fn restart(
    dir: &std::path::Path,
    names: &[PathBuf],
    saved: &Partition,
    floats: &FloatGroup,
    rows: u64,
) -> anyhow::Result<(Duration, Duration)> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let disk = RealDisk::new(dir)?;
    let start = Instant::now();
    let map = async {
        let mut chunks = Vec::with_capacity(names.len());
        for name in names {
            chunks.push(Bytes::from_owner(disk.map(name).await?));
        }
        Ok::<_, std::io::Error>(chunks)
    };
    // Use a new thread, because the caller may already be inside a runtime.
    let mapped = std::thread::scope(|scope| scope.spawn(move || runtime.block_on(map)).join());
    let chunks: Vec<Bytes> = mapped.map_err(|_| anyhow::anyhow!("the mapping thread panicked"))??;
    let (mut restored, reader) = Partition::restore(StoreOptions::default(), chunks)?;
    let ids: Vec<u64> = RandomIds::new(7, rows).take(KEYS).collect();
    for ids in ids.chunks(READ_ROWS) {
        check(floats, &reader, ids)?;
    }
    let restart = start.elapsed();
    let start = Instant::now();
    while restored.hydrate(PIECE_ROWS)? {}
    let hydration = start.elapsed();
    anyhow::ensure!(restored.digest() == saved.digest(), "what was restored is not what was saved");
    Ok((restart, hydration))
}

fn check(floats: &FloatGroup, reader: &PartitionReader, ids: &[u64]) -> anyhow::Result<()> {
    let read = floats.read(ids, FEATURES);
    let answer = read.rows(reader).map_err(anyhow::Error::msg)?;
    for (row, &id) in ids.iter().enumerate() {
        for (column, &feature) in read.projection.features.iter().enumerate() {
            let wanted = value(id, feature, 1).to_le_bytes();
            anyhow::ensure!(
                answer.value(column, row) == Some(&wanted[..]),
                "feature {feature} of row {id} is not what was written"
            );
        }
    }
    Ok(())
}
