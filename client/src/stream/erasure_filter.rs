//! A client's copy of the erasure lists, for backups and for keeping erased events out of history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::erasure::{
    CHANGE_KEYS_MAX, ERASURE_SEQUENCE, Erasure, ErasureChange, ErasureChanged, KeyHash, KeyHasher, ListId, ListPage,
    ListPageRequest, ListSummary, ListsAnswer, Salt,
};
use stoa_protocol::message::{Empty, Kind};
use stoa_protocol::{ErrorCode, FeatureGroup, MapVersion, RowBatch, RowOp};
use tokio::sync::Mutex;

use crate::admin::nodes::failed;
use crate::admin::records::upgrade_needed;
use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::error::{AdminError, CallError};
use crate::write::writer::ask_root;

/// How long a change of a list may take. It covers an election.
const DEADLINE: Duration = Duration::from_secs(30);
const WHAT: &str = "erasure list request";

/// The lists that a client has downloaded. Its filters share them.
#[derive(Default)]
pub(crate) struct Downloaded(Mutex<BTreeMap<Salt, Arc<Records>>>);

#[derive(Debug, Clone, Default)]
struct Records {
    /// Revisions cannot be compared across a recovery, which changes the epoch of this.
    as_of: MapVersion,
    revision: u64,
    erased: BTreeMap<KeyHash, Erasure>,
}

/// Removes erased events from the batches of one feature group.
#[derive(Debug, Clone)]
pub struct ErasureFilter {
    group: FeatureGroup,
    version: MapVersion,
    lists: Vec<(KeyHasher, Arc<Records>)>,
}

impl ErasureFilter {
    /// Includes every erasure that the nodes had when they sent their responses so far. Call it between receiving
    /// batches and filtering them. It sends no request unless the cluster metadata has changed.
    ///
    /// # Errors
    /// [`AdminError`]. The filter is then unchanged.
    pub async fn refresh<T: Transport>(&mut self, client: &Client<T>) -> Result<(), AdminError> {
        if !client.inner.shared.reflects(self.version, client.catalog_version()) {
            let heard = client.catalog_version();
            let lists = or_none(client.fetch_heard(Kind::ErasureLists, &Empty).await, heard)?;
            *self = client.filter_of(&self.group, lists).await?;
        }
        Ok(())
    }

    /// The batch without erased events and without the deletes that erased them, or `None` if nothing is left.
    /// `arrival_us` is the leader's timestamp of a batch from a change stream.
    pub fn retain(&self, batch: RowBatch, arrival_us: Option<i64>) -> Option<RowBatch> {
        if self.lists.is_empty() {
            return Some(batch);
        }
        let is_erased = |row: usize| {
            let mut erasures = self.lists.iter().filter_map(|(hasher, of)| of.erased.get(&hasher.hash(batch.key(row))));
            erasures.any(|erasure| {
                batch.event_time(row) <= erasure.cutoff_us(self.group.event_time.is_some())
                    || arrival_us.is_some_and(|us| us <= erasure.erased_us)
                    || (batch.op(row), batch.sequence(row)) == (RowOp::Delete, ERASURE_SEQUENCE)
            })
        };
        let kept: Vec<u32> = (0..batch.rows() as u32).filter(|row| !is_erased(*row as usize)).collect();
        if kept.len() == batch.rows() { Some(batch) } else { batch.select(&kept) }
    }
}

impl<T: Transport> Client<T> {
    /// A filter with every erasure that was made before this call.
    ///
    /// # Errors
    /// [`AdminError`]. The filter is empty for a caller who has no role in the feature group's project.
    pub async fn erasure_filter(&self, group: &FeatureGroup) -> Result<ErasureFilter, AdminError> {
        self.filter_of(group, self.erasure_lists().await?).await
    }

