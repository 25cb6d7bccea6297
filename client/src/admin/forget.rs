//! Erases keys from the online store. The order of the steps matters:
//!
//! 1. The keys enter the erasure list, and every node confirms it. From then on, old events are dropped.
//! 2. The leaders delete the stored rows.
//! 3. The cutoff of a key that had rows dated in the future moves past them, so that they cannot be replayed either.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use futures_util::{StreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::erasure::{
    ALL_ERASURES, Erasure, ErasureChange, ErasurePlan, ErasurePlanRequest, ErasureScope, KeyHash, ListId,
    PURGE_KEYS_MAX, PurgeRequest, PurgeRows, Purged, Salt,
};
use stoa_protocol::erasure_status::{ERASURE_LEASE_US, ErasureId, ErasureRequest, ErasureStep, ErasureUpdate};
use stoa_protocol::key::{KeyBlock, encode_key, key_prefix, partition_hash};
use stoa_protocol::map::PartitionSet;
use stoa_protocol::message::Kind;
use stoa_protocol::{
    DecodeError, ErrorClass, ErrorCode, FeatureGroup, KeyValue, MapVersion, NodeId, PartitionId, Wire,
};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::Resend;
use crate::cluster::older_nodes::{or_empty, upgrade_needed};
use crate::cluster::routes::partition_set;
use crate::error::{AdminError, WriteError, admin_error};
use crate::write::writer::is_sealed;

/// How long one request may take, and how long a feature group is retried. Both cover an election.
const DEADLINE: Duration = Duration::from_secs(10);
const RETRY_LIMIT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How many feature groups, and how many partitions of each, are processed concurrently.
const CONCURRENCY: usize = 4;

/// What [`Client::forget`] did.
#[derive(Debug)]
#[non_exhaustive]
pub struct Forgotten {
    /// The ID under which the cluster tracks this erasure, if [`Client::forget_recorded`] registered it.
    pub id: Option<ErasureId>,
    /// The time of the erasure, in microseconds since 1970.
    pub erased_us: i64,
    /// For each key, in the order given, its hash in the erasure list and the newest event time that is erased.
    pub keys: Vec<(KeyHash, i64)>,
    /// The plan as of the erasure. It includes feature groups that were created after the plan that was given.
    pub plan: ErasurePlan,
    /// The result for each of its feature groups.
    pub groups: Vec<ErasedGroup>,
    /// Nodes that may not enforce the erasure yet, each with the reason.
    pub unconfirmed: BTreeMap<NodeId, String>,
}

/// What [`Client::forget`] did in one feature group.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ErasedGroup {
    /// The number of rows deleted in [`Self::partitions`]. After a retry, it can be inexact.
    pub rows: u64,
    /// The partitions that can have held the keys, and now have no rows of them.
    pub partitions: BTreeSet<PartitionId>,
    /// The feature group's late horizon, for which tombstones hold the keys.
    pub late_horizon_us: i64,
    /// Whether it is the log of a view, which has no tombstones.
    pub is_log: bool,
    /// Why rows may remain.
    pub error: Option<WriteError>,
    /// The keys that had an event after the cutoff, each with the time of that event.
    later: Vec<(KeyHash, i64)>,
}

impl ErasedGroup {
    /// Whether the only error is that the rows belong to another cluster. A mirror in this one has been erased.
    pub fn is_elsewhere(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.code() == Some(ErrorCode::WrongCluster))
    }
}

/// One erasure, while its rows are deleted.
struct Purge<'a, T: Transport> {
    client: &'a Client<T>,
    list: &'a ListId,
    erased_us: i64,
    keys: &'a [Vec<KeyValue>],
}

impl<T: Transport> Client<T> {
    /// What erasing keys of an entity would affect.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator or owns every affected project.
    pub async fn plan_erasure(&self, request: &ErasurePlanRequest) -> Result<ErasurePlan, AdminError> {
        let plan = self.fetch(Kind::ErasurePlan, request).await;
        plan.map_err(|error| upgrade_needed(admin_error("erasure plan", error, OPEN_DEADLINE, 1)))
    }

