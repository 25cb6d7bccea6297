//! Diffs between two versions of the cluster metadata, which update a node's copy. A diff contains only the changes to
//! the catalog and the erasure lists. Everything else is small and is sent in full.
//!
//! ```text
//! u32 length | the new state, with an empty catalog and only the changed erasures | catalog changes, up to the end
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use stoa_catalog::{Catalog, Change};
use stoa_protocol::codec::{DecodeError, Reader, Wire, put_bytes};
use stoa_protocol::{ClusterId, MapVersion};

use super::state::ClusterMetadata;

/// The approximate number of bytes to encode or apply before the caller can yield.
const CHUNK_BYTES: usize = 64 << 10;

/// The number of versions that [`History`] keeps as bases for diffs. They share their unchanged parts in memory.
pub const HISTORY_MAX: usize = 64;

/// The bytes that turn `before` into `after`, in pieces, so that the caller can yield between them.
pub fn pieces<'a>(before: &'a ClusterMetadata, after: &'a ClusterMetadata) -> impl Iterator<Item = Vec<u8>> + 'a {
    let erasures = after.erasures.since(&before.erasures);
    let rest = ClusterMetadata { catalog: Catalog::default(), erasures, ..after.versioned() };
    let mut out = Vec::new();
    put_bytes(&rest.to_bytes(), &mut out);
    let mut changes = after.catalog.diff_since(&before.catalog).fuse();
    std::iter::from_fn(move || {
        let start = out.len();
        while out.len() - start <= CHUNK_BYTES
            && let Some(change) = changes.next()
        {
            change.put(&mut out);
        }
        (!out.is_empty()).then(|| std::mem::take(&mut out))
    })
}

/// Applies the bytes of [`pieces`], one piece at a time.
#[derive(Debug)]
pub struct Patch<'a> {
    input: Reader<'a>,
    state: ClusterMetadata,
}

impl<'a> Patch<'a> {
    /// Applies everything except the catalog changes.
    pub fn new(before: &ClusterMetadata, bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes);
        let rest: Vec<u8> = Wire::get(&mut input)?;
        let rest = ClusterMetadata::from_bytes(&rest)?;
        let erasures = before.erasures.clone().with(rest.erasures.clone());
        Ok(Self { input, state: ClusterMetadata { catalog: before.catalog.clone(), erasures, ..rest } })
    }

    /// Applies the next piece, and returns the new state after the last one.
    pub fn step(&mut self) -> Result<Option<ClusterMetadata>, DecodeError> {
        let start = self.input.position();
        while self.input.left() > 0 && self.input.position() - start <= CHUNK_BYTES {
            self.state.catalog.apply_difference(Change::get(&mut self.input)?);
        }
        Ok((self.input.left() == 0).then(|| self.state.clone()))
    }
}

/// The most recent versions of the cluster metadata.
#[derive(Debug)]
pub struct History {
    empty: Arc<ClusterMetadata>,
    states: VecDeque<Arc<ClusterMetadata>>,
}

impl History {
    /// Creates an empty history.
    pub fn new(cluster: ClusterId) -> Self {
        Self { empty: Arc::new(ClusterMetadata::new(cluster)), states: VecDeque::new() }
    }

    /// Adds a state, which must be newer than all earlier ones. Evicts the oldest if the history is full.
    pub fn push(&mut self, state: &Arc<ClusterMetadata>) {
        if self.states.len() == HISTORY_MAX {
            self.states.pop_front();
        }
        self.states.push_back(state.clone());
    }

    /// The state at `version`, if it is still kept.
    pub fn get(&self, version: MapVersion) -> Option<&Arc<ClusterMetadata>> {
        let known = self.states.binary_search_by_key(&version, |state| state.map.version);
        known.ok().map(|at| &self.states[at])
    }

    /// All states that are still kept.
    pub fn newest_first(&self) -> impl Iterator<Item = &Arc<ClusterMetadata>> {
        self.states.iter().rev()
    }

    /// Like [`Self::get`], but falls back to the state of an unformed cluster, which is a valid base for every node.
    pub fn get_or_empty(&self, version: MapVersion) -> &Arc<ClusterMetadata> {
        self.get(version).unwrap_or(&self.empty)
    }
}
