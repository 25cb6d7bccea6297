//! The *spool*: files with the batches of offline-only feature groups that left the log before they were archived.
//!
//! Each file has all batches of one feature group in a range of one partition's log, so an empty file proves that there
//! were none. Its name describes it, and its content is a `LogRange` between a magic number and a CRC-32.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use stoa_env::{BootTime, BoxedDisk, Disk};
use stoa_protocol::change_stream::LogRange;
use stoa_protocol::{FeatureGroupId, LogIndex, PartitionId, Wire};

use crate::context::{lock, read_if_exists, remove_if_exists, verify_checksum, write_atomic};

const PREFIX: &str = "spool-";
const MAGIC: &[u8; 8] = b"STOASPL1";
/// A file has one response of a change stream, whose last batch can exceed the limit of a response.
const FILE_BYTES_MAX: usize = 16 << 20;
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// The changes of one feature group in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stream {
    pub group: FeatureGroupId,
    pub partition: PartitionId,
    pub incarnation: u32,
}

/// One file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Segment {
    pub stream: Stream,
    pub after: LogIndex,
    pub through: LogIndex,
    /// The size of its batches when it was first written.
    pub bytes: u64,
}

impl Segment {
    fn name(&self) -> String {
        let Self { stream: Stream { group, partition, incarnation }, after, through, bytes } = self;
        format!("{PREFIX}{}-{}-{incarnation}-{}-{}-{bytes}", group.0, partition.0, after.0, through.0)
    }

    fn parse(name: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = name.strip_prefix(PREFIX)?.split('-').map(|part| part.parse().ok()).collect();
        let [group, partition, incarnation, after, through, bytes] = numbers?[..] else { return None };
        let incarnation = incarnation.try_into().ok()?;
        let stream = Stream { group: FeatureGroupId(group), partition: PartitionId(partition), incarnation };
        Some(Self { stream, after: LogIndex(after), through: LogIndex(through), bytes })
    }
}

/// The files of this node.
pub(super) struct Spool {
    disk: BoxedDisk,
    segments: Mutex<BTreeSet<Segment>>,
    is_listed: tokio::sync::OnceCell<()>,
    warned_at: Mutex<Option<BootTime>>,
    /// Held from choosing the batches of a file until it is written, so that a purge misses none.
    pub writing: tokio::sync::Mutex<()>,
}

impl Spool {
    pub fn new(disk: BoxedDisk) -> Self {
        Self {
            disk,
            segments: Mutex::default(),
            is_listed: Default::default(),
            warned_at: Mutex::default(),
            writing: Default::default(),
        }
    }

    /// True at most once a minute.
    pub fn is_warning_due(&self, now: BootTime) -> bool {
        let mut last = lock(&self.warned_at);
        last.is_none_or(|at| now.since(at) >= WARNING_PAUSE).then(|| *last = Some(now)).is_some()
    }

    /// Finds the files of the last process, once. Call it before any other method whose result must be complete.
    pub async fn open(&self) -> io::Result<()> {
        let list = async || {
            for path in self.disk.list(Path::new("")).await? {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                match Segment::parse(name) {
                    Some(segment) => _ = lock(&self.segments).insert(segment),
                    None if name.starts_with(PREFIX) => remove_if_exists(&self.disk, Path::new(name)).await?,
                    None => {}
                }
            }
            Ok(())
        };
        self.is_listed.get_or_try_init(list).await.map(drop)
    }

    pub fn all(&self) -> Vec<Segment> {
        lock(&self.segments).iter().copied().collect()
    }

    /// The files of a stream that end after an index, in order.
    pub fn after(&self, stream: Stream, index: LogIndex) -> Vec<Segment> {
        let first = Segment { stream, after: LogIndex(0), through: LogIndex(0), bytes: 0 };
        let segments = lock(&self.segments);
        let own = segments.range(first..).take_while(|of| of.stream == stream);
        own.filter(|of| of.through > index).copied().collect()
    }

    /// Adds the changes after an index. An empty file that ends there is extended instead.
    pub async fn add(&self, stream: Stream, after: LogIndex, range: &LogRange) -> io::Result<()> {
        let empty = self.after(stream, LogIndex(0)).into_iter().find(|file| file.bytes == 0 && file.through == after);
        let bytes = range.batches.iter().map(|batch| batch.rows.bytes().len() as u64).sum();
        let segment = Segment { stream, after: empty.map_or(after, |of| of.after), through: range.through, bytes };
        self.write(&segment, range).await?;
        lock(&self.segments).insert(segment);
        match empty {
            Some(replaced) => self.remove(&replaced).await,
            None => Ok(()),
        }
    }

    pub async fn write(&self, segment: &Segment, range: &LogRange) -> io::Result<()> {
        write_atomic(&self.disk, &segment.name(), encode(range)).await
    }

    /// Returns `None` if the file is gone. A corrupt one is removed, and then copied from another replica.
    pub async fn read(&self, segment: &Segment) -> io::Result<Option<LogRange>> {
        let file = read_if_exists(&self.disk, &segment.name(), FILE_BYTES_MAX).await?;
        let range = file.as_deref().and_then(decode);
        if range.is_none() {
            if file.is_some() {
                tracing::warn!(file = segment.name(), "a file of unarchived rows is corrupt; other replicas have them");
            }
            self.remove(segment).await?;
        }
        Ok(range)
    }

    pub async fn remove(&self, segment: &Segment) -> io::Result<()> {
        remove_if_exists(&self.disk, Path::new(&segment.name())).await?;
        lock(&self.segments).remove(segment);
        Ok(())
    }

    /// Makes the removals so far durable.
    pub async fn sync(&self) -> io::Result<()> {
        self.disk.sync_dir(Path::new("")).await
    }
}

fn encode(range: &LogRange) -> Vec<u8> {
    let mut file = MAGIC.to_vec();
    range.put(&mut file);
    crc32fast::hash(&file).put(&mut file);
    file
}

fn decode(file: &[u8]) -> Option<LogRange> {
    LogRange::from_bytes(verify_checksum(file)?.strip_prefix(MAGIC)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read() {
        let mut file = include_bytes!("../../../../../tests/fixtures/spool-1.bin").to_vec();
        let range = decode(&file).unwrap();
        let batches = Vec::from_iter(range.batches.iter().map(|batch| (batch.index, batch.rows.rows())));
        assert_eq!((range.through, batches), (LogIndex(8), vec![(LogIndex(3), 1)]));
        file[20] ^= 1;
        assert!(decode(&file).is_none());

        let name = "spool-2684548-3-0-1-8-176";
        assert_eq!(Segment::parse(name).unwrap().name(), name);
    }
}