    /// Erases keys of an entity from every feature group whose key contains them, and blocks their old events for
    /// good. It does not rewrite history or reach other clusters, as `stoa forget` does.
    /// Repeating the call finishes an interrupted one.
    ///
    /// # Errors
    /// [`AdminError`]. Failures in single feature groups are in [`Forgotten::groups`].
    pub async fn forget(&self, request: &ErasurePlanRequest, keys: &[Vec<KeyValue>]) -> Result<Forgotten, AdminError> {
        let list = self.list_for(request).await?;
        self.erase_keys(request, list, keys, self.cluster_time_us().await, None).await
    }

    /// Like [`Self::forget`], but from cluster version 18 on it first registers the erasure, so that the cluster
    /// finishes it if the call does not. That includes history tables and a home cluster's members.
    ///
    /// # Errors
    /// As for [`Self::forget`].
    pub async fn forget_recorded(
        &self,
        request: &ErasurePlanRequest,
        keys: &[Vec<KeyValue>],
        mut record: ErasureRequest,
    ) -> Result<Forgotten, AdminError> {
        let (id, mut list) = (record.id, self.list_for(request).await?);
        (record.keys, record.erased_us) = (keys.len() as u32, self.cluster_time_us().await);
        loop {
            let sorted = BTreeSet::from_iter(hashes(&list, keys)?.iter().map(Wire::to_bytes));
            record.digest = list.salt.hash(sorted.iter().map(Vec::as_slice));
            let begin = ErasureUpdate::Begin(Arc::new((list.clone(), record.clone())));
            match or_empty(self.update_erasures(begin).await.map(Some))? {
                None => return self.erase_keys(request, list, keys, record.erased_us, None).await,
                // The cluster already uses another salt for this list, so the keys are hashed again.
                Some(Some(salt)) => list.salt = salt,
                Some(None) => break,
            }
        }
        let renew = pin!(async {
            loop {
                stoa_env::sleep(Duration::from_micros(ERASURE_LEASE_US as u64 / 3)).await;
                _ = self.advance_erasure(id, ErasureStep::Running).await;
            }
        });
        let erase = Box::pin(self.erase_keys(request, list, keys, record.erased_us, Some(id)));
        let forgotten = select(erase, renew).await.factor_first().0?;
        if forgotten.groups.iter().all(|group| group.error.is_none() || group.is_elsewhere()) {
            // If this fails, the cluster repeats the deletion.
            _ = self.advance_erasure(id, ErasureStep::RowsDeleted).await;
        }
        Ok(forgotten)
    }

    async fn list_for(&self, request: &ErasurePlanRequest) -> Result<ListId, AdminError> {
        let scope = self.plan_erasure(request).await?.scope;
        let known = self.erasure_lists().await?.lists.into_iter().map(|list| list.id).find(|id| id.scope == scope);
        Ok(known.unwrap_or_else(|| ListId { salt: Salt { bits: self.inner.shared.entropy.next_u128() }, scope }))
    }

    async fn erase_keys(
        &self,
        request: &ErasurePlanRequest,
        list: ListId,
        keys: &[Vec<KeyValue>],
        erased_us: i64,
        id: Option<ErasureId>,
    ) -> Result<Forgotten, AdminError> {
        let hashes = hashes(&list, keys)?;
        let change = |cutoffs: &BTreeMap<KeyHash, i64>| {
            let erased =
                cutoffs.iter().map(|(hash, &until_us)| (*hash, Erasure { erased_us, until_us, lifted: false }));
            ErasureChange { list: list.clone(), erased: erased.collect(), lifted: Vec::new() }
        };
        self.change_erasures(&change(&hashes.iter().map(|hash| (*hash, erased_us)).collect())).await?;
        if let Some(id) = id {
            self.advance_erasure(id, ErasureStep::Listed).await?;
        }
        let mut unconfirmed = self.unconfirmed().await;

        let plan = self.plan_erasure(request).await?;
        let purge = Purge { client: self, list: &list, erased_us, keys };
        // Iterate by index, because a closure that takes a reference would keep this future from being `Send`.
        let purges = stream::iter(0..plan.groups.len()).map(|at| purge.group(&plan.groups[at]));
        let groups: Vec<_> = purges.buffered(CONCURRENCY).collect().await;
        let (mut later, requested) = (BTreeMap::new(), BTreeSet::from_iter(&hashes));
        for &(hash, us) in groups.iter().flat_map(|group| &group.later).filter(|(hash, _)| requested.contains(hash)) {
            later.entry(hash).and_modify(|known| *known = us.max(*known)).or_insert(us);
        }
        if !later.is_empty() {
            self.change_erasures(&change(&later)).await?;
            unconfirmed.extend(self.unconfirmed().await);
        }
        let keys = hashes.iter().map(|hash| (*hash, later.get(hash).copied().unwrap_or(erased_us))).collect();
        Ok(Forgotten { id, erased_us, keys, plan, groups, unconfirmed })
    }

