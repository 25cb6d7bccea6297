//! What a root state has that an earlier one has not: nodes that know the one are told the other by this. The catalog by its changes, all
//! else whole, which is small.
//!
//! ```text
//! u32 length and the state with an empty catalog and only the erasures that changed; then changes of the catalog up to the end
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use stoa_catalog::{Catalog, Change};
use stoa_protocol::codec::{DecodeError, Reader, Wire, put_bytes};
use stoa_protocol::{ClusterId, MapVersion};

use super::state::RootState;

/// Bytes that are made between two chances for others to run.
const PIECE_BYTES: usize = 64 << 10;

/// Versions that are remembered, to tell what has changed since. They share what is equal in them.
pub const REMEMBERED_MAX: usize = 64;

/// The bytes that turn `before` into `after`, in pieces, so that the caller can yield between them.
pub fn pieces<'a>(before: &'a RootState, after: &'a RootState) -> impl Iterator<Item = Vec<u8>> + 'a {
    let erasures = after.erasures.since(&before.erasures);
    let around = RootState { catalog: Catalog::default(), erasures, ..after.versioned() };
    let mut out = Vec::new();
    put_bytes(&around.to_bytes(), &mut out);
    let mut changes = after.catalog.changes_since(&before.catalog).fuse();
    std::iter::from_fn(move || {
        let start = out.len();
        while out.len() - start <= PIECE_BYTES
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
    state: RootState,
}

impl<'a> Patch<'a> {
    /// Applies everything except the catalog changes.
    pub fn new(before: &RootState, bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes);
        let around: Vec<u8> = Wire::get(&mut input)?;
        let around = RootState::from_bytes(&around)?;
        let erasures = before.erasures.clone().with(around.erasures.clone());
        Ok(Self { input, state: RootState { catalog: before.catalog.clone(), erasures, ..around } })
    }

    /// Applies the next piece, and returns the new state after the last one.
    pub fn step(&mut self) -> Result<Option<RootState>, DecodeError> {
        let start = self.input.position();
        while self.input.left() > 0 && self.input.position() - start <= PIECE_BYTES {
            self.state.catalog.take(Change::get(&mut self.input)?);
        }
        Ok((self.input.left() == 0).then(|| self.state.clone()))
    }
}

/// The last versions of a root state.
#[derive(Debug)]
pub struct History {
    empty: Arc<RootState>,
    states: VecDeque<Arc<RootState>>,
}

impl History {
    /// That of a cluster that has not been formed.
    pub fn new(cluster: ClusterId) -> Self {
        Self { empty: Arc::new(RootState::new(cluster)), states: VecDeque::new() }
    }

    /// Remembers a state, newer than those before.
    pub fn note(&mut self, state: &Arc<RootState>) {
        if self.states.len() == REMEMBERED_MAX {
            self.states.pop_front();
        }
        self.states.push_back(state.clone());
    }

    /// The state of a version, if it is remembered.
    pub fn get(&self, version: MapVersion) -> Option<&Arc<RootState>> {
        let known = self.states.binary_search_by_key(&version, |state| state.map.version);
        known.ok().map(|at| &self.states[at])
    }

    /// The same, or the state that everybody knows: nothing.
    pub fn get_or_empty(&self, version: MapVersion) -> &Arc<RootState> {
        self.get(version).unwrap_or(&self.empty)
    }
}
