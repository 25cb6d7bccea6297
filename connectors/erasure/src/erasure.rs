//! The steps of an erasure, and of lifting one.

use std::path::{Path, PathBuf};

use futures_util::future::{BoxFuture, join};
use stoa_client::{CONFIRM_LIMIT, Client};
use stoa_env::{Entropy, OsEntropy, Transport};
use stoa_protocol::KeyValue;
use stoa_protocol::erasure::{ErasurePlan, ErasurePlanRequest};
use stoa_protocol::erasure_status::{ErasureId, ErasureRequest, ErasureStep};

use crate::clusters::{Erased, check_confirmed, in_members, out_of_reach};
use crate::destinations::Recorded;
use crate::receipt::mismatch;
use crate::{ErasureError, HistoryJob, HistoryResult, Receipt, Status, history, remaining};

/// What to erase, and where to look for copies.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Request {
    /// The entity whose keys are erased.
    pub entity: String,
    /// Entities with the same key columns that identify the same people.
    pub include: Vec<String>,
    /// Entities to leave alone although they have these key columns.
    pub exclude: Vec<String>,
    /// Entities whose history tables are left alone.
    pub exclude_history: Vec<String>,
    /// History destinations, in addition to those that archivers have reported.
    pub history: Vec<String>,
    /// Backup destinations to record the erasure in, and to list in the receipt.
    pub backups: Vec<String>,
    /// The file with the encryption key of those backups.
    pub backup_key_file: Option<PathBuf>,
    /// Whether nodes and archivers rewrite their files now, instead of together with later erasures.
    pub is_urgent: bool,
}

impl Request {
    /// A request with no options.
    pub fn new(entity: impl Into<String>) -> Self {
        Self { entity: entity.into(), ..Self::default() }
    }

    fn scope(&self) -> ErasurePlanRequest {
        ErasurePlanRequest { entity: self.entity.clone(), excluded: self.exclude.clone() }
    }

    fn includes(&self, entity: &String) -> bool {
        *entity == self.entity || self.include.contains(entity)
    }
}

/// A random ID for [`Erasure::submit`].
pub fn new_id() -> ErasureId {
    OsEntropy.next_u64().into()
}

/// The result of [`Erasure::lift`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Lifted {
    /// The number of erasures lifted.
    pub count: u64,
    /// Nodes that are behind, and erasures that the request did not cover.
    pub warnings: Vec<String>,
    /// Clusters that failed or were out of reach.
    pub problems: Vec<String>,
}

/// A planned erasure. [`Self::run`], [`Self::submit`] and [`Self::lift`] are safe to repeat. They take
/// distinct keys, each with its values in the order of the plan's key columns.
pub struct Erasure<T: Transport> {
    client: Client<T>,
    pub(crate) request: Request,
    plan: ErasurePlan,
}

impl<T: Transport> Erasure<T> {
    /// Finds what the request affects. The caller must be an operator or own every affected project.
    pub async fn prepare(client: Client<T>, request: Request) -> Result<Self, ErasureError> {
        let plan = client.plan_erasure(&request.scope()).await?;
        match request.exclude_history.iter().find(|name| plan.entities.contains(name)) {
            Some(name) if *name == request.entity => {
                Err(ErasureError::Invalid(format!("cannot exclude {name} itself")))
            }
            Some(name) => Err(ErasureError::Invalid(format!(
                "entity {name} has feature groups that would be erased; to leave it alone, pass --exclude {name}"
            ))),
            None => Ok(Self { client, request, plan }),
        }
    }

    /// The key columns, and the affected feature groups and views.
    pub fn plan(&self) -> &ErasurePlan {
        &self.plan
    }

    /// Fails if another entity has the same key columns and the request neither includes nor excludes it. A customer
    /// and a product can both have a key `id`, and only the caller knows whether they are the same thing.
    ///
    /// [`Self::run`] and [`Self::lift`] check this too. Call it to fail before asking for confirmation.
    pub async fn check_entities(&self) -> Result<(), ErasureError> {
        let Self { client, request, plan } = self;
        if plan.entities.iter().all(|entity| request.includes(entity)) {
            return Ok(());
        }
        let mut undecided = Vec::from_iter(plan.entities.iter().filter(|entity| !request.includes(entity)));
        // One with further key columns contains the erased key. The plan lists no such entity of a dropped feature group.
        for name in &plan.groups {
            let group = client.group(name).await?;
            let held = plan.scope.held_keys(&group.definition().erasable_columns());
            undecided.retain(|entity| !held.iter().any(|key| key.entity == **entity && !key.is_whole));
        }
        undecided.first().map_or(Ok(()), |entity| {
            Err(ErasureError::Invalid(format!(
                "entity {entity} has the same key columns as {}; pass --include {entity} if it identifies the same \
                 people, or --exclude {entity} if not",
                request.entity
            )))
        })
    }

