//! Rejects the sources, rewinds and mirrors that would make aggregates miscount events.

use stoa_protocol::source::{Deletes, RecordFormat, SourceDefinition, StartPosition};
use stoa_protocol::source_status::TOPIC_RECREATED;
use stoa_protocol::versions::STREAMS_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup};

use crate::error::{bad_request, reject};
use crate::state::{Catalog, KnownSource};

impl Catalog {
    pub(crate) fn check_aggregated_source(
        &self,
        source: &SourceDefinition,
        group: &FeatureGroup,
        cluster_version: u32,
    ) -> Result<(), ErrorBody> {
        if !group.has_aggregates() {
            return Ok(());
        }
        let reject = |why: &str| {
            bad_request(format!("source {}: {} has aggregates, so {why}", source.full_name(), source.group))
        };
        if source.format == RecordFormat::Debezium && !group.has_event_id() {
            return reject("it needs an `event_id`, such as the table's primary key, because Debezium repeats events");
        }
        if matches!(source.deletes, Deletes::When(_)) {
            return reject("it needs a topic of events, without updates or deletes");
        }
        if cluster_version < STREAMS_VERSION
            && self
                .sources_of(group.id)
                .any(|other| other.definition.name != source.name && other.definition.topic == source.topic)
        {
            return reject("only one of its sources can read each topic");
        }
        let is_mapped = |at| source.fields.iter().any(|(name, _)| group.feature(name) == Some(at));
        if group.aggregates().any(|(at, _)| is_mapped(at)) {
            return reject("`fields` can map only its keys and `features`");
        }
        Ok(())
    }

    /// Checks that no aggregates are mirrored. This applies before cluster version 15, where a mirror replays events
    /// that its rows may already include.
    ///
    /// # Errors
    /// [`ErrorCode::Conflict`] if a feature group with aggregates has a mirror or a grant in another cluster.
    pub fn check_aggregates_unmirrored(&self) -> Result<(), ErrorBody> {
        for group in self.groups().map(|known| &known.group).filter(|group| group.has_aggregates()) {
            let projects = self.grants_of(group).map(|grant| &grant.to).chain([&group.project]);
            for location in projects.map(|project| self.location(project).definition) {
                if let Some(cluster) = location.clusters().find(|cluster| *cluster != self.primary(&group.project)) {
                    let name = group.full_name();
                    let message = format!(
                        "{name} has aggregates, so cluster {cluster} cannot mirror it before all nodes are upgraded"
                    );
                    return reject(ErrorCode::Conflict, message);
                }
            }
        }
        Ok(())
    }

    /// Checks a rewind, and returns where it leads. Each key skips all records before the last one that it has counted.
    /// A rewind is therefore correct only if it repeats records that the source has already read, which a stopped source
    /// may need to do. So for aggregates, `earliest` does not go back before the source's start.
    ///
    /// # Errors
    /// [`ErrorCode::Conflict`] if the source feeds aggregates and the rewind could miscount events.
    pub fn resolve_rewind(&self, source: &KnownSource, to: StartPosition) -> Result<StartPosition, ErrorBody> {
        if !self.group(source.group).is_some_and(|known| known.group.has_aggregates()) {
            return Ok(to);
        }
        let why = match (&source.stopped, source.definition.start, to) {
            (None, ..) => "it can be rewound only after it has stopped. To count again, run `stoa rebuild`",
            (Some(reason), ..) if reason.contains(TOPIC_RECREATED) => {
                "it would take the recreated topic's records for repeats. Set its `stream` to another name instead"
            }
            (_, StartPosition::Time(start), StartPosition::Time(to)) if to < start => BEFORE_START,
            (_, start @ StartPosition::Time(_), StartPosition::Earliest) => return Ok(start),
            // Neither the offsets nor the time at which such a source started are recorded.
            (_, StartPosition::Latest, StartPosition::Earliest) => BEFORE_START,
            _ => return Ok(to),
        };
        reject(ErrorCode::Conflict, format!("source {} feeds aggregates, so {why}", source.definition.full_name()))
    }
}

const BEFORE_START: &str = "it cannot be rewound to before its `start`. Give a later time";

#[cfg(test)]
mod tests;
