//! Refuses a change of definitions or generations whose [hazards](stoa_protocol::hazard) the client has not dealt with.

use std::collections::BTreeSet;

use stoa_catalog::Catalog;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::consequence::Accepted;
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::hazard::{ACCEPTANCE, Acceptance, Hazard};
use stoa_protocol::message::Kind;
use stoa_protocol::tagged::TaggedFields;
use stoa_protocol::{DecodeError, ErrorBody, ErrorCode};
use stoa_raft::metadata::MetadataCommand;

use super::CatalogRequests;

impl CatalogRequests {
    /// Fails unless this node leads the metadata group, because an outdated catalog could hide a hazard.
    pub(super) async fn check_accepted(
        &self,
        command: &MetadataCommand,
        acceptance: Acceptance,
    ) -> Result<(), ErrorBody> {
        self.metadata.catch_up_as_leader().await?;
        check_hazards(hazards_of(&self.ctx.state().catalog, command), &acceptance)
    }
}

/// Fails unless each hazard was found harmless, or its kind is accepted.
pub(crate) fn check_hazards(mut open: BTreeSet<Hazard>, acceptance: &Acceptance) -> Result<(), ErrorBody> {
    acceptance.harmless.iter().for_each(|hazard| _ = open.remove(hazard));
    open.retain(|hazard| !acceptance.kinds.contains(hazard.kind()));
    let Some(first) = open.first() else { return Ok(()) };
    let message = format!(
        "nothing was changed: the change to {} can have consequences that were not accepted ({}). A client that \
         cannot check or accept them must be upgraded",
        first.subject(),
        Accepted::from_iter(open.iter().map(Hazard::kind)),
    );
    Err(ErrorBody::new(ErrorCode::Unaccepted, message))
}

/// Decodes the acceptance of a request that can have hazards. Other requests can use its tag differently.
pub(crate) fn read_acceptance(kind: AnyKind, fields: &TaggedFields, out: &mut Acceptance) -> Result<(), DecodeError> {
    if matches!(
        kind,
        AnyKind::Base(Kind::Apply | Kind::Change | Kind::Drop)
            | AnyKind::Added(AddedKind::ChangeExtended | AddedKind::ChangeGeneration)
    ) {
        *out = fields.value(ACCEPTANCE)?.unwrap_or_default();
    }
    Ok(())
}

/// The hazards of a command that a user has sent to define, change or drop something.
pub(super) fn hazards_of(catalog: &Catalog, command: &MetadataCommand) -> BTreeSet<Hazard> {
    match command.split() {
        (MetadataCommand::Define(request), extensions) => catalog.hazards(&request.definitions, extensions, &[]),
        (MetadataCommand::Change(request), extensions) => {
            catalog.hazards(&request.definitions, extensions, &request.gone)
        }
        (MetadataCommand::Drop(request), _) => catalog.hazards(&[], &ExtensionMap::new(), &catalog.ids_of(request)),
        _ => unreachable!("no other command is checked"),
    }
}
