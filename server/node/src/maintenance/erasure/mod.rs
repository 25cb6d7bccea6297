//! Erasure of keys, as requested by `stoa forget`.
//!
//! An *erasure list* holds salted hashes of the erased keys, each with a *cutoff*: the time up to which its events are
//! erased. An erasure adds keys to a list and deletes their rows. A [`purge`] later removes the old values from logs
//! and snapshots.
//!
//! This service owns the progress of the running purge. Its loops schedule purges and purge this node's files. It does
//! not filter new writes; `writes/erasure_filter.rs` does. Start at [`Eraser::erase`], then read `rows.rs` and
//! `purge/`.

mod kept_groups;
mod key_features;
mod logged_writes;
pub(crate) mod purge;
mod records;
mod rows;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use stoa_catalog::Principal;
use stoa_protocol::erasure::{
    CHANGE_KEYS_MAX, ErasureChange, ErasurePlan, ErasurePlanRequest, ErasureScope, ListPage, ListPageRequest,
    ListSummary, ListsAnswer,
};
use stoa_protocol::limits::{EVENT_FUTURE_US_MAX, KEY_COLUMNS_MAX};
use stoa_protocol::{Entity, ErrorBody, ErrorCode, text};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

pub(crate) use self::key_features::key_features;
use self::purge::Purging;
use self::scan::LogSummaries;
use crate::access::Access;
use crate::context::NodeContext;
use crate::metadata::{Attempt, Metadata};
use crate::reads::ChangeStreams;
use crate::replicas::{ClusterTime, ReplicaTable};
use crate::writes::Writes;

/// The most entities that a scope can exclude.
const EXCLUDED_MAX: usize = 256;

/// Records erasures, deletes their rows, and purges the values from logs and snapshots.
pub(crate) struct Eraser {
    ctx: Arc<NodeContext>,
    access: Arc<Access>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    metadata: Arc<Metadata>,
    writes: Arc<Writes>,
    streams: Arc<ChangeStreams>,
    pub(crate) purging: Purging,
    /// On the metadata leader: the history tables whose rewrite a reader waits for, each with the newest awaited ticket.
    /// Readers keep asking, so a new leader needs no copy.
    awaited_tables: Mutex<BTreeMap<String, u64>>,
    log_summaries: Mutex<LogSummaries>,
}

impl Eraser {
    pub(crate) fn new(metadata: &Arc<Metadata>, writes: &Arc<Writes>, streams: &Arc<ChangeStreams>) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            access: metadata.access.clone(),
            table: metadata.table.clone(),
            clock: metadata.clock.clone(),
            metadata: metadata.clone(),
            writes: writes.clone(),
            streams: streams.clone(),
            purging: Purging::default(),
            awaited_tables: Mutex::default(),
            log_summaries: Mutex::default(),
        })
    }

    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("schedule purges", purge::schedule::run(self.clone()));
        self.ctx.spawn_critical("purge files", purge::files::run(self.clone()));
    }

    /// Adds to an erasure list. The audit record has neither keys nor hashes.
    pub(crate) async fn erase(
        &self,
        (who, change): (Principal, ErasureChange),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let ErasureChange { list, erased, lifted } = &change;
        check_scope(&list.scope)?;
        self.ctx.state().catalog.may_erase(&who, &list.scope)?;
        if self.ctx.state().catalog.may_operate(&who).is_err() {
            self.ctx.state().erasures.check_reserve(&change, self.ctx.state().cluster_version)?;
        }
        if erased.len() + lifted.len() > CHANGE_KEYS_MAX {
            return Err(ErrorBody::new(
                ErrorCode::TooLarge,
                format!("a request can erase up to {CHANGE_KEYS_MAX} keys"),
            ));
        }
        // A cutoff far in the future would block its key until then. The leaders' clocks may be ahead of this one.
        let latest_us = self.clock.cluster_time_us().saturating_add(2 * EVENT_FUTURE_US_MAX);
        let newest_us = erased.iter().map(|(_, erasure)| erasure.until_us.max(erasure.erased_us)).max();
        if let Some(us) = newest_us.filter(|us| *us > latest_us) {
            let message = format!("the erasure is dated {}; check the clocks", text::timestamp(us));
            return Err(ErrorBody::new(ErrorCode::EventInFuture, message));
        }
        let columns: Vec<&String> = list.scope.columns.iter().map(|column| &column.name).collect();
        let keys = erased.iter().filter(|(hash, erasure)| !hash.is_exclusion(erasure)).count();
        let details = serde_json::json!({
            "columns": columns, "excluded": list.scope.excluded, "erased": keys, "lifted": lifted.len(),
        });
        let command = MetadataCommand::Erase(change);
        self.metadata.change_audited(&who, "erase", details, command, attempt).await
    }
}

