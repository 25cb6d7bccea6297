//! Applies, changes, lists and searches the definitions in the catalog.

use std::time::Duration;

use stoa_env::{BootTime, Transport};
use stoa_protocol::Wire;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::access::{KeysAnswer, KeysRequest};
use stoa_protocol::added_operations::{AddedKind, AnyKind, PlanExtended};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::{ChangeAnswer, ChangeRequest, DefinitionsAnswer, DefinitionsRequest};
use stoa_protocol::extension::Extended;
use stoa_protocol::listing::{CatalogItem, ListAnswer, ListRequest};
use stoa_protocol::message::{ApplyAnswer, ApplyRequest, Kind};
use stoa_protocol::review::{ReviewRequest, ReviewedChange};
use stoa_protocol::search::{LineageAnswer, LineageRequest, SearchAnswer, SearchRequest};

use crate::admin::gather::Gathered;
use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::older_nodes::{operation_upgrade_needed, upgrade_needed};
use crate::error::{AdminError, CallError, admin_error};

/// A deadline for [`Client::unconfirmed_nodes`] that is enough to find the metadata leader and wait for a node that is
/// down.
pub const CONFIRM_LIMIT: Duration = Duration::from_secs(7);

/// The most times that a paged listing of the definitions starts over.
const RESTARTS_MAX: u32 = 3;

impl<T: Transport> Client<T> {
    /// Definitions in their original form, each after those that it refers to. It returns all of them, or those of
    /// `only` that exist.
    /// Use [`Self::definitions_extended`] to copy or export them: this omits their extensions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of earlier releases, which do not support the request.
    pub async fn definitions(&self, only: &[DefinitionId]) -> Result<Vec<Definition>, AdminError> {
        Ok(self.definitions_extended(only).await?.base)
    }

    /// [`Self::definitions`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: a request for all definitions is also rejected if an extension is newer than this client.
    pub async fn definitions_extended(&self, only: &[DefinitionId]) -> Result<Extended<Vec<Definition>>, AdminError> {
        let (mut definitions, mut after, mut restarts) = (Extended::from(Vec::new()), None, 0);
        loop {
            let request = DefinitionsRequest { only: only.to_vec(), after };
            let page = match self.ask_catalog("catalog read", Kind::Definitions, &request).await {
                // The catalog has changed between pages, and no node still has the version of the earlier pages.
                Err(AdminError::NotDone { .. }) if after.is_some() && restarts < RESTARTS_MAX => {
                    (definitions, after, restarts) = (Extended::default(), None, restarts + 1);
                    continue;
                }
                answer => answer?,
            };
            let Extended { base: answer, extensions, .. } = Extended::<DefinitionsAnswer>::from_response(page)?;
            definitions.base.extend(answer.definitions);
            definitions.extensions.extend(extensions);
            match answer.next {
                Some(next) => after = Some((answer.version, next)),
                None => return Ok(definitions),
            }
        }
    }

    /// Changes several definitions atomically, provided that the definitions in `request.seen` are unchanged.
    ///
    /// # Errors
    /// [`AdminError`]: rejected with [`ErrorCode::Conflict`](stoa_protocol::ErrorCode::Conflict) after a concurrent
    /// change to the same definitions, or if something to be removed is still in use.
    /// [`AdminError::Unaccepted`] if it has consequences that were not [accepted](Self::accepting).
    pub async fn change(&self, request: &ChangeRequest, deadline: Duration) -> Result<ChangeAnswer, AdminError> {
        self.change_extended(&request.clone().into(), deadline).await
    }

    /// [`Self::change`] with [extensions](stoa_protocol::extension).
    ///
    /// It is a separate operation, because an older node would ignore a tagged field and so lose the extensions.
    ///
    /// # Errors
    /// [`AdminError`]: also rejected if an extension is invalid or needs a newer cluster version.
    pub async fn change_extended(
        &self,
        request: &Extended<ChangeRequest>,
        deadline: Duration,
    ) -> Result<ChangeAnswer, AdminError> {
        let started = self.inner.shared.now();
        let (kind, body) = match request.extensions.is_empty() {
            true => (Kind::Change.into(), request.base.to_bytes()),
            false => (AnyKind::Added(AddedKind::ChangeExtended), request.to_bytes()),
        };
        let to_review = || ReviewRequest::Change(ReviewedChange::new(Vec::new(), request.clone()));
        let answer: ChangeAnswer = self
            .ask_to_change(("catalog update", kind), body, to_review, deadline)
            .await
            .map_err(|error| match kind {
                AnyKind::Added(kind) => operation_upgrade_needed(error, kind.version()),
                AnyKind::Base(_) => upgrade_needed(error),
            })?;
        self.finish_change(&request.base, answer, started.plus(deadline)).await;
        Ok(answer)
    }

