//! An issuer may sign with a new key as soon as it publishes it. So a token with an unknown key ID is invalid only
//! after a fetch that started after the token first arrived has succeeded.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use crate::context::lock;

/// The most tokens in `awaited`. At the limit all are forgotten, which only delays their final rejection.
const TOKENS_MAX: usize = 1_024;

/// Coordinates token checks with the task that fetches the issuer's keys.
#[derive(Default)]
pub struct KeyFetches {
    state: Mutex<State>,
    wanted: Notify,
}

#[derive(Default)]
struct State {
    started: u64,
    succeeded: u64,
    /// By token hash, the number of the first fetch to start after that token first arrived.
    awaited: BTreeMap<u64, u64>,
}

impl KeyFetches {
    /// Records the start of a fetch. Fetches must not overlap.
    pub fn start(&self) {
        lock(&self.state).started += 1;
    }

    /// Records that the fetched keys are in use.
    pub fn succeed(&self) {
        let mut state = lock(&self.state);
        state.succeeded = state.started;
    }

    /// Waits until a token needs a fetch.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Whether a fetch may still find this token's key. If so, requests one.
    pub(super) fn request(&self, token: &str) -> bool {
        let (hash, mut state) = (xxh3_64(token.as_bytes()), lock(&self.state));
        // No task fetches keys.
        if state.started == 0 {
            return false;
        }
        if state.awaited.len() >= TOKENS_MAX {
            state.awaited.clear();
        }
        let next = state.started + 1;
        let awaited = *state.awaited.entry(hash).or_insert(next);
        if awaited == next {
            self.wanted.notify_one();
        }
        state.succeeded < awaited
    }
}
