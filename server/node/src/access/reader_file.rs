//! Saves this node's [readers](super::gate::readers), so that a drop after a restart still finds a weekly job.
//!
//! The file has a magic number, a list of readers with the wall-clock time of their last read, the time before which
//! readers are unknown, and a CRC-32. Reads never wait for it, so a crash loses the readers that are newer than
//! [`CHECK_EVERY`].

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use stoa_protocol::Wire;
use stoa_protocol::versions::EXACT_VERSION;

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
    unknown_before_us: Option<i64>,
}
stoa_protocol::wire_struct!(Saved { all: list, unknown_before_us });

/// The file of a node's readers.
pub(crate) struct ReaderFile {
    ctx: Arc<NodeContext>,
    readers: Arc<Readers>,
    /// When the node started without its earlier readers, after an upgrade or with a damaged file.
    unknown_before_us: OnceLock<i64>,
    /// Whether a change has yet to be written. It is locked during a write.
    is_outdated: tokio::sync::Mutex<bool>,
}

impl ReaderFile {
    pub(super) fn new(ctx: &Arc<NodeContext>, readers: &Arc<Readers>) -> Arc<Self> {
        Arc::new(Self {
            ctx: ctx.clone(),
            readers: readers.clone(),
            unknown_before_us: OnceLock::new(),
            is_outdated: false.into(),
        })
    }

    /// Loads the readers, and starts to save them. A damaged file does not keep the node from serving.
    pub(super) async fn start(self: &Arc<Self>) {
        let state = self.ctx.state();
        let is_upgraded = state.cluster_version < EXACT_VERSION && state.catalog.groups().next().is_some();
        match read_if_exists(&self.ctx.env.disk, FILE, FILE_BYTES_MAX).await.map(|file| file.as_deref().map(decode)) {
            Ok(None) if is_upgraded => self.start_over().await,
            Ok(None) => {}
            Ok(Some(Some(saved))) => self.restore(saved),
            Ok(Some(None)) | Err(_) => {
                tracing::warn!("the file of earlier readers is corrupt or unreadable");
                self.start_over().await;
            }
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

    /// The microseconds for which readers are known, unless all of them are.
    pub(crate) fn observed_us(&self) -> Option<u64> {
        Some(self.ctx.wall_us().saturating_sub(*self.unknown_before_us.get()?).max(0) as u64)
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
        let saved = Saved { all: all.collect(), unknown_before_us: self.unknown_before_us.get().copied() };
        match write_atomic(&self.ctx.env.disk, FILE, encode(&saved)).await {
            Ok(()) => *is_outdated = false,
            Err(_) if is_retry => {}
            Err(error) => tracing::warn!(%error, "cannot save the readers, so a restart would forget the newest"),
        }
        saved.all.len()
    }

    async fn start_over(&self) {
        _ = self.unknown_before_us.set(self.ctx.wall_us());
        *self.is_outdated.lock().await = true;
        self.save(Duration::ZERO).await;
    }

    fn restore(&self, saved: Saved) {
        saved.unknown_before_us.into_iter().for_each(|time_us| _ = self.unknown_before_us.set(time_us));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read() {
        let mut file = include_bytes!("../../../../tests/fixtures/readers-1.bin").to_vec();
        let saved = decode(&file).unwrap();
        let reader = Reader { who: "weekly".into(), view: "shop/rank@1".into(), groups: vec!["shop/prices@1".into()] };
        assert_eq!((saved.all, saved.unknown_before_us), (vec![(reader, 2_000)], Some(1_000)));
        file[20] ^= 1;
        assert!(decode(&file).is_none());
    }
}
