//! Requests that replace all rows of a feature group, as restores, full loads and rollbacks do.
//!
//! A [*generation*](stoa_protocol::generation) is one complete set of a feature group's rows, with its own ID and
//! schema. Readers see the *current* one, and up to two others are *hidden*. A *staged* generation is first *filled*
//! with the new rows, then *sealed*, which ends the fill, and becomes current at the *switch*. The generation that it
//! replaces is kept for a rollback, and is called *previous* or *retired*.
//!
//! All state is in the metadata. The loop in `cleanup.rs` discards staged and previous generations, and kept drops,
//! that are no longer needed. This service does not route rows between generations; `writes/generations.rs` does. Start at
//! [`GenerationManager::change_generation`].

mod cleanup;
mod kept_drops;
mod loads;
mod restore_steps;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use stoa_catalog::Principal;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::cost::Cost;
use stoa_protocol::generation::{GenerationCommand, GenerationList, Generations};
use stoa_protocol::hazard::{Acceptance, HAZARDS, Hazard, Hazards};
use stoa_protocol::message::GroupRequest;
use stoa_protocol::rebuild::{RebuildCommand, Redefinition};
use stoa_protocol::review::Review;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::ISOLATION_VERSION;
use stoa_protocol::{ErrorBody, FeatureGroupId, Wire};
use stoa_raft::metadata::MetadataCommand;

use crate::access::audit::describe_changes;
use crate::access::known_group;
use crate::context::NodeContext;
use crate::metadata::catalog::acceptance::check_hazards;
use crate::metadata::catalog::definitions::check_json_defaults;
use crate::metadata::{Attempt, Metadata};
use crate::replicas::ClusterTime;
use crate::writes::MemoryAdmission;
use crate::writes::checks::check_replacement;

pub(crate) struct GenerationManager {
    ctx: Arc<NodeContext>,
    clock: Arc<ClusterTime>,
    metadata: Arc<Metadata>,
    memory: Arc<MemoryAdmission>,
}

