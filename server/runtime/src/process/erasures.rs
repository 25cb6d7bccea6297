//! Finishes erasures while this node leads the metadata group. It deletes the rows that a caller left behind, starts
//! urgent and late purges, and hands erasures to members. All its state is in the records, so it can stop at any time.

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use stoa_catalog::ErasureRecord;
use stoa_env::{Credentials, OsEntropy, QuicOptions, RealClock, RealDisk, RealTransport};
use stoa_erasure::by_ids;
use stoa_node::Node;
use stoa_protocol::FeatureGroup;
use stoa_protocol::erasure::{Erasure, ErasureChange, KeyHash};
use stoa_protocol::erasure_status::{ERASURE_LEASE_US, ErasureStep, ErasureUpdate, STATUS_PAGE_MAX};
use stoa_protocol::message::Caller;
use stoa_raft::metadata::ClusterMetadata;
use tokio::sync::watch;

type Client = stoa_client::Client<RealTransport>;
type Records = Vec<Arc<ErasureRecord>>;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The longest pause after a failed deletion. Each attempt scans all feature groups of its list.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Members are asked about an erasure that is neither new nor urgent on one check in this many.
const MEMBER_CHECKS: u64 = 30;
/// Rows that wait for a decision are scanned again on one check in this many, in case they have been deleted.
const UNDECIDED_CHECKS: u64 = 300;

/// Each has its own loop, so that a long scan or an unreachable member does not delay the others.
#[derive(Debug, Clone, Copy)]
enum Task {
    Rows,
    Purges,
    Members,
}

/// The metadata and the cluster time, while erasures are pending.
type Pending = Option<Arc<(ClusterMetadata, i64)>>;

