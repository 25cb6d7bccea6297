//! Lists, searches, plans and changes definitions and API keys. Queries use the local copy of the catalog.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_catalog::{Catalog, Principal, SearchIndex};
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::access::{ApiKey, KeysRequest};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::{ChangeRequest, DEFINITIONS_ANSWER_BYTES_MAX, DefinitionsAnswer, DefinitionsRequest};
use stoa_protocol::cost::Cost;
use stoa_protocol::drops::DropRequest;
use stoa_protocol::extension::{Extended, ExtensionMap};
use stoa_protocol::hazard::{Acceptance, HAZARDS, Hazards};
use stoa_protocol::limits::NAME_BYTES_MAX;
use stoa_protocol::memory_quota::MemoryQuota;
use stoa_protocol::message::ApplyRequest;
use stoa_protocol::review::{Review, ReviewRequest, ReviewedChange};
use stoa_protocol::search::{LineageAnswer, LineageRequest, SearchAnswer, SearchRequest};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureType, Wire};
use stoa_raft::COMMAND_BYTES_MAX;
use stoa_raft::metadata::command::Definitions;
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::CatalogRequests;
use super::acceptance::hazards_of;
use crate::access::admission::Tenant;
use crate::access::audit::describe_changes;
use crate::context::lock;
use crate::metadata::propose::Attempt;

/// The number of definitions that are examined before other tasks get a turn.
const DEFINITIONS_PER_YIELD: u32 = 256;
/// The size of a log entry besides the change itself.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// A federation member polls its home cluster once a second. After this long without a request, the member may be lost.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const SILENCE_RETRY_MS: u32 = 200;

/// The search index of the catalog. The first search builds it.
pub(crate) type SharedSearchIndex = Arc<Mutex<SearchIndex>>;

impl CatalogRequests {
    /// Returns one page of definitions. Later pages come from the same catalog version, but current permissions decide
    /// what is visible.
    pub(crate) async fn definitions(
        &self,
        request: &DefinitionsRequest,
        who: &Principal,
    ) -> Result<Extended<DefinitionsAnswer>, ErrorBody> {
        let now = self.ctx.state();
        let (state, skip) = match request.after {
            None => (now.clone(), 0),
            Some((version, skip)) => {
                let known = self.metadata.sync_server.history().get(version).cloned();
                let forgotten = || {
                    let message = format!(
                        "catalog version {version} is not available on this node; start again from the beginning"
                    );
                    ErrorBody::new(ErrorCode::NotReady, message)
                };
                (known.ok_or_else(forgotten)?, skip as usize)
            }
        };
        let only: BTreeSet<&DefinitionId> = request.only.iter().collect();
        let all: Box<dyn Iterator<Item = Option<Definition>> + Send> = match only.is_empty() {
            true => Box::new(state.catalog.definitions_from(skip).map(Some)),
            false => Box::new(only.into_iter().skip(skip).map(|id| state.catalog.definition(id))),
        };
        let (mut definitions, mut extensions, mut bytes, mut next) = (Vec::new(), ExtensionMap::new(), 0, None);
        for (at, definition) in (skip as u32..).zip(all) {
            if bytes >= DEFINITIONS_ANSWER_BYTES_MAX {
                next = Some(at);
                break;
            }
            if at % DEFINITIONS_PER_YIELD == 0 {
                tokio::task::yield_now().await;
            }
            if let Some(definition) = definition.filter(|definition| now.catalog.may_see_definition(who, definition)) {
                let extended = state.catalog.extension_entry(&definition);
                bytes += definition.to_bytes().len() + extended.as_ref().map_or(0, |of| of.to_bytes().len());
                extensions.extend(extended);
                definitions.push(definition);
            }
        }
        Ok(Extended::new(DefinitionsAnswer { version: state.map.version, definitions, next }, extensions))
    }

    /// Returns the result that a change would have on the current catalog, without applying it.
    pub(crate) async fn plan(
        &self,
        (who, request): (Principal, Extended<ChangeRequest>),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        check_change(&self.ctx.state().catalog, &who, &request)?;
        let command = MetadataCommand::Change(request.base).with(request.extensions);
        self.metadata.check_views_of_logs(&command)?;
        self.metadata.wait_for_upgrade(&command, timeout / 4 * 3).await;
        let mut next = ClusterMetadata::clone(&self.ctx.state());
        let command = next.attribute(command, &who);
        self.tenant(&who).compute_as(Cost::Catalog, timeout, move |_| next.apply(&command)).await?
    }

