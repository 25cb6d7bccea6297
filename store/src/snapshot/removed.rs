//! The keys that some sweeps have removed, as one sequence by hash and key.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::{Buf, Bytes};

use crate::index::index_hash;

/// The keys that are left.
pub(super) struct RemovedKeys {
    seed: u64,
    /// Of each sweep the next hash and key, and the keys after it.
    sweeps: BinaryHeap<Reverse<(u64, Bytes, Bytes)>>,
}

impl RemovedKeys {
    /// Those of [`Changed::removed`](crate::eras::Changed::removed).
    pub fn new(seed: u64, sweeps: Vec<Bytes>) -> Self {
        let mut all = Self { seed, sweeps: BinaryHeap::new() };
        sweeps.into_iter().for_each(|keys| all.push(keys));
        all
    }

    /// The next key behind its hash.
    #[inline]
    pub fn peek(&self) -> Option<(u64, &[u8])> {
        self.sweeps.peek().map(|Reverse((hash, key, _))| (*hash, &key[..]))
    }

    /// Goes past that key, however often it was removed.
    pub fn pass(&mut self) {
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