pub(super) async fn watch(node: Weak<Node<RealDisk>>, credentials: watch::Receiver<Credentials>) {
    let pending = watch::Sender::new(None);
    let tasks =
        [Task::Rows, Task::Purges, Task::Members].map(|task| task.run(pending.subscribe(), &node, &credentials));
    let check = async {
        while let Some(node) = node.upgrade() {
            let now = node.pending_erasures().await.map(Arc::new);
            drop(node);
            pending.send_if_modified(|previous| std::mem::replace(previous, now).is_some() || previous.is_some());
            tokio::time::sleep(CHECK_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        () = check => {}
        _ = join_all(tasks) => {}
    }
}

impl Task {
    async fn run(
        self,
        mut pending: watch::Receiver<Pending>,
        node: &Weak<Node<RealDisk>>,
        credentials: &watch::Receiver<Credentials>,
    ) {
        let (mut cached_client, mut checks, mut pause) = (None, 0, CHECK_EVERY);
        while pending.changed().await.is_ok() {
            // The client is reused only while work continues without failures. Recreating it picks up renewed
            // certificates.
            let (previous, current) = (cached_client.take(), pending.borrow_and_update().clone());
            let Some((state, now_us)) = current.as_deref() else { continue };
            checks += 1;
            let records = self.due(state, *now_us, checks);
            if records.is_empty() {
                continue;
            }
            let work = Box::pin(async {
                let client = match previous {
                    Some(client) => client,
                    None => connect(node, credentials).await?,
                };
                match self {
                    Self::Rows => delete_rows(&client, state, records).await?,
                    Self::Purges => client.start_purge(records[0].list.salt).await?,
                    Self::Members => update_members(&client, state, records, *now_us).await?,
                }
                anyhow::Ok(client)
            });
            cached_client = work.await.inspect_err(|error| tracing::debug!(target: "stoa_runtime::machine::erasures", task = ?self, "erasures must wait: {error:#}")).ok();
            if cached_client.is_none() && matches!(self, Self::Rows) {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(RETRY_MAX);
            } else {
                pause = CHECK_EVERY;
            }
            // Metadata published in the meantime does not reflect this work, so skip it.
            pending.mark_unchanged();
        }
    }

    fn due(self, state: &ClusterMetadata, now_us: i64, checks: u64) -> Records {
        let purges = state.purges();
        let is_due = |record: &&Arc<ErasureRecord>| {
            let ErasureRecord { list, request, progress } = record.as_ref();
            let is_released = progress.rows_deleted || progress.lease_us < now_us;
            let needs_purge = |at| at > 0 && !purges.has_started(list.salt, at) && !purges.is_requested;
            let is_new = now_us < progress.requested_us + 2 * ERASURE_LEASE_US;
            is_released
                && match self {
                    Self::Rows if !checks.is_multiple_of(UNDECIDED_CHECKS) && rows::is_undecided(state, record) => {
                        false
                    }
                    Self::Rows => !progress.rows_deleted && progress.revision != Some(0),
                    Self::Purges => {
                        // If its rows were deleted late, the next scheduled purge may be after its deadline.
                        let is_late = (1..now_us).contains(&progress.requested_us.midpoint(progress.deadline_us));
                        (request.is_urgent || is_late)
                            && progress.rows_deleted
                            && progress.revision.is_some_and(needs_purge)
                    }
                    Self::Members if progress.members.is_empty() || progress.revision.is_none() => false,
                    // Members copy the cutoffs, which can move until the rows are deleted.
                    Self::Members
                        if !progress.rows_deleted && progress.failure.is_empty() && progress.revision != Some(0) =>
                    {
                        false
                    }
                    Self::Members => request.is_urgent || is_new || checks.is_multiple_of(MEMBER_CHECKS),
                }
        };
        state.erasure_log.pending().filter(is_due).cloned().collect()
    }
}

async fn connect(node: &Weak<Node<RealDisk>>, credentials: &watch::Receiver<Credentials>) -> anyhow::Result<Client> {
    let me = node.upgrade().context("the node has stopped")?.current_info();
    let transport = RealTransport::client_only(credentials.borrow().clone(), QuicOptions::default())?;
    let (clock, entropy) = (Arc::new(RealClock), Arc::new(OsEntropy));
    Ok(Client::with(transport, vec![me.addr], &me.zone, Caller::default(), clock, entropy).await?)
}

/// The erasures of a list share one scan.
async fn delete_rows(client: &Client, state: &ClusterMetadata, records: Records) -> anyhow::Result<()> {
    let (mut batches, mut outcome) = (BTreeMap::<_, Records>::new(), Ok(()));
    for record in records {
        match record.progress.revision {
            None if !record.progress.is_adopted => {
                client.advance_erasure(record.request.id, ErasureStep::Abandoned).await?
            }
            revision => batches.entry((record.list.salt, revision.is_some())).or_default().push(record),
        }
    }
    for ((_, is_listed), records) in batches {
        let done = if is_listed {
            rows::delete(client, state, &records).await
        } else {
            fetch_keys(client, state, &records).await
        };
        let Err(error) = done else { continue };
        let failure = format!("{error:#}");
        for record in &records {
            if record.progress.failure.is_empty() {
                client.advance_erasure(record.request.id, ErasureStep::Failed(failure.clone())).await?;
            }
        }
        outcome = Err(error);
    }
    outcome
}

/// In a member, copies the hashes of adopted erasures from the home cluster.
async fn fetch_keys(client: &Client, state: &ClusterMetadata, records: &Records) -> anyhow::Result<()> {
    let (list, catalog) = (&records[0].list, &state.catalog);
    let mut remote = None;
    if let Some(home) = catalog.federation().and_then(|federation| federation.cluster(&federation.home)) {
        remote = client.for_cluster(home).await?.export_erasures(|of| of == list).await?.pop();
    }
    let groups = catalog.groups_in(&list.scope).chain(catalog.kept_groups_in(&list.scope));
    let own = Vec::from_iter(groups.filter(|group| catalog.is_primary(&group.project)));
    let has_tables = state.erasure_log.tables.values().any(|table| list.scope.covers_columns(&table.entity));
    let has_fenced_copy = catalog.groups_in(&list.scope).any(|group| catalog.is_fenced(group.id));
    // A member can keep feature groups that its home has lost, and that the caller has therefore not seen.
    let held = Vec::from_iter(own.iter().flat_map(|group| list.scope.held_keys(&group.erasable_columns())));
    let unseen = held.iter().find(|key| records.iter().any(|of| !of.request.included.contains(&key.entity)));
    let refusal = match (unseen, remote) {
        (Some(key), _) => Some(format!(
            "entity {0} was not in the plan; repeat the erasure with --include {0} or --exclude {0}",
            key.entity
        )),
        (None, None) if has_tables || has_fenced_copy || !own.is_empty() => {
            Some("it may not read the home cluster's list; repeat the erasure with `stoa forget` as admin".into())
        }
        (None, None) => {
            let has_mirror =
                |group: &&FeatureGroup| catalog.federation().is_some_and(|of| of.mirror(group.id).is_some());
            if let Some(group) = catalog.groups_in(&list.scope).find(has_mirror) {
                anyhow::bail!("the mirror of {} has lost its grant, and is being dropped", group.full_name());
            }
            // The nodes' files may still hold a dropped mirror. Only a change of the list makes a purge cover it, so
            // the list gets a hash that belongs to no key.
            let erased_us = records.iter().map(|record| record.request.erased_us).fold(0, i64::max);
            let erased = vec![(KeyHash::default(), Erasure { erased_us, until_us: erased_us, lifted: false })];
            client.change_erasures(&ErasureChange { list: list.clone(), erased, lifted: Vec::new() }).await?;
            None
        }
        (None, Some(ErasureChange { list, mut erased, lifted })) => {
            let since_us = records.iter().map(|record| record.request.erased_us).min();
            erased.retain(|(_, erasure)| Some(erasure.erased_us) >= since_us);
            client.change_erasures(&ErasureChange { list, erased, lifted }).await?;
            None
        }
    };
    let steps = refusal.map_or(vec![ErasureStep::Listed], |why| vec![ErasureStep::Failed(why), ErasureStep::Abandoned]);
    for record in records {
        for step in &steps {
            client.advance_erasure(record.request.id, step.clone()).await?;
        }
    }
    Ok(())
}

async fn update_members(client: &Client, state: &ClusterMetadata, records: Records, now_us: i64) -> anyhow::Result<()> {
    let mut calls = Vec::new();
    for name in BTreeSet::from_iter(records.iter().flat_map(|record| &record.progress.members)) {
        let remote = records.iter().filter(|record| record.progress.members.contains(name)).cloned().collect();
        calls.push(update_member(client, state, name, remote, now_us));
    }
    join_all(calls).await.into_iter().collect()
}

async fn update_member(
    client: &Client,
    state: &ClusterMetadata,
    name: &str,
    records: Records,
    now_us: i64,
) -> anyhow::Result<()> {
    let finish = |id, problem| client.advance_erasure(id, ErasureStep::MemberFinished((name.to_owned(), problem)));
    let Some(cluster) = state.catalog.federation().and_then(|federation| federation.cluster(name)) else {
        for record in records {
            finish(record.request.id, Some("it left the federation before it had finished".to_owned())).await?;
        }
        return Ok(());
    };
    let member = client.for_cluster(cluster).await?;
    for page in records.chunks(STATUS_PAGE_MAX) {
        let query = by_ids(page.iter().map(|record| record.request.id).collect());
        let (statuses, mut urgent) = (member.erasure_statuses(&query).await?, BTreeSet::new());
        for record in page {
            let status = statuses.iter().find(|status| status.request.id == record.request.id);
            match status {
                Some(status) if status.finished_us.is_some() => {
                    finish(record.request.id, status.request.problems.first().cloned()).await?;
                }
                Some(status) => {
                    urgent.extend((record.request.is_urgent && !status.request.is_urgent).then_some(status.salt))
                }
                // The caller goes first, because with the keys it needs no scan.
                None if now_us < record.progress.requested_us + ERASURE_LEASE_US => {}
                None => {
                    let mut request = record.request.clone();
                    (request.digest, request.problems) = (KeyHash::default(), Vec::new());
                    member.update_erasures(ErasureUpdate::Adopt(Arc::new((record.list.clone(), request)))).await?;
                }
            }
        }
        for salt in urgent {
            member.update_erasures(ErasureUpdate::Expedite(salt)).await?;
        }
    }
    Ok(())
}