    /// Erases the keys from the online store of every cluster. Then calls `erase_history`, if there are history tables
    /// or the request names a destination.
    pub fn run<'a, F: Future<Output = Vec<HistoryResult>> + Send>(
        &'a self,
        keys: &'a [Vec<KeyValue>],
        erase_history: impl FnOnce(HistoryJob) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<Receipt, ErasureError>> {
        Box::pin(async move {
            let Self { client, request, .. } = self;
            let (erased, problems) = self.erase_rows(new_id(), keys).await?;
            let mut receipt = Receipt::of(&request.entity, &erased);
            receipt.problems.extend(problems);

            let online_problems = receipt.problems.len();
            let (histories, former) = history::locate(request, &erased, &mut receipt.problems).await;
            if let Some(job) = HistoryJob::new(request, &histories, former, keys, &erased) {
                erase_history(job).await.into_iter().for_each(|result| receipt.add_history(result));
            }
            let is_history_erased = receipt.problems.len() == online_problems;
            let mut recorded = Recorded::default();
            for of in &erased {
                recorded.add(&of.client, request, &of.plan.scope, &receipt.searched).await;
                if let Some(id) = of.forgotten.id.filter(|_| is_history_erased) {
                    // If this fails, the archivers repeat the work.
                    _ = of.client.advance_erasure(id, ErasureStep::HistoryErased).await;
                }
            }
            if let Some(id) = receipt.id {
                receipt.status = Status::get(client, id).await.ok();
                receipt.add_recorded_problems();
            }
            remaining::list(request, &erased, &recorded, &mut receipt).await;
            (receipt.recorded_in, receipt.warnings) = (Vec::from_iter(recorded.destinations), recorded.warnings);
            receipt.problems.extend(recorded.problems);
            Ok(receipt)
        })
    }

    /// Erases the keys from the online store, and leaves history and any failures to the cluster and its archivers.
    /// It needs cluster version 18.
    pub fn submit<'a>(&'a self, id: ErasureId, keys: &'a [Vec<KeyValue>]) -> BoxFuture<'a, Result<(), ErasureError>> {
        Box::pin(async move { self.erase_rows(id, keys).await.map(drop) })
    }

    /// The client of the cluster that received the request.
    pub fn client(&self) -> &Client<T> {
        &self.client
    }

    /// Lets feature groups without event time accept erased keys again.
    pub fn lift<'a>(&'a self, keys: &'a [Vec<KeyValue>]) -> BoxFuture<'a, Result<Lifted, ErasureError>> {
        Box::pin(async move {
            self.check_entities().await?;
            let Self { client, request, plan } = self;
            let lift = |client: Client<T>| async move {
                let count = client.lift_erasure(&request.entity, &plan.scope, keys).await?;
                let histories = stoa_backup::history_destinations(&client.histories(history::DEADLINE).await?);
                // Lifting needs no access to history, so a directory may be on another machine.
                let histories = histories.into_iter().filter(|of| stoa_storage::is_url(of) || Path::new(of).is_dir());
                let (histories, mut recorded) = (Vec::from_iter(histories), Recorded::default());
                recorded.add(&client, request, &plan.scope, &histories).await;
                let unrecorded = [recorded.problems, recorded.warnings].concat();
                Ok((count, client.unconfirmed_nodes(CONFIRM_LIMIT).await?, unrecorded))
            };
            let (mut clusters, problems) = in_members(client, &client.federation().await?, plan, lift).await;
            clusters.push(lift(client.clone()).await?);
            let mut scopes = client.erasure_scopes().await?;
            scopes.retain(|scope| scope.columns == plan.scope.columns && !scope.excluded.contains(&request.entity));

            let behind = clusters.iter().flat_map(|(_, nodes, _)| nodes);
            let behind = behind
                .map(|(node, reason)| format!("node {node} drops rows of these keys until it catches up ({reason})"));
            let kept = request.exclude.iter().filter(|name| scopes.iter().any(|scope| !scope.excluded.contains(name)));
            let kept = kept
                .map(|name| format!("erasures that also apply to {name} were not lifted; that needs --include {name}"));
            // Each cluster has a record of the same erasure.
            let count = clusters.iter().map(|(count, ..)| *count).fold(0, u64::max);
            let unrecorded = clusters.iter().flat_map(|(.., unrecorded)| unrecorded.clone());
            Ok(Lifted { count, warnings: behind.chain(kept).chain(unrecorded).collect(), problems })
        })
    }

    /// Returns the clusters that took part, starting with this one, and the problems of the others.
    async fn erase_rows(
        &self,
        id: ErasureId,
        keys: &[Vec<KeyValue>],
    ) -> Result<(Vec<Erased<T>>, Vec<String>), ErasureError> {
        self.check_entities().await?;
        let Self { client, request, plan } = self;
        let (scope, federation, mut record) = (&request.scope(), client.federation().await?, ErasureRequest::default());
        (record.id, record.entity, record.is_urgent) = (id, request.entity.clone(), request.is_urgent);
        record.included = plan.entities.iter().chain(&request.include).chain([&request.entity]).cloned().collect();
        record.excluded_history = request.exclude_history.clone();
        let theirs = &record.clone();
        record.problems.extend(plan.mismatched.iter().map(|name| mismatch(name)));
        record.problems.extend(out_of_reach(&federation, plan).filter(|_| !federation.is_home()));
        let in_member = |member| async move {
            check_confirmed(&member, scope, |of| theirs.included.contains(of)).await?;
            Erased::run(member, scope, keys, theirs.clone()).await
        };
        let own = Erased::run(client.clone(), scope, keys, record);
        let (own, (mut erased, problems)) = join(own, in_members(client, &federation, plan, in_member)).await;
        erased.insert(0, own.map_err(ErasureError::Interrupted)?);
        Ok((erased, problems))
    }
}
