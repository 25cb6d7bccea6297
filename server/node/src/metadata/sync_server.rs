//! Other nodes copy the root state from this one: they are told what has changed since the version that they know, in pieces that fit
//! a frame.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use stoa_protocol::codec::Wire;
use stoa_protocol::message::{FollowAnswer, FollowRequest, WatchRequest};
use stoa_protocol::{ClusterId, MapVersion};
use stoa_raft::root::difference::{History, difference};

use super::Metadata;

/// How long a question for something new waits here.
const WATCH_LIMIT: Duration = Duration::from_secs(1);

/// Bytes of one answer.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// Long differences that are fetched at once; each may have the size of the catalog.
const LARGE_DIFFS_MAX: usize = 4;

/// What this node can tell others.
#[derive(Debug)]
pub(crate) struct SyncServer {
    history: Mutex<History>,
    /// What is longer than one answer stays while somebody fetches it, the one that was asked for last at the end.
    large: Mutex<VecDeque<Diff>>,
}

/// A difference between two versions.
#[derive(Debug, Clone)]
struct Diff {
    from: MapVersion,
    to: MapVersion,
    bytes: Bytes,
}

impl SyncServer {
    pub(crate) fn new(cluster: ClusterId) -> Self {
        Self { history: Mutex::new(History::new(cluster)), large: Mutex::default() }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn large(&self) -> MutexGuard<'_, VecDeque<Diff>> {
        self.large.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// A difference that somebody fetches, to `to` from what he knows, or from nothing.
    fn cached(&self, known: MapVersion, to: MapVersion) -> Option<Diff> {
        let mut large = self.large();
        let is = |from| move |one: &Diff| (one.from, one.to) == (from, to);
        let at = large.iter().position(is(known)).or_else(|| large.iter().position(is(MapVersion(0))))?;
        let found = large.remove(at)?;
        large.push_back(found.clone());
        Some(found)
    }

    /// What makes `to` of what somebody knows, if `to` is remembered.
    async fn difference(&self, known: MapVersion, to: MapVersion) -> Option<Diff> {
        if let Some(large) = self.cached(known, to) {
            return Some(large);
        }
        let (before, after) = {
            let history = self.history();
            (history.get_or_empty(known).clone(), history.get(to)?.clone())
        };
        let from = before.map.version;
        let diff = Diff { from, to, bytes: Bytes::from(difference(&before, &after).await) };
        if diff.bytes.len() > CHUNK_BYTES_MAX {
            let mut large = self.large();
            if large.len() == LARGE_DIFFS_MAX {
                large.pop_front();
            }
            large.push_back(diff.clone());
        }
        Some(diff)
    }
}

impl Metadata {
    /// Answers a watch of a program of before: the state if it is newer than what the asker has, now or soon; else nothing.
    pub(crate) async fn handle_watch(&self, request: WatchRequest, limit: Duration) -> Bytes {
        match self.newer_than(request.known, limit).await {
            Some(_) => self.ctx.state().to_bytes().into(),
            None => Bytes::new(),
        }
    }

    /// What is newer than what the asker knows, now or soon: nothing, or a piece of it.
    pub(crate) async fn handle_sync(&self, request: FollowRequest, limit: Duration) -> Bytes {
        let FollowRequest { known, piece } = request;
        let (mut diff, mut at) = (None, 0);
        if let Some((to, next)) = piece {
            (diff, at) = (self.sync_server.difference(known, to).await, next);
        }
        if diff.as_ref().is_none_or(|diff| at as usize >= diff.bytes.len()) {
            // The first piece, or one of a version that is forgotten: it begins anew.
            let Some(newest) = self.newer_than(known, limit).await else { return Bytes::new() };
            (diff, at) = (self.sync_server.difference(known, newest).await, 0);
        }
        let Some(Diff { from, to, bytes }) = diff else { return Bytes::new() };
        let end = bytes.len().min(at as usize + CHUNK_BYTES_MAX);
        if end == bytes.len() {
            self.sync_server.large().retain(|large| (large.from, large.to) != (from, to));
        }
        let total = bytes.len() as u64;
        FollowAnswer { from, to, total, at, bytes: bytes[at as usize..end].to_vec() }.to_bytes().into()
    }

    async fn newer_than(&self, known: MapVersion, limit: Duration) -> Option<MapVersion> {
        let mut watch = self.ctx.state.subscribe();
        let newer = watch.wait_for(|state| state.map.version > known);
        let state = stoa_env::timeout(limit.min(WATCH_LIMIT), newer).await.ok()?.ok()?;
        Some(state.map.version)
    }
}
