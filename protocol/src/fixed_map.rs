//! Hash maps with a fixed hasher, so that equal inputs give the same iteration order in every process.
//!
//! Collisions can be crafted, so use them for user-chosen keys only if the map's size is bounded.

#[allow(clippy::disallowed_types)] // The deterministic aliases below are built from these.
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

use xxhash_rust::xxh3::Xxh3Default;

/// XXH3-64 with seed 0.
#[derive(Default)]
pub struct FixedHasher(Xxh3Default);

impl Hasher for FixedHasher {
    fn finish(&self) -> u64 {
        self.0.digest()
    }
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }
}

/// A hash map with a fixed hasher.
#[allow(clippy::disallowed_types)] // This is the replacement that the lint recommends.
pub type FixedMap<K, V> = HashMap<K, V, BuildHasherDefault<FixedHasher>>;
/// A hash set with a fixed hasher.
#[allow(clippy::disallowed_types)] // This is the replacement that the lint recommends.
pub type FixedSet<K> = HashSet<K, BuildHasherDefault<FixedHasher>>;