    /// The erasure lists that the caller may read and `is_wanted` accepts, for [`Client::change_erasures`].
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn export_erasures(&self, is_wanted: impl Fn(&ListId) -> bool) -> Result<Vec<ErasureChange>, AdminError> {
        let (ListsAnswer { version, lists }, mut exported) = (self.erasure_lists().await?, Vec::new());
        for list in lists.into_iter().filter(|list| is_wanted(&list.id)) {
            let erased = self.download(&list, version).await?.erased.iter().map(|(hash, of)| (*hash, *of)).collect();
            exported.push(ErasureChange { list: list.id, erased, lifted: Vec::new() });
        }
        Ok(exported)
    }

    /// Merges erasures into a list, in as many requests as it takes, and returns the number of changed records. This
    /// blocks writes but deletes no rows: see [`Client::forget`].
    ///
    /// # Errors
    /// [`AdminError`]: rejected without the permission, or if the list is full. Repeating the call is safe.
    pub async fn change_erasures(&self, change: &ErasureChange) -> Result<u64, AdminError> {
        let (shared, mut changed) = (&self.inner.shared, 0);
        let erased = change.erased.chunks(CHANGE_KEYS_MAX).map(|part| (part.to_vec(), Vec::new()));
        let lifted = change.lifted.chunks(CHANGE_KEYS_MAX).map(|part| (Vec::new(), part.to_vec()));
        for (erased, lifted) in erased.chain(lifted) {
            let part = ErasureChange { list: change.list.clone(), erased, lifted };
            let answer = ask_root(shared, Kind::Erase, &part, shared.now().plus(DEADLINE)).await;
            let answer: ErasureChanged = answer
                .map_err(|failure| upgrade_needed(failed("erasure", failure.last, DEADLINE, failure.attempts)))?;
            shared.hear_of_map(answer.version);
            changed += u64::from(answer.changed);
        }
        Ok(changed)
    }

    pub(crate) async fn erasure_lists(&self) -> Result<ListsAnswer, AdminError> {
        let heard = self.catalog_version();
        or_none(self.fetch(Kind::ErasureLists, &Empty).await, heard)
    }

    async fn filter_of(&self, group: &FeatureGroup, answer: ListsAnswer) -> Result<ErasureFilter, AdminError> {
        let mut lists = Vec::new();
        for list in &answer.lists {
            if let Some(hasher) = list.id.hasher(group) {
                lists.push((hasher, self.download(list, answer.version).await?));
            }
        }
        Ok(ErasureFilter { group: group.clone(), version: answer.version, lists })
    }

    /// Fetches the records that have changed since the last call.
    async fn download(&self, list: &ListSummary, as_of: MapVersion) -> Result<Arc<Records>, AdminError> {
        let mut downloaded = self.inner.shared.erasures.0.lock().await;
        let known = downloaded.entry(list.id.salt).or_default();
        if known.as_of.epoch() != as_of.epoch() || self.inner.shared.has_lost(known.as_of) {
            *known = Arc::default();
        }
        if known.revision >= list.revision {
            return Ok(known.clone());
        }
        let (records, mut next) = (Arc::make_mut(known), Some(KeyHash::default()));
        while let Some(from) = next {
            let request = ListPageRequest { salt: list.id.salt, since: records.revision, from };
            let page = self.fetch_heard::<_, ListPage>(Kind::ErasurePage, &request).await;
            let page = page.map_err(|error| failed(WHAT, error, OPEN_DEADLINE, 1))?;
            records.erased.extend(page.erased);
            next = page.next;
        }
        (records.revision, records.as_of) = (list.revision, as_of);
        Ok(known.clone())
    }
}

/// A node that does not know the request keeps the cluster below the version that has erasures.
fn or_none(answer: Result<ListsAnswer, CallError>, version: MapVersion) -> Result<ListsAnswer, AdminError> {
    match answer {
        Err(error) if error.refusal().is_some_and(|body| body.code == ErrorCode::BadRequest) => {
            Ok(ListsAnswer { version, lists: Vec::new() })
        }
        answer => answer.map_err(|error| failed(WHAT, error, OPEN_DEADLINE, 1)),
    }
}
