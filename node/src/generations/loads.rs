//! The rules for generations that loads fill.

use stoa_catalog::Who;
use stoa_protocol::generation::{Activation, Cause, FILL_SCHEMA, Fill, GenerationCommand, Generations};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, RowBatch};
use stoa_raft::root::RootState;

use crate::changes::known_group;

/// Writers may replace rows, and owners may also roll back. Whatever can carry a definition needs an operator.
pub(super) fn may_change(state: &RootState, who: &Who, command: &GenerationCommand) -> Result<(), ErrorBody> {
    let catalog = &state.catalog;
    let as_owner = |id| catalog.may_define(who, &known_group(state, id)?.project);
    let staged = |id: FeatureGroupId| {
        let staged = catalog.generations(id)?.staged.as_ref().filter(|staged| staged.id == id)?;
        Some(staged.fill?.cause)
    };
    let (id, cause) = match command {
        GenerationCommand::Rollback(id) => return as_owner(*id),
        GenerationCommand::Discard(id) if staged(*id) != Some(Cause::Replace) => return as_owner(*id),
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
        _ => catalog.may_operate(who).or_else(|forbidden| known_group(state, id).and(Err(forbidden))),
    }
}

/// Rejects rows of a fill that has been sealed, such as those of a task that outlived its job.
pub(crate) fn check_fill(state: &RootState, batch: &RowBatch) -> Result<(), ErrorBody> {
    let id = batch.group();
    if batch.schema_version() == FILL_SCHEMA
        && let Some(of) = state.catalog.generations(id)
        && of.staged.iter().chain(&of.previous).chain([&of.current]).any(|one| one.id == id && one.is_load())
        && !known_group(state, id)?.is_filling()
    {
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("this replacement of {} has finished", of.name)));
    }
    Ok(())
}

/// Clients before version 16 cannot decode the causes of loads. They see a restore of unknown origin, after which an
/// archiver takes a new baseline. A staged load has no cause for them, because a staged restore would stop their backups.
pub(super) fn hide_causes(of: &mut Generations) {
    of.staged.iter_mut().filter(|staged| staged.is_load()).for_each(|staged| staged.fill = None);
    let stored = of.previous.iter_mut().chain([&mut of.current]).filter_map(|one| one.fill.as_mut());
    for Fill { cause, origin, .. } in stored.chain(of.switches.iter_mut().map(|switch| &mut switch.fill)) {
        if cause.is_load() {
            (*cause, *origin) = (Cause::Restore, None);
        }
    }
}