    /// [`Self::plan`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected as the change would be.
    pub async fn plan_extended(&self, request: &Extended<ChangeRequest>) -> Result<ChangeAnswer, AdminError> {
        if request.extensions.is_empty() {
            return self.plan(&request.base).await;
        }
        self.sync_version().await;
        self.ask_added::<PlanExtended>("plan request", request, OPEN_DEADLINE).await
    }

    /// Makes a committed change visible to this client's next calls.
    async fn finish_change(&self, request: &ChangeRequest, answer: ChangeAnswer, deadline: BootTime) {
        self.inner.shared.observe_version(answer.version);
        if request.gone.iter().any(|id| matches!(id, DefinitionId::Of(Subject::Group(_) | Subject::View(_)))) {
            self.wait_for_nodes(deadline).await;
        }
    }

    /// The result that a change would have, without applying it.
    ///
    /// # Errors
    /// [`AdminError`]: rejected as the change would be.
    pub async fn plan(&self, request: &ChangeRequest) -> Result<ChangeAnswer, AdminError> {
        self.ask_catalog("plan request", Kind::Plan, request).await.map_err(|error| {
            let has_history = request.definitions.iter().any(|definition| definition.id().is_history());
            if has_history { upgrade_needed(error) } else { error }
        })
    }

    /// Searches projects, entities, feature groups, views and features by keywords, best match first. Changes by other
    /// clients appear after a short delay.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn search(&self, request: &SearchRequest) -> Result<SearchAnswer, AdminError> {
        let answer: Result<SearchAnswer, CallError> = self.fetch_no_sync(Kind::Search, request).await;
        answer.map_err(|error| admin_error("catalog search", error, OPEN_DEADLINE, 1))
    }

    /// The upstream and downstream lineage of a feature group, a view or one of their features. History tables and
    /// training sets are left out while the metadata group has no leader.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn lineage(&self, request: &LineageRequest) -> Result<LineageAnswer, AdminError> {
        Ok(self.gather_lineage(request).await?.found)
    }

    /// Like [`Self::lineage`], and lists the members of a home cluster whose history tables and training sets are left
    /// out.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn gather_lineage(&self, request: &LineageRequest) -> Result<Gathered<LineageAnswer>, AdminError> {
        let mut found: LineageAnswer = self.ask_catalog("lineage request", Kind::Lineage, request).await?;
        let (links, tables) =
            Box::pin(futures_util::future::join(self.record_links(&found), self.table_links(&found))).await;
        found.above.extend(tables);
        let links = links.unwrap_or_else(|error| {
            tracing::warn!(%error, "the lineage omits history tables and training sets");
            Gathered::default()
        });
        found.below.extend(links.found);
        Ok(Gathered { found, missing: links.missing })
    }

    /// Lists, creates or revokes the API keys of a project.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller owns the project.
    pub async fn keys(&self, request: &KeysRequest) -> Result<KeysAnswer, AdminError> {
        self.ask_metadata("API key request", Kind::Keys, request, OPEN_DEADLINE).await
    }

    async fn ask_catalog<R: Wire, A: Wire + Send>(
        &self,
        what: &'static str,
        kind: Kind,
        request: &R,
    ) -> Result<A, AdminError> {
        let answer: Result<A, CallError> = self.fetch(kind, request).await;
        answer.map_err(|error| admin_error(what, error, OPEN_DEADLINE, 1))
    }

    /// Applies definitions to the catalog atomically. Definitions that already exist unchanged are left alone, so the
    /// call is safely retried after a lost response.
    ///
    /// # Errors
    /// [`AdminError`], which is `Unaccepted` if the change has consequences that were not [accepted](Self::accepting).
    pub async fn apply(&self, definitions: Vec<Definition>, deadline: Duration) -> Result<ApplyAnswer, AdminError> {
        let request = ApplyRequest { definitions };
        let body = request.to_bytes();
        let to_review = || {
            let change = ChangeRequest { definitions: request.definitions, gone: Vec::new(), seen: Vec::new() };
            ReviewRequest::Change(ReviewedChange::new(Vec::new(), change.into()))
        };
        let result = self.ask_to_change(("definition request", Kind::Apply.into()), body, to_review, deadline).await;
        let answer: ApplyAnswer = result.map_err(upgrade_needed)?;
        // The caller's next request may need the map that includes these definitions.
        self.inner.shared.observe_version(answer.version);
        Ok(answer)
    }

    /// Lists the catalog's projects, entities, feature groups and views, sorted by kind and name.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of earlier releases, which do not support the request.
    pub async fn list(&self) -> Result<Vec<CatalogItem>, AdminError> {
        let mut items: Vec<CatalogItem> = Vec::new();
        loop {
            let after = items.last().map(|item| (item.kind, item.name.clone()));
            let answer: Result<ListAnswer, CallError> = self.fetch(Kind::List, &ListRequest { after }).await;
            let ListAnswer { items: next, more } =
                answer.map_err(|error| admin_error("catalog listing", error, OPEN_DEADLINE, 1))?;
            let is_last = !more || next.is_empty();
            items.extend(next);
            if is_last {
                return Ok(items);
            }
        }
    }
}