    /// Scans a feature group or its mirror, and deletes what an erasure list covers. Call it after
    /// [`Self::change_erasures`] with a list from elsewhere. Returns the number of rows affected.
    ///
    /// # Errors
    /// [`WriteError`]. Repeating the call is safe.
    pub async fn purge_erased(&self, list: &ListId, group: &str) -> Result<u64, WriteError> {
        if list.hasher(self.group(group).await?.definition()).is_none() {
            return Ok(0);
        }
        let erased = Purge { client: self, list, erased_us: ALL_ERASURES, keys: &[] }.group(group).await;
        let is_mirror = erased.is_elsewhere();
        erased.error.filter(|_| !is_mirror).map_or(Ok(erased.rows), Err)
    }

    /// The nodes that may not enforce the erasure yet. If the check fails, the erasure stands and all are listed.
    async fn unconfirmed(&self) -> BTreeMap<NodeId, String> {
        let all = |error: AdminError| self.map().nodes.iter().map(|node| (node.id, error.to_string())).collect();
        self.unconfirmed_nodes(DEADLINE).await.unwrap_or_else(all).into_iter().collect()
    }

    /// The scopes of the erasure lists that the caller may read.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn erasure_scopes(&self) -> Result<Vec<ErasureScope>, AdminError> {
        Ok(self.erasure_lists().await?.lists.into_iter().map(|list| list.id.scope).collect())
    }

    /// Lets feature groups without event time accept erased keys again. Events from before the erasure stay blocked
    /// where they can be recognized. Returns the number of records changed. A list is left alone if it excludes the
    /// entity, or applies to one that `scope` excludes.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn lift_erasure(
        &self,
        entity: &str,
        scope: &ErasureScope,
        keys: &[Vec<KeyValue>],
    ) -> Result<u64, AdminError> {
        let is_within = |of: &ErasureScope| {
            of.columns == scope.columns
                && !of.excluded.iter().any(|name| name == entity)
                && scope.excluded.iter().all(|name| of.excluded.contains(name))
        };
        let mut changed = 0;
        for list in self.erasure_lists().await?.lists.into_iter().filter(|list| is_within(&list.id.scope)) {
            let lifted = hashes(&list.id, keys)?;
            changed += self.change_erasures(&ErasureChange { list: list.id, erased: Vec::new(), lifted }).await?;
        }
        Ok(changed)
    }
}

fn hashes(list: &ListId, keys: &[Vec<KeyValue>]) -> Result<Vec<KeyHash>, DecodeError> {
    let types: Vec<_> = list.scope.columns.iter().map(|column| column.ty).collect();
    let hash = |key: &Vec<KeyValue>| {
        let mut bytes = Vec::new();
        encode_key(&types, key, &mut bytes).map_err(|error| DecodeError::invalid("a key", "invalid", error))?;
        Ok(list.salt.hash([&bytes[..]]))
    };
    keys.iter().map(hash).collect()
}

