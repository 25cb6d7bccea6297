//! The catalog's rules for the [options that shape records](stoa_protocol::source_shape).

use stoa_protocol::ErrorBody;
use stoa_protocol::about::Subject;
use stoa_protocol::extension::Extensions;
use stoa_protocol::source::{Deletes, RecordFormat, SourceDefinition};
use stoa_protocol::source_shape::{Shape, SourceFilter};
use stoa_protocol::versions::STREAMS_VERSION;

use crate::error::bad_request;
use crate::state::Catalog;

impl Catalog {
    /// The options of a source, if it has any.
    pub fn source_options(&self, source: &SourceDefinition) -> Option<&Extensions> {
        self.extensions(&Subject::Source(source.full_name()))
    }

    /// Whether a worker that applies the options up to a cluster version, if any, would run the source as defined.
    pub fn worker_can_run(&self, source: &SourceDefinition, options_version: Option<u32>) -> bool {
        self.source_options(source).is_none_or(|of| of.version() <= options_version.unwrap_or(STREAMS_VERSION - 1))
    }

    /// Checks a source's options against its feature group and the group's other sources.
    pub(crate) fn check_shape(&self, source: &SourceDefinition, options: Option<&Extensions>) -> Result<(), ErrorBody> {
        let name = source.full_name();
        let Some(group) = self.source(&name).and_then(|known| self.group(known.group)) else { return Ok(()) };
        let group = &group.group;
        if let Some(options) = options.filter(|options| options.version() >= STREAMS_VERSION) {
            Shape::new(source, options, group).or_else(|why| bad_request(format!("source {name}: {why}")))?;
        }
        let deletes_rejected_rows = |source: &SourceDefinition, options: Option<&Extensions>| {
            source.format == RecordFormat::Debezium
                && source.deletes != Deletes::Ignore
                && options.is_some_and(Extensions::has::<SourceFilter>)
                && !group.has_aggregates()
        };
        let conflicting = self.sources_of(group.id).map(|known| &known.definition).find(|other| {
            (other.name != source.name && other.topic == source.topic)
                && (deletes_rejected_rows(source, options) || deletes_rejected_rows(other, self.source_options(other)))
        });
        conflicting.map_or(Ok(()), |other| {
            bad_request(format!(
                "sources {name} and {} write the same change events to one feature group, so the filter of one would \
                 delete the rows of the other; use one source, with CASE in `computed`",
                other.full_name()
            ))
        })
    }
}
