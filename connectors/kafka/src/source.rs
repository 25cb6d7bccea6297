//! A source with its options and its feature group.

use stoa_client::Group;
use stoa_env::QuicTransport;
use stoa_protocol::extension::Extensions;
use stoa_protocol::extension::options::StreamName;
use stoa_protocol::source::SourceDefinition;
use stoa_protocol::source_shape::Explode;
use stoa_protocol::source_status::SourceStatus;
use stoa_protocol::streams::SourceStreams;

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

    pub fn has_checks_of(&self, group: &Group<QuicTransport>) -> bool {
        self.group.checker().checks() == group.checker().checks()
    }

    pub fn streams(&self) -> SourceStreams {
        streams(self.definition(), &self.extensions)
    }

    /// The streams without and with `explode`, which the source may have had earlier.
    pub fn possible_streams(&self) -> [SourceStreams; 2] {
        let name = StreamName::of(&self.extensions);
        [false, true].map(|explodes| SourceStreams::new(&self.definition().topic, Some(&name), explodes))
    }

    /// Identifies its dead letters, whatever the name of the source.
    pub fn letter_stream(&self) -> String {
        format!("{}:{}", self.definition().group, StreamName::of(&self.extensions))
    }
}

pub fn streams(source: &SourceDefinition, extensions: &Extensions) -> SourceStreams {
    SourceStreams::new(&source.topic, Some(&StreamName::of(extensions)), extensions.has::<Explode>())
}
