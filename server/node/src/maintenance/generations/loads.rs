//! Who may change a feature group's [generations](super), and how older clients see generations that a load filled.

use stoa_catalog::Principal;
use stoa_protocol::generation::{Activation, Cause, Fill, GenerationCommand, Generations};
use stoa_protocol::rebuild::{RebuildCommand, Redefinition};
use stoa_protocol::versions::{LOADS_VERSION, STREAMS_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};
use stoa_raft::metadata::ClusterMetadata;

use super::restore_steps::{is_confirmed_rebuild, may_apply};
use crate::access::known_group;

/// Checks that the caller may make this change. Writers may replace rows, and owners may also roll back. Any command
/// that can carry a definition needs an operator.
pub(crate) fn may_change(
    state: &ClusterMetadata,
    who: &Principal,
    command: &GenerationCommand,
) -> Result<(), ErrorBody> {
    let catalog = &state.catalog;
    let as_owner = |id| catalog.may_define(who, &known_group(state, id)?.project);
    let as_rebuilder =
        |id| as_owner(id).or_else(|denied| is_confirmed_rebuild(state, who, id).then_some(()).ok_or(denied));
    let staged = |id: FeatureGroupId| {
        let staged = catalog.generations(id)?.staged.as_ref().filter(|staged| staged.id == id)?;
        Some(staged.fill?.cause)
    };
    let misused = || Err(ErrorBody::new(ErrorCode::BadRequest, "a rebuild is staged and switched by its own commands"));
    let (id, cause) = match command {
        GenerationCommand::Rollback(id) => return as_owner(*id),
        GenerationCommand::Rebuild(step) => {
            if let RebuildCommand::Stage((_, change)) | RebuildCommand::Redefine(change) = &step.1 {
                catalog.may_change(who, &change.definitions, &[])?;
                if *change != Redefinition::default() {
                    return as_owner(step.0);
                }
            }
            return as_rebuilder(step.0);
        }
        GenerationCommand::Restore(step) => return may_apply(state, who, step),
        GenerationCommand::Stage((_, fill))
        | GenerationCommand::StageLoad((_, fill))
        | GenerationCommand::Describe((_, fill))
            if fill.cause == Cause::Rebuild =>
        {
            return misused();
        }
        GenerationCommand::Switch(of) if of.generations.iter().any(|(id, _)| staged(*id) == Some(Cause::Rebuild)) => {
            return misused();
        }
        GenerationCommand::Discard(id) if may_give_way(state, *id) => (*id, Some(Cause::Replace)),
        GenerationCommand::Discard(id) if !matches!(staged(*id), Some(Cause::Replace | Cause::Rebuild)) => {
            return as_owner(*id);
        }
        GenerationCommand::StageLoad((id, fill)) => (*id, Some(fill.cause)),
        GenerationCommand::Discard(id) | GenerationCommand::Seal(id) | GenerationCommand::Describe((id, _)) => {
            (*id, staged(*id))
        }
        GenerationCommand::Switch(Activation { generations, entries, extensions, .. }) => match generations[..] {
            [(id, Some(_))] if entries.is_empty() && extensions.is_empty() => (id, staged(id)),
            _ => return catalog.may_operate(who),
        },
        _ => return catalog.may_operate(who),
    };
    match cause {
        Some(Cause::Replace) => as_owner(id).or_else(|_| catalog.may_write(who, id)),
        Some(Cause::History) => as_owner(id),
        Some(Cause::Rebuild) => as_rebuilder(id),
        _ => catalog.may_operate(who).or_else(|forbidden| known_group(state, id).and(Err(forbidden))),
    }
}

/// Whether this is a previous generation whose memory a staged replacement may need to fit its project's quota.
fn may_give_way(ClusterMetadata { catalog, .. }: &ClusterMetadata, id: FeatureGroupId) -> bool {
    let is_previous = |of: &&Generations| of.previous.as_ref().is_some_and(|previous| previous.id == id);
    let Some(project) = catalog.generations(id).filter(is_previous).map(|of| &of.name.project) else { return false };
    let mut fills =
        catalog.all_generations().filter(|of| of.name.project == *project).filter_map(|of| of.staged.as_ref()?.fill);
    catalog.memory_quota(project).is_some() && fills.any(|fill| fill.cause == Cause::Replace)
}

/// Replaces the causes of load generations, which older clients cannot decode. Those clients see a restore from an
/// unknown backup, after which an archiver scans all rows again. A staged load has no cause for them, because a staged
/// restore would stop their backups.
pub(crate) fn hide_causes(of: &mut Generations, client_version: Option<u32>) {
    let is_unknown = |cause: Cause| {
        cause.is_load() && client_version < Some(if cause == Cause::Rebuild { STREAMS_VERSION } else { LOADS_VERSION })
    };
    of.staged.iter_mut().for_each(|staged| _ = staged.fill.take_if(|fill| is_unknown(fill.cause)));
    let stored = of.previous.iter_mut().chain([&mut of.current]).filter_map(|one| one.fill.as_mut());
    for Fill { cause, origin, .. } in stored.chain(of.switches.iter_mut().map(|switch| &mut switch.fill)) {
        if is_unknown(*cause) {
            (*cause, *origin) = (Cause::Restore, None);
        }
    }
}