    /// Returns what a change or drop would do, without applying it.
    pub(crate) async fn review(
        &self,
        (who, request): (Principal, ReviewRequest),
        client_version: Option<u32>,
        timeout: Duration,
    ) -> Result<Tagged<Review>, ErrorBody> {
        self.metadata.catch_up_as_leader().await?;
        let state = self.ctx.state();
        let mut missing_grant = None;
        let (definitions, deleted, subjects, command) = match request {
            ReviewRequest::Change(ReviewedChange { subjects, request, .. }) => {
                check_change(&state.catalog, &who, &request)?;
                let (definitions, deleted) = (request.base.definitions.clone(), request.base.gone.clone());
                (definitions, deleted, subjects, MetadataCommand::Change(request.base).with(request.extensions))
            }
            ReviewRequest::Drop(request) => {
                state.catalog.may_drop(&who, &request)?;
                missing_grant = state.catalog.missing_grant_warning(&request);
                (Vec::new(), state.catalog.ids_of(&request), Vec::new(), MetadataCommand::Drop(request))
            }
            _ => return Err(ErrorBody::new(ErrorCode::BadRequest, "this node cannot review that kind of change")),
        };
        self.metadata.wait_for_upgrade(&command, timeout / 4 * 3).await;
        let before = self.ctx.state();
        self.tenant(&who)
            .compute_as(Cost::Catalog, timeout, move |_| {
                let mut after = ClusterMetadata::clone(&before);
                let command = before.attribute(command, &who);
                after.apply(&command)?;
                let mut review = before.catalog.review(&after.catalog, (&definitions, &deleted), &subjects, &who);
                review.warnings.extend(missing_grant);
                let hazards =
                    client_version.map(|_| Hazards { all: Vec::from_iter(hazards_of(&before.catalog, &command)) });
                let mut response = Tagged::from(review);
                response.fields.set(HAZARDS, hazards.as_ref());
                Ok(response)
            })
            .await?
    }

    /// Checks, audits and commits a change.
    pub(crate) async fn change(
        &self,
        (who, request): (Principal, Extended<ChangeRequest>),
        acceptance: Acceptance,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        check_change(&state.catalog, &who, &request)?;
        self.check_removed_mirrors(&request.base.definitions, attempt.timeout).await?;
        let deleted = state.catalog.all_deleted(&request.base.definitions, &request.base.gone);
        let changes = describe_changes(&state.catalog, &request.base.definitions, &request.extensions, &deleted);
        let command = MetadataCommand::Change(request.base).with(request.extensions);
        self.commit(&who, command, changes, acceptance, attempt).await
    }

    /// Like [`Self::change`], for a request that only adds or updates definitions.
    pub(crate) async fn define(
        &self,
        (who, request): (Principal, ApplyRequest),
        acceptance: Acceptance,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        state.catalog.may_change(&who, &request.definitions, &[])?;
        self.check_removed_mirrors(&request.definitions, attempt.timeout).await?;
        check_json_defaults(&request.definitions)?;
        let changes = describe_changes(&state.catalog, &request.definitions, &ExtensionMap::new(), &[]);
        let command = MetadataCommand::Define(Definitions { definitions: request.definitions });
        self.commit(&who, command, changes, acceptance, attempt).await
    }

    /// Like [`Self::change`], for a drop.
    pub(crate) async fn drop_one(
        &self,
        (who, request): (Principal, DropRequest),
        acceptance: Acceptance,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        state.catalog.may_drop(&who, &request)?;
        let deleted = state.catalog.all_deleted(&[], &state.catalog.ids_of(&request));
        let changes = describe_changes(&state.catalog, [], &ExtensionMap::new(), &deleted);
        self.commit(&who, MetadataCommand::Drop(request), changes, acceptance, attempt).await
    }

    /// `changes` is the record for the audit log, unless nothing changes.
    async fn commit(
        &self,
        who: &Principal,
        command: MetadataCommand,
        changes: Option<serde_json::Value>,
        acceptance: Acceptance,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.check_accepted(&command, acceptance).await?;
        match changes {
            Some(changes) => self.metadata.change_audited(who, "change", changes, command, attempt).await,
            None => self.metadata.change_catalog(self.ctx.state().attribute(command, who), attempt).await,
        }
    }

    /// Lists, adds or revokes the API keys of a project. The caller must be allowed to change the project.
    pub(crate) async fn keys(
        &self,
        request: KeysRequest,
        who: &Principal,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let project = match &request {
            KeysRequest::List(project) | KeysRequest::Add(ApiKey { project, .. }) => project,
            KeysRequest::Remove(of) => &of.project,
        };
        self.ctx.state().catalog.may_define(who, project)?;
        if let KeysRequest::Remove(of) = &request
            && of.name.len() > NAME_BYTES_MAX
        {
            return Err(ErrorBody::new(ErrorCode::BadRequest, "the API key name is too long"));
        }
        let details = match &request {
            KeysRequest::List(_) => None,
            KeysRequest::Add(ApiKey { name, prefix, project, role, .. }) => Some(serde_json::json!({
                "key": name, "prefix": prefix, "project": project, "role": role.to_string(),
            })),
            KeysRequest::Remove(of) => Some(serde_json::json!({"ended": of.name, "project": of.project})),
        };
        let command = MetadataCommand::Keys(request);
        let Some(details) = details else { return self.metadata.change_catalog(command, attempt).await };
        self.metadata.change_audited(who, "key", details, command, attempt).await
    }