impl GenerationManager {
    pub(crate) fn new(metadata: &Arc<Metadata>, memory: &Arc<MemoryAdmission>) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            clock: metadata.clock.clone(),
            metadata: metadata.clone(),
            memory: memory.clone(),
        })
    }

    /// Starts the background loops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("discard generations", cleanup::run(self.clone()));
        self.ctx.spawn_critical("resume sources", restore_steps::resume_sources(self.clone()));
    }

    /// Lists the generations of the named feature group. Without a name, summarizes all visible feature groups that
    /// have a staged or previous generation, or are unfinished.
    pub(crate) async fn list_generations(
        &self,
        (who, name): (Principal, Option<FullName>),
        client_version: Option<u32>,
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.metadata.read_metadata(timeout, |machine| machine.state().versioned()).await?;
        let (catalog, mut list) = (&state.catalog, GenerationList::default());
        list.version = state.map.version;
        let encode = |mut list: GenerationList| {
            list.groups.iter_mut().for_each(|of| loads::hide_causes(of, client_version));
            list.to_bytes()
        };
        if let Some(full) = name {
            let FullName { project, name, version } = full.clone();
            let id = catalog.open_group(&who, &GroupRequest { project, name, version })?.id;
            list.groups.push(catalog.generations(id).cloned().unwrap_or_else(|| Generations::new(full, id)));
            return Ok(encode(list));
        }
        let all =
            catalog.all_generations().filter(|of| of.staged.is_some() || of.previous.is_some() || of.is_unfinished);
        list.groups.extend(all.cloned());
        // Also list the feature groups that a restore has created and is still filling.
        for (id, _) in state.backups().restoring.into_iter().filter(|(id, _)| catalog.generations(*id).is_none()) {
            let mut created = Generations::new(FullName::parse("", &known_group(&state, id)?.full_name())?, id);
            created.is_unfinished = true;
            list.groups.push(created);
        }
        list.groups.retain(|of| catalog.may_see(&who, &Subject::Group(of.name.clone())));
        for group in &mut list.groups {
            group.previous.iter_mut().chain([&mut group.current]).for_each(|generation| generation.start = None);
            group.switches = Vec::from_iter(group.switches.pop());
        }
        Ok(encode(list))
    }

    /// Authorizes, audits and commits a command. `checked_against` identifies the data quality checks that the client
    /// has applied to a replacement.
    pub(crate) async fn change_generation(
        &self,
        (who, command): (Principal, GenerationCommand),
        checked_against: Option<u64>,
        acceptance: Acceptance,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.ctx.wait_version(self.metadata.newest_version(attempt.timeout).await?.version, attempt.timeout).await?;
        let state = self.ctx.state();
        loads::may_change(&state, &who, &command)?;
        check_replacement(&state, &command, checked_against)?;
        let name = |id: &FeatureGroupId| state.catalog.generations(*id).map(|of| of.name.to_string());
        let (what, details) = match &command {
            GenerationCommand::Stage((entry, fill)) => {
                check_json_defaults(std::slice::from_ref(&entry.definition))?;
                (
                    "stage generation",
                    json!({"definition": entry.definition.id().to_string(), "cause": fill.cause.name()}),
                )
            }
            GenerationCommand::StageLoad((id, fill)) => (
                "stage generation",
                json!({"group": known_group(&state, *id)?.full_name(), "cause": fill.cause.name()}),
            ),
            GenerationCommand::Switch(activation) => {
                let groups = Vec::from_iter(activation.generations.iter().map(|(id, _)| name(id)));
                ("switch generation", json!({"groups": groups}))
            }
            GenerationCommand::Rebuild(step) => match &step.1 {
                RebuildCommand::Stage((_, change)) | RebuildCommand::Redefine(change) => {
                    check_json_defaults(&change.definitions)?;
                    Box::pin(self.check_rebuild_size(&who, step.0, change, attempt.timeout / 2)).await?;
                    let changes = describe_changes(&state.catalog, &change.definitions, &change.extensions, &[]);
                    let group = known_group(&state, step.0)?.full_name();
                    let is_staged = matches!(step.1, RebuildCommand::Stage(_));
                    let what = if is_staged { "stage generation" } else { "redefine aggregates" };
                    (what, json!({"group": group, "cause": "rebuild", "changes": changes}))
                }
                RebuildCommand::KeepArchived(_) => ("keep archived events", json!({"group": name(&step.0)})),
                RebuildCommand::Pause(_) => ("pause for rebuild", json!({"group": name(&step.0)})),
                _ => ("switch generation", json!({"groups": [name(&step.0)]})),
            },
            GenerationCommand::Restore(step) => restore_steps::describe(step),
            GenerationCommand::Describe((id, _)) => ("describe generation", json!({"group": name(id), "id": id.0})),
            GenerationCommand::Seal(id) => ("seal generation", json!({"group": name(id)})),
            GenerationCommand::Rollback(id) => ("rollback", json!({"group": name(id)})),
            GenerationCommand::Discard(id) => ("discard generation", json!({"group": name(id), "id": id.0})),
            _ => unreachable!("the protocol crate is from the same release"),
        };
        check_hazards(Box::pin(self.hazards(&who, &command, attempt.timeout / 2)).await?, &acceptance)?;
        let change = async {
            let command = MetadataCommand::Generation((command, self.clock.cluster_time_us()));
            self.metadata.change_catalog(command, attempt).await
        };
        self.metadata.access.audited(&who, what, details, change).await
    }

    /// Returns the hazards of a command, without applying it.
    pub(crate) async fn review(
        &self,
        who: Principal,
        command: GenerationCommand,
        timeout: Duration,
    ) -> Result<Tagged<Review>, ErrorBody> {
        self.metadata.catch_up_as_leader().await?;
        loads::may_change(&self.ctx.state(), &who, &command)?;
        let hazards = Hazards { all: Vec::from_iter(self.hazards(&who, &command, timeout).await?) };
        let mut response = Tagged::from(Review::default());
        response.fields.set(HAZARDS, Some(&hazards));
        Ok(response)
    }

    /// The definitions in a rebuild can be large, so their project pays for comparing them.
    async fn hazards(
        &self,
        who: &Principal,
        command: &GenerationCommand,
        timeout: Duration,
    ) -> Result<BTreeSet<Hazard>, ErrorBody> {
        let (state, now_us) = (self.ctx.state(), self.clock.cluster_time_us());
        match command {
            GenerationCommand::Rebuild(step)
                if matches!(step.1, RebuildCommand::Stage(_) | RebuildCommand::Redefine(_)) =>
            {
                let project = &known_group(&state, step.0)?.project;
                let tenant = self.metadata.access.gate.tenant(&state.catalog, who, project);
                let (state, command) = (state.clone(), command.clone());
                tenant.compute_as(Cost::Catalog, timeout, move |_| state.generation_hazards(&command, now_us)).await
            }
            _ => Ok(state.generation_hazards(command, now_us)),
        }
    }

    /// The log does not record who stages a rebuild, so the limit that operators are exempt from is checked here.
    async fn check_rebuild_size(
        &self,
        who: &Principal,
        id: FeatureGroupId,
        change: &Redefinition,
        timeout: Duration,
    ) -> Result<(), ErrorBody> {
        let state = self.ctx.state();
        let (catalog, project) = (&state.catalog, &known_group(&state, id)?.project);
        if state.cluster_version < ISOLATION_VERSION
            || catalog.memory_quota(project).is_none()
            || catalog.may_operate(who).is_ok()
        {
            return Ok(());
        }
        let tenant = self.metadata.access.gate.tenant(catalog, who, project);
        let (state, change, now_us) = (state.clone(), change.clone(), self.clock.cluster_time_us());
        tenant.compute_as(Cost::Catalog, timeout, move |_| state.check_rebuild_size(id, &change, now_us)).await?
    }
}