fn check_scope(scope: &ErasureScope) -> Result<(), ErrorBody> {
    if !(1..=KEY_COLUMNS_MAX).contains(&scope.columns.len()) || scope.excluded.len() > EXCLUDED_MAX {
        let message = format!(
            "an erasure needs 1 to {KEY_COLUMNS_MAX} key columns, and can exclude up to {EXCLUDED_MAX} entities"
        );
        return Err(ErrorBody::new(ErrorCode::BadRequest, message));
    }
    let mut names = scope.columns.iter().map(|column| &column.name).chain(&scope.excluded);
    Ok(names.try_for_each(|name| stoa_protocol::codec::check_name("a key column or entity", name))?)
}

pub(crate) fn lists(state: &ClusterMetadata, who: &Principal) -> ListsAnswer {
    let visible = state.erasures.lists().filter(|list| state.catalog.may_see_erasures(who, &list.id().scope));
    let lists = visible.map(|list| ListSummary { id: list.id().clone(), revision: list.revision() }).collect();
    ListsAnswer { version: state.map.version, lists }
}

pub(crate) fn page(
    state: &ClusterMetadata,
    (who, request): (Principal, ListPageRequest),
) -> Result<ListPage, ErrorBody> {
    let list = state.erasures.list(request.salt)?;
    match state.catalog.may_see_erasures(&who, &list.id().scope) {
        true => Ok(list.page(&request)),
        false => Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not read this erasure list"))),
    }
}

pub(crate) fn plan(
    state: &ClusterMetadata,
    (who, request): (Principal, ErasurePlanRequest),
) -> Result<ErasurePlan, ErrorBody> {
    let catalog = &state.catalog;
    let find = |name: &String| {
        let message = || format!("there is no entity {name}; see `stoa list --kind entity`");
        catalog.entity(name).ok_or_else(|| ErrorBody::new(ErrorCode::NotFound, message()))
    };
    let columns = find(&request.entity)?.keys.clone();
    let excluded = BTreeSet::from_iter(request.excluded);
    excluded.iter().try_for_each(|name| find(name).map(drop))?;
    if excluded.contains(&request.entity) {
        return Err(ErrorBody::new(ErrorCode::BadRequest, format!("cannot exclude {} itself", request.entity)));
    }
    let scope = ErasureScope { columns, excluded: excluded.into_iter().collect() };
    check_scope(&scope)?;
    catalog.may_erase(&who, &scope)?;

    let groups = || catalog.groups_in(&scope);
    let views = groups().flat_map(|group| catalog.readers(group.id)).map(|known| known.view.full_name());
    let is_mismatched = |entity: &&Entity| {
        let has_names = scope.columns.iter().all(|wanted| entity.keys.iter().any(|key| key.name == wanted.name));
        has_names && scope.positions(entity).is_none() && !scope.excluded.contains(&entity.name)
    };
    let used = catalog.groups().map(|known| &known.group.entity);
    let distinct = |names: BTreeSet<String>| Vec::from_iter(names);
    Ok(ErasurePlan {
        groups: distinct(groups().map(|group| group.full_name()).collect()),
        views: distinct(views.collect()),
        entities: distinct(catalog.entities_in(&scope)),
        mismatched: distinct(used.filter(is_mismatched).map(|entity| entity.name.clone()).collect()),
        last_backup_us: state.backups().last_us,
        scope,
    })
}