impl<T: Transport> Purge<'_, T> {
    async fn group(&self, name: &str) -> ErasedGroup {
        let mut erased = ErasedGroup::default();
        erased.error = self.try_group(name, Kind::Purge, &mut erased).await.err();
        if erased.is_elsewhere()
            && let Err(error) = self.try_group(name, Kind::PurgeMirror, &mut erased).await
        {
            erased.error = Some(error);
        }
        erased
    }

    async fn try_group(&self, name: &str, kind: Kind, erased: &mut ErasedGroup) -> Result<(), WriteError> {
        let (shared, opened, mut retry_until) = (&self.client.inner.shared, self.client.group(name).await?, None);
        let group = opened.definition();
        (erased.late_horizon_us, erased.is_log) = (group.late_horizon_us, group.is_log());
        loop {
            // After a split or merge, the map has new partitions in place of those that failed.
            let map = self.client.map();
            let set = partition_set(&map, group.set)?;
            let mut work = purge_work(self.list, self.erased_us, self.keys, group, set);
            work.retain(|partition, _| !erased.partitions.contains(partition));
            let purges = stream::iter(work).map(|(partition, rows)| self.partition(kind, group, partition, rows));
            let mut failure = None;
            for (partition, purged, result) in purges.buffered(CONCURRENCY).collect::<Vec<_>>().await {
                erased.later.extend(purged.later);
                match result {
                    Ok(()) => {
                        erased.rows += purged.deleted;
                        erased.partitions.insert(partition);
                    }
                    Err(error) => failure = Some(error),
                }
            }
            let Some(error) = failure else { return Ok(()) };
            let is_final = error.class() == ErrorClass::Reject && !is_sealed(&error);
            if is_final || shared.now() >= *retry_until.get_or_insert(shared.now().plus(RETRY_LIMIT)) {
                return Err(error);
            }
            shared.want_map(MapVersion(map.version.0 + 1));
            stoa_env::sleep(RETRY_PAUSE).await;
        }
    }

    async fn partition(
        &self,
        kind: Kind,
        group: &FeatureGroup,
        partition: PartitionId,
        mut work: Vec<PurgeRows>,
    ) -> (PartitionId, Purged, Result<(), WriteError>) {
        let mut total = Purged::default();
        while let Some(rows) = work.pop() {
            let request =
                PurgeRequest { partition, group: group.id, salt: self.list.salt, erased_us: self.erased_us, rows };
            let Purged { deleted, later, next } =
                match self.client.ask_leader(partition, kind, &request, DEADLINE, Resend::Always).await {
                    Ok(purged) => purged,
                    Err(error) => return (partition, total, Err(error)),
                };
            total.deleted += deleted;
            total.later.extend(later);
            work.extend(next.map(PurgeRows::Scan));
        }
        (partition, total, Ok(()))
    }
}

/// The partitions that can hold the keys. Where a row's key has other columns too, they are scanned.
fn purge_work(
    list: &ListId,
    erased_us: i64,
    keys: &[Vec<KeyValue>],
    group: &FeatureGroup,
    set: &PartitionSet,
) -> BTreeMap<PartitionId, Vec<PurgeRows>> {
    let (types, positions) = (group.entity.key_types(), list.scope.positions(&group.entity).unwrap_or_default());
    let known: Vec<usize> = (0..types.len()).map_while(|at| positions.iter().position(|of| *of == at)).collect();
    let (scan, partition_by) = (|| vec![PurgeRows::Scan(0)], usize::from(group.entity.partition_by));
    if known.len() < partition_by || erased_us == ALL_ERASURES {
        return set.partitions.iter().map(|partition| (partition.id, scan())).collect();
    }
    let mut prefixes = BTreeMap::<_, Vec<Vec<u8>>>::new();
    for key in keys {
        let (values, mut bytes) = (Vec::from_iter(known.iter().map(|at| key[*at].clone())), Vec::new());
        // An integer that does not fit this group's column has no rows.
        if encode_key(&types[..known.len()], &values, &mut bytes).is_ok() {
            let hash = partition_hash(key_prefix(&types, &bytes, partition_by).unwrap_or(&bytes));
            set.partition_of(hash).into_iter().for_each(|of| prefixes.entry(of.id).or_default().push(bytes.clone()));
        }
    }
    let block = |keys: &[Vec<u8>]| {
        let mut block = KeyBlock::new();
        keys.iter().for_each(|key| block.push(key));
        PurgeRows::Keys(block)
    };
    let rows = |keys: Vec<Vec<u8>>| match known.len() == types.len() {
        true => keys.chunks(PURGE_KEYS_MAX).map(block).collect(),
        false => scan(),
    };
    prefixes.into_iter().map(|(partition, keys)| (partition, rows(keys))).collect()
}
