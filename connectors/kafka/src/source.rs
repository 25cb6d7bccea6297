//! A source with its options and its feature group.

use stoa_client::Group;
use stoa_env::QuicTransport;
use stoa_protocol::extension::Extensions;
use stoa_protocol::source::SourceDefinition;
use stoa_protocol::source_status::SourceStatus;

#[derive(Clone)]
pub struct Source {
    pub status: SourceStatus,
    pub extensions: Extensions,
    pub group: Group<QuicTransport>,
}

impl Source {
    pub fn definition(&self) -> &SourceDefinition {
        &self.status.definition
    }

    /// Whether a newer status has the same epoch, definition and options.
    pub fn matches(&self, status: &SourceStatus, extensions: &Extensions) -> bool {
        (self.status.epoch, self.definition(), &self.extensions) == (status.epoch, &status.definition, extensions)
    }
}
