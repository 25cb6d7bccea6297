//! Removes sources from responses to clients that cannot decode them.

use stoa_protocol::Wire;
use stoa_protocol::backup::CatalogExport;
use stoa_protocol::change::DefinitionsAnswer;
use stoa_protocol::listing::{ItemKind, ListAnswer};
use stoa_protocol::search::{FoundKind, SearchAnswer};
use stoa_protocol::versions::SOURCES_VERSION;

/// A response that can contain sources.
pub(crate) trait ListsSources: Wire {
    fn remove_sources(&mut self);

    /// Encodes it for a client that supports cluster versions up to this one, if the client said so.
    fn encode_for(mut self, client_version: Option<u32>) -> Vec<u8> {
        if client_version < Some(SOURCES_VERSION) {
            self.remove_sources();
        }
        self.to_bytes()
    }
}

impl ListsSources for ListAnswer {
    fn remove_sources(&mut self) {
        // Sources come last.
        self.more &= self.items.last().is_none_or(|item| item.kind != ItemKind::Source);
        self.items.retain(|item| item.kind != ItemKind::Source);
    }
}

impl ListsSources for DefinitionsAnswer {
    fn remove_sources(&mut self) {
        self.definitions.retain(|definition| !definition.id().is_source());
    }
}

impl ListsSources for CatalogExport {
    fn remove_sources(&mut self) {
        self.entries.retain(|entry| !entry.definition.id().is_source());
    }
}

impl ListsSources for SearchAnswer {
    fn remove_sources(&mut self) {
        let before = self.found.len();
        self.found.retain(|found| found.kind != FoundKind::Source);
        self.total -= (before - self.found.len()) as u32;
    }
}
