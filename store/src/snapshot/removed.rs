//! Merges the keys that several sweeps removed into one sequence, ordered by hash and key.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::{Buf, Bytes};

use crate::index::index_hash;

/// The remaining keys.
pub(super) struct RemovedKeys {
    seed: u64,
    /// For each sweep, its next hash and key, and its remaining encoded keys.
    sweeps: BinaryHeap<Reverse<(u64, Bytes, Bytes)>>,
}

impl RemovedKeys {
    /// `sweeps` comes from [`ChangeSet::removed`](crate::table::dirty_rows::ChangeSet::removed).
    pub fn new(seed: u64, sweeps: Vec<Bytes>) -> Self {
        let mut all = Self { seed, sweeps: BinaryHeap::new() };
        sweeps.into_iter().for_each(|keys| all.push(keys));
        all
    }

    /// The hash and bytes of the next key.
    #[inline]
    pub fn peek(&self) -> Option<(u64, &[u8])> {
        self.sweeps.peek().map(|Reverse((hash, key, _))| (*hash, &key[..]))
    }

    /// Advances past the next key, including duplicates from other sweeps.
    pub fn advance(&mut self) {
        while let Some(Reverse((hash, key, rest))) = self.sweeps.pop() {
            self.push(rest);
            if self.peek() != Some((hash, &key)) {
                return;
            }
        }
    }

    fn push(&mut self, mut keys: Bytes) {
        if keys.has_remaining() {
            let length = keys.get_u16_le();
            let key = keys.split_to(length.into());
            self.sweeps.push(Reverse((index_hash(self.seed, &key), key, keys)));
        }
    }
}