    /// Searches the catalog, unless the deadline expires while other searches hold the index.
    pub(crate) async fn search(
        &self,
        request: SearchRequest,
        who: Principal,
        timeout: Duration,
    ) -> Result<SearchAnswer, ErrorBody> {
        let (search_index, state) = (self.search_index.clone(), self.ctx.state());
        self.tenant(&who)
            .compute_as(Cost::Catalog, timeout, move |interrupt| {
                let mut index = lock(&search_index);
                if interrupt.is_set() {
                    return Err(ErrorBody::new(
                        ErrorCode::DeadlineExceeded,
                        "the deadline expired during other searches",
                    ));
                }
                index.update(&state.catalog);
                index.search(&request, &who)
            })
            .await?
    }

    /// Lineage compiles the expressions of views, whose tables can be large.
    pub(crate) async fn lineage(
        &self,
        request: LineageRequest,
        who: Principal,
        timeout: Duration,
    ) -> Result<LineageAnswer, ErrorBody> {
        let state = self.ctx.state();
        self.tenant(&who).compute_as(Cost::Catalog, timeout, move |_| state.catalog.lineage(&request, &who)).await?
    }

    fn tenant(&self, who: &Principal) -> Tenant {
        self.access.gate.tenant(&self.ctx.state().catalog, who, "")
    }

    /// Refuses to remove a project's mirror while its primary cluster is silent, because it may be the last copy.
    async fn check_removed_mirrors(&self, wanted: &[Definition], timeout: Duration) -> Result<(), ErrorBody> {
        let state = self.ctx.state();
        let catalog = &state.catalog;
        for definition in wanted.iter().filter(|_| catalog.federation().is_some_and(|of| of.is_home())) {
            let Definition::Location(wanted) = definition else { continue };
            let (project, known) = (&wanted.project, catalog.location(&wanted.project).definition);
            let Some(removed) = known.mirrors.iter().find(|name| !wanted.clusters().any(|kept| kept == *name)) else {
                continue;
            };
            if catalog.is_primary(project) || catalog.groups_of_project(project).next().is_none() {
                continue;
            }
            // Members report only to the metadata leader, so fail unless this node is the leader.
            self.metadata.newest_version(timeout).await?;
            let seen = lock(&self.metadata.member_reports).get(&known.cluster).map(|(at, _)| *at);
            if seen.is_none_or(|at| self.ctx.now().since(at) > SILENCE_MAX) {
                let message = format!(
                    "cluster {} is unreachable, so the mirror of project {project} in cluster {removed} may be its last \
                     copy. If the cluster is lost, first run `stoa federation promote {project} --to-cluster {removed} --force`",
                    known.cluster
                );
                return Err(ErrorBody {
                    retry_after_ms: SILENCE_RETRY_MS,
                    ..ErrorBody::new(ErrorCode::NotReady, message)
                });
            }
        }
        Ok(())
    }
}

fn check_change(catalog: &Catalog, who: &Principal, request: &Extended<ChangeRequest>) -> Result<(), ErrorBody> {
    catalog.may_change(who, &request.base.definitions, &request.base.gone)?;
    // `may_change` lets anyone repeat an unchanged definition, so its options need a check of their own.
    for project in request.extensions.keys().filter_map(Subject::project) {
        catalog.may_define(who, project)?;
    }
    for (subject, options) in &request.extensions {
        if matches!(subject, Subject::Project(name) if MemoryQuota::bytes_of(options) != catalog.memory_quota(name)) {
            catalog.may_operate(who)?;
        }
    }
    check_json_defaults(&request.base.definitions)?;
    check_size(request)
}

/// Rejects a change that does not fit in one log entry, and tells the caller to split it.
fn check_size(request: &Extended<ChangeRequest>) -> Result<(), ErrorBody> {
    let bytes = request.to_bytes().len();
    if bytes + ENTRY_OVERHEAD_BYTES <= COMMAND_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the change is {bytes} bytes, but the limit is {}: apply the files in smaller batches, starting with projects \
         and entities",
        COMMAND_BYTES_MAX - ENTRY_OVERHEAD_BYTES
    );
    Err(ErrorBody::new(ErrorCode::TooLarge, message))
}

/// Checks that the defaults of `Json` features are valid JSON, as their values must be.
pub(crate) fn check_json_defaults(definitions: &[Definition]) -> Result<(), ErrorBody> {
    let groups = definitions.iter().filter_map(|definition| match definition {
        Definition::Group(group) => Some(group),
        _ => None,
    });
    for feature in groups.flat_map(|group| &group.features).filter(|feature| feature.ty == FeatureType::Json) {
        let parsed = feature.default.as_ref().map(|bytes| serde_json::from_slice::<serde::de::IgnoredAny>(bytes));
        if let Some(Err(error)) = parsed {
            let message = format!("the default of feature {}: not JSON: {error}", feature.name);
            return Err(ErrorBody::new(ErrorCode::BadRequest, message));
        }
    }
    Ok(())
}
