//! Saves this node's [readers](super::gate::readers), so that a drop after a restart still finds a weekly job.
//!
//! The file has a magic number, a list of readers with the wall-clock time of their last read, and a CRC-32. Reads never
//! wait for it, so a crash loses the readers that are newer than [`CHECK_EVERY`].

use std::sync::Arc;
use std::time::Duration;

use stoa_protocol::Wire;

use super::gate::readers::{Reader, Readers};
use crate::context::{NodeContext, read_if_exists, verify_checksum, write_atomic};

const FILE: &str = "readers";
const MAGIC: &[u8; 8] = b"STOARDR1";
/// Twice the memory that readers may take.
const FILE_BYTES_MAX: usize = 128 << 20;
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The further pause after a write, which bounds the disk's work for many readers.
const PAUSE_PER_READER: Duration = Duration::from_millis(1);
/// A saved time may be this much behind, so that a steady reader causes few writes.
const LAG_MAX: Duration = Duration::from_secs(600);
/// A reader that has been idle for this long is not loaded again. It is far more than a drop looks back.
const IDLE_US_MAX: i64 = 90 * 86_400_000_000;

struct Saved {
    /// Each reader, and its last read in microseconds since 1970.
    all: Vec<(Reader, i64)>,
}
stoa_protocol::wire_struct!(Saved { all: list });

/// The file of a node's readers.
pub(super) struct ReaderFile {
    ctx: Arc<NodeContext>,
    readers: Arc<Readers>,
    /// Whether a change has yet to be written. It is locked during a write.
    is_outdated: tokio::sync::Mutex<bool>,
}

impl ReaderFile {
    pub(super) fn new(ctx: &Arc<NodeContext>, readers: &Arc<Readers>) -> Arc<Self> {
        Arc::new(Self { ctx: ctx.clone(), readers: readers.clone(), is_outdated: false.into() })
    }

    /// Loads the readers, and starts to save them. A damaged file does not keep the node from serving.
    pub(super) async fn start(self: &Arc<Self>) {
        match read_if_exists(&self.ctx.env.disk, FILE, FILE_BYTES_MAX).await.map(|file| file.as_deref().map(decode)) {
            Ok(None) => {}
            Ok(Some(Some(saved))) => self.restore(saved),
            Ok(Some(None)) => tracing::warn!("the file of earlier readers is corrupt"),
            Err(error) => tracing::warn!(%error, "cannot read the file of earlier readers"),
        }
        let file = self.clone();
        self.ctx.spawn_critical("save the readers", async move {
            loop {
                stoa_env::sleep(CHECK_EVERY).await;
                let count = file.save(LAG_MAX).await;
                stoa_env::sleep(PAUSE_PER_READER * count as u32).await;
            }
        });
    }

    /// Writes the file if it lacks a reader, or is over `tolerance` behind. Returns the number of readers in the write.
    pub(super) async fn save(&self, tolerance: Duration) -> usize {
        let mut is_outdated = self.is_outdated.lock().await;
        let is_retry = *is_outdated;
        *is_outdated |= self.readers.take_has_changed(tolerance);
        if !*is_outdated {
            return 0;
        }
        let (idle, now_us) = (self.readers.idle_by_reader(self.ctx.now()), self.ctx.wall_us());
        let all = idle.into_iter().map(|(reader, idle_us)| (reader, now_us.saturating_sub(idle_us)));
        let saved = Saved { all: all.collect() };
        match write_atomic(&self.ctx.env.disk, FILE, encode(&saved)).await {
            Ok(()) => *is_outdated = false,
            Err(_) if is_retry => {}
            Err(error) => tracing::warn!(%error, "cannot save the readers, so a restart would forget the newest"),
        }
        saved.all.len()
    }

    fn restore(&self, saved: Saved) {
        let (now, now_us) = (self.ctx.now(), self.ctx.wall_us());
        for (reader, read_us) in saved.all {
            let idle_us = now_us.saturating_sub(read_us).max(0);
            if idle_us < IDLE_US_MAX {
                self.readers.restore(reader, idle_us, now);
            }
        }
    }
}

fn encode(saved: &Saved) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    saved.put(&mut bytes);
    crc32fast::hash(&bytes).put(&mut bytes);
    bytes
}

fn decode(file: &[u8]) -> Option<Saved> {
    Saved::from_bytes(verify_checksum(file)?.strip_prefix(MAGIC)?).ok()
}
