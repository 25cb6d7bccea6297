//! Keeps a log from getting the rows of two different views, or from outlasting a view that erasures depend on.

use stoa_protocol::ErrorBody;
use stoa_raft::metadata::MetadataCommand;

use super::Metadata;

impl Metadata {
    /// The catalog forgets a dropped view, so only this node's recent versions can show that a new one is identical.
    pub(crate) fn check_views_of_logs(&self, command: &MetadataCommand) -> Result<(), ErrorBody> {
        let state = self.ctx.state();
        let (base, extensions) = command.split();
        let deleted = match base {
            MetadataCommand::Drop(request) => &state.catalog.ids_of(request)[..],
            MetadataCommand::Change(change) => &change.gone[..],
            MetadataCommand::Define(_) => &[],
            _ => return Ok(()),
        };
        let states = Vec::from_iter(self.sync_server.history().newest_first().cloned());
        let earlier = Vec::from_iter(states.iter().map(|state| &state.catalog));
        state.catalog.check_views_of_logs((&command.definitions(), deleted), extensions, &earlier)
    }
}
