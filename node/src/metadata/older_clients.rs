//! Removes sources, history settings and locations from responses to clients that cannot decode them.

use stoa_protocol::Wire;
use stoa_protocol::backup::CatalogExport;
use stoa_protocol::change::DefinitionsAnswer;
use stoa_protocol::listing::{ItemKind, ListAnswer};
use stoa_protocol::search::{FoundKind, SearchAnswer};
use stoa_protocol::versions::{FEDERATION_VERSION, HISTORY_VERSION, SOURCES_VERSION};

/// A response that can contain newer kinds of definitions.
pub(crate) trait ListsDefinitions: Wire {
    fn remove_sources(&mut self);

    fn remove_histories(&mut self) {}

    fn remove_locations(&mut self) {}

    /// Encodes it for a client that supports cluster versions up to this one, if the client said so.
    fn encode_for(mut self, client_version: Option<u32>) -> Vec<u8> {
        if client_version < Some(SOURCES_VERSION) {
            self.remove_sources();
        }
        if client_version < Some(HISTORY_VERSION) {
            self.remove_histories();
        }
        if client_version < Some(FEDERATION_VERSION) {
            self.remove_locations();
        }
        self.to_bytes()
    }
}

impl ListsDefinitions for ListAnswer {
    fn remove_sources(&mut self) {
        // Sources come last.
        self.more &= self.items.last().is_none_or(|item| item.kind != ItemKind::Source);
        self.items.retain(|item| item.kind != ItemKind::Source);
    }
}

impl ListsDefinitions for DefinitionsAnswer {
    fn remove_sources(&mut self) {
        self.definitions.retain(|definition| !definition.id().is_source());
    }

    fn remove_histories(&mut self) {
        self.definitions.retain(|definition| !definition.id().is_history());
    }

    fn remove_locations(&mut self) {
        self.definitions.retain(|definition| !definition.id().is_location());
    }
}

impl ListsDefinitions for CatalogExport {
    fn remove_sources(&mut self) {
        self.entries.retain(|entry| !entry.definition.id().is_source());
    }

    fn remove_histories(&mut self) {
        self.entries.retain(|entry| !entry.definition.id().is_history());
    }
}

impl ListsDefinitions for SearchAnswer {
    fn remove_sources(&mut self) {
        let before = self.found.len();
        self.found.retain(|found| found.kind != FoundKind::Source);
        self.total -= (before - self.found.len()) as u32;
    }
}
