//! Definitions as teams keep them in files, and what people ask of the catalog.

use std::time::Duration;

use stoa_env::{BootTime, Transport};
use stoa_protocol::Wire;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::access::{KeysAnswer, KeysRequest};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::{ChangeAnswer, ChangeRequest, DefinitionsAnswer, DefinitionsRequest};
use stoa_protocol::extension::Extended;
use stoa_protocol::listing::{CatalogItem, ListAnswer, ListRequest};
use stoa_protocol::message::{ApplyAnswer, ApplyRequest, Kind};
use stoa_protocol::search::{LineageAnswer, LineageRequest, SearchAnswer, SearchRequest};

use crate::admin::gather::Gathered;
use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::ask_root;
use crate::cluster::older_nodes::upgrade_needed;
use crate::error::{AdminError, CallError, check_deadline, failed};

/// A deadline for [`Client::unconfirmed_nodes`] that is enough to find the metadata leader and wait for a node that is
/// down.
pub const CONFIRM_LIMIT: Duration = Duration::from_secs(7);

/// How often the definitions are asked for anew.
const BEGUN_MAX: u32 = 3;

impl<T: Transport> Client<T> {
    /// Definitions as they were given, each behind those that it refers to: all, or those of `only` that there are.
    /// Use [`Self::definitions_extended`] to copy or export them: this omits their extensions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of an earlier version, which do not know the question.
    pub async fn definitions(&self, only: &[DefinitionId]) -> Result<Vec<Definition>, AdminError> {
        Ok(self.definitions_extended(only).await?.base)
    }

    /// [`Self::definitions`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: a request for all definitions is also rejected if an extension is newer than this client.
    pub async fn definitions_extended(&self, only: &[DefinitionId]) -> Result<Extended<Vec<Definition>>, AdminError> {
        let (mut definitions, mut after, mut begun) = (Extended::from(Vec::new()), None, 0);
        loop {
            let request = DefinitionsRequest { only: only.to_vec(), after };
            let page = match self.ask_catalog("catalog read", Kind::Definitions, &request).await {
                // The catalog changes faster than it is told: what has come so far is of a version that nobody remembers.
                Err(AdminError::NotDone { .. }) if after.is_some() && begun < BEGUN_MAX => {
                    (definitions, after, begun) = (Extended::default(), None, begun + 1);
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

    /// Changes several definitions at once, all or none, if what they rest on is as it was seen.
    ///
    /// # Errors
    /// [`AdminError`]: rejected with [`ErrorCode::Conflict`](stoa_protocol::ErrorCode::Conflict) if somebody else has changed the
    /// same meanwhile, or reads what is to go.
    pub async fn change(&self, request: &ChangeRequest, deadline: Duration) -> Result<ChangeAnswer, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let result = ask_root(shared, Kind::Change, request, started.plus(deadline)).await;
        let answer: ChangeAnswer = result
            .map_err(|failure| failed("catalog update", failure.last, shared.now().since(started), failure.attempts))
            .map_err(upgrade_needed)?;
        self.finish_change(request, answer, started.plus(deadline)).await;
        Ok(answer)
    }

    /// Makes a committed change visible to this client's next calls.
    pub(crate) async fn finish_change(&self, request: &ChangeRequest, answer: ChangeAnswer, deadline: BootTime) {
        self.inner.shared.hear_of_map(answer.version);
        if request.gone.iter().any(|id| matches!(id, DefinitionId::Of(Subject::Group(_) | Subject::View(_)))) {
            self.wait_for_nodes(deadline).await;
        }
    }

    /// What a change would come to; nothing changes.
    ///
    /// # Errors
    /// [`AdminError`]: rejected as the change would be.
    pub async fn plan(&self, request: &ChangeRequest) -> Result<ChangeAnswer, AdminError> {
        self.ask_catalog("plan request", Kind::Plan, request).await.map_err(|error| {
            let has_history = request.definitions.iter().any(|definition| definition.id().is_history());
            if has_history { upgrade_needed(error) } else { error }
        })
    }

    /// Finds projects, entities, groups, views and features by words, the best first. What others have defined is found within moments.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn search(&self, request: &SearchRequest) -> Result<SearchAnswer, AdminError> {
        let answer: Result<SearchAnswer, CallError> = self.fetch_heard(Kind::Search, request).await;
        answer.map_err(|error| failed("catalog search", error, OPEN_DEADLINE, 1))
    }

    /// What a group, a view or one of their features is made of, and what is made of it. History tables and training
    /// sets are left out while the metadata group has no leader.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn lineage(&self, request: &LineageRequest) -> Result<LineageAnswer, AdminError> {
        Ok(self.gather_lineage(request).await?.found)
    }

    /// The same, with the members of a home cluster whose history tables and training sets are left out.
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

    /// Lists, adds or ends keys of a project.
    ///
    /// # Errors
    /// [`AdminError`]: rejected for those who do not own the project.
    pub async fn keys(&self, request: &KeysRequest) -> Result<KeysAnswer, AdminError> {
        let shared = &*self.inner.shared;
        let started = shared.now();
        let end = started.plus(OPEN_DEADLINE);
        let result = ask_root(shared, Kind::Keys, request, end).await;
        result.map_err(|failure| failed("API key request", failure.last, shared.now().since(started), failure.attempts))
    }

    async fn ask_catalog<R: Wire, A: Wire + Send>(
        &self,
        what: &'static str,
        kind: Kind,
        request: &R,
    ) -> Result<A, AdminError> {
        let answer: Result<A, CallError> = self.fetch(kind, request).await;
        answer.map_err(|error| failed(what, error, OPEN_DEADLINE, 1))
    }

    /// Has the catalog take definitions, all or none. Those that stand there already, the same, are left alone, so a
    /// lost answer is no harm: the call is repeated.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn apply(&self, definitions: Vec<Definition>, deadline: Duration) -> Result<ApplyAnswer, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let request = ApplyRequest { definitions };
        let result = ask_root(shared, Kind::Apply, &request, started.plus(deadline)).await;
        let answer: ApplyAnswer = result.map_err(|failure| {
            let waited = shared.now().since(started);
            upgrade_needed(failed("definition request", failure.last, waited, failure.attempts))
        })?;
        // What the caller does next may need the map that goes with the definitions.
        shared.hear_of_map(answer.version);
        Ok(answer)
    }

    /// What the catalog has: projects, entities, groups, views, by kind and name.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of an earlier version, which do not know the question.
    pub async fn list(&self) -> Result<Vec<CatalogItem>, AdminError> {
        let mut items: Vec<CatalogItem> = Vec::new();
        loop {
            let after = items.last().map(|item| (item.kind, item.name.clone()));
            let answer: Result<ListAnswer, CallError> = self.fetch(Kind::List, &ListRequest { after }).await;
            let ListAnswer { items: next, more } =
                answer.map_err(|error| failed("catalog listing", error, OPEN_DEADLINE, 1))?;
            let is_last = !more || next.is_empty();
            items.extend(next);
            if is_last {
                return Ok(items);
            }
        }
    }
}
