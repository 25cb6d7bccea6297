//! The rules for the options of a source: those that [shape records](stoa_protocol::source_shape), and its
//! [`stream`](StreamName). Sources that share a topic and aggregates advance independently, so each needs its own
//! offset marks.

use std::collections::BTreeSet;

use stoa_protocol::about::Subject;
use stoa_protocol::aggregate::Options;
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::options::{AllowOverlap, Documentation, StreamName};
use stoa_protocol::extension::{Extension, Extensions};
use stoa_protocol::rebuild::Redefinition;
use stoa_protocol::source::{Deletes, RecordFormat, SourceDefinition};
use stoa_protocol::source_shape::{Computed, Explode, Shape, SourceFilter};
use stoa_protocol::source_status::SourceAction;
use stoa_protocol::versions::STREAMS_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup};

use crate::context::ApplyContext;
use crate::error::{bad_request, reject};
use crate::state::{Catalog, KnownSource};

impl Catalog {
    /// Keeps or assigns the streams of the sources that a user has just defined, with their extensions.
    ///
    /// # Errors
    /// If aggregates would skip events or count them twice.
    pub fn assign_streams(
        &mut self,
        before: &Self,
        definitions: &[Definition],
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        for source in sources(definitions) {
            let mut options = self.options_of(source);
            options.keep::<StreamName>(&before.options_of(source));
            self.put_extensions((Subject::Source(source.full_name()), options).into());
        }
        // In reverse, so that the first of several new sources keeps the default.
        for source in sources(definitions).rev() {
            match before.same_source(source) {
                Some(old) => self.check_explode(before, old)?,
                None => self.name_stream(source)?,
            }
        }
        definitions.iter().try_for_each(|definition| self.check_stream(definition))?;
        self.restart_changed_streams(before, definitions, context)
    }

    /// Checks that no other source of the same topic and aggregates uses this source's stream.
    ///
    /// # Errors
    /// [`ErrorCode::BadRequest`].
    pub fn check_stream(&self, definition: &Definition) -> Result<(), ErrorBody> {
        let Definition::Source(source) = definition else { return Ok(()) };
        let Some(other) = self.sibling_with_same_stream(source) else { return Ok(()) };
        bad_request(format!(
            "sources {} and {} read the same topic into aggregates, so each needs a different `stream`",
            source.full_name(),
            other.full_name()
        ))
    }

    /// The sources of aggregates that keep their checkpoints, but turn records into other events than `before`.
    pub fn corrected_sources<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a KnownSource> {
        self.sources().filter(|source| {
            self.group(source.group).is_some_and(|known| known.group.has_aggregates())
                && before.source_with_epoch(source.epoch).is_some_and(|old| {
                    old.group == source.group && before.mapping(&old.definition) != self.mapping(&source.definition)
                })
        })
    }

    /// The positions of the aggregates whose events differ once a rebuild has changed the sources of `group`.
    pub fn remapped_aggregates(&self, group: &FeatureGroup, change: &Redefinition) -> BTreeSet<u16> {
        let ids = Options::of(&group.features).event_id.map(|id| id.columns).unwrap_or_default();
        let is_remapped = |inputs: &[u16], new: &SourceDefinition| {
            let Some(KnownSource { definition: old, .. }) = self.source(&new.full_name()) else { return false };
            let is_used = |column: &str| {
                group.event_time.as_deref() == Some(column)
                    || group.entity.keys.iter().any(|key| key.name == column)
                    || group.feature(column).is_some_and(|at| inputs.contains(&at) || ids.contains(&at))
            };
            let had = self.options_of(old);
            let has = change.extensions.get(&Subject::Source(new.full_name())).unwrap_or(&had);
            old.start != new.start || mapping(old, &had, &is_used) != mapping(new, has, &is_used)
        };
        let remapped = group.aggregate_inputs().filter(|(_, of)| change.sources().any(|new| is_remapped(of, new)));
        remapped.map(|(at, _)| at).collect()
    }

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

    /// Discards the checkpoints of the sources whose stream has changed.
    pub(crate) fn restart_changed_streams(
        &mut self,
        before: &Self,
        definitions: &[Definition],
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        for source in sources(definitions) {
            if before.same_source(source).is_some() && before.stream(source) != self.stream(source) {
                self.control_source(&source.full_name(), SourceAction::Rewind(source.start), context)?;
            }
        }
        Ok(())
    }

    /// Gives a new source a stream with its own name, if the default stream is taken.
    fn name_stream(&mut self, source: &SourceDefinition) -> Result<(), ErrorBody> {
        let mut options = self.options_of(source);
        if options.has::<StreamName>() || self.sibling_with_same_stream(source).is_none() {
            return Ok(());
        }
        // Event IDs do not help: the new source starts far behind the IDs that busy keys remember.
        if !options.has::<AllowOverlap>()
            && let Some(duplicate) = self.siblings(source).find(|other| self.mapping(other) == self.mapping(source))
        {
            return bad_request(format!(
                "source {}: {} has aggregates, so only one of its sources can read a topic in the \
                 same way. Drop {} first, or give them different `fields` or filters",
                source.full_name(),
                source.group,
                duplicate.full_name()
            ));
        }
        options.set(&StreamName::new(&source.name));
        self.put_extensions((Subject::Source(source.full_name()), options).into());
        Ok(())
    }

    /// Rejects a change of `explode` in a running source. Exploded rows have different origins, so the records after
    /// the checkpoints would not be recognized as repeats.
    fn check_explode(&self, before: &Self, old: &KnownSource) -> Result<(), ErrorBody> {
        let (source, is_idle) = (&old.definition, old.paused || old.stopped.is_some());
        let explodes = |catalog: &Self| catalog.options_of(source).has::<Explode>();
        if is_idle || explodes(before) == explodes(self) || !self.counts_repeats(source) {
            return Ok(());
        }
        let name = source.full_name();
        let message = format!(
            "source {name}: adding or removing `explode` while it runs could count records twice. Run `stoa source \
             pause {name}`, wait until its offsets stop changing, apply again, and resume it"
        );
        reject(ErrorCode::Conflict, message)
    }

    /// What decides the events that a source makes of its records.
    fn mapping(&self, source: &SourceDefinition) -> impl PartialEq + use<> {
        mapping(source, &self.options_of(source), &|_| true)
    }

    fn counts_repeats(&self, source: &SourceDefinition) -> bool {
        let group = self.find_group(&source.project, &source.group.name, source.group.version);
        group.is_ok_and(|group| group.has_aggregates() && !group.has_event_id())
    }

    /// The other sources that read the same topic into the same aggregates.
    fn siblings(&self, source: &SourceDefinition) -> impl Iterator<Item = &SourceDefinition> {
        let group = self.find_group(&source.project, &source.group.name, source.group.version);
        let all = group.into_iter().filter(|group| group.has_aggregates()).flat_map(|group| self.sources_of(group.id));
        all.map(|known| &known.definition).filter(|other| other.name != source.name && other.topic == source.topic)
    }

    fn sibling_with_same_stream(&self, source: &SourceDefinition) -> Option<&SourceDefinition> {
        self.siblings(source).find(|other| self.stream(other) == self.stream(source))
    }

    /// The source of this name, if it has the same topic and feature group.
    fn same_source(&self, source: &SourceDefinition) -> Option<&KnownSource> {
        let known = self.source(&source.full_name());
        known.filter(|known| (&known.definition.topic, &known.definition.group) == (&source.topic, &source.group))
    }

    fn stream(&self, source: &SourceDefinition) -> String {
        StreamName::of(&self.options_of(source))
    }

    fn options_of(&self, source: &SourceDefinition) -> Extensions {
        self.source_options(source).cloned().unwrap_or_default()
    }
}

/// What decides which events a source makes of its records, and their values in some columns.
fn mapping(source: &SourceDefinition, options: &Extensions, is_used: &dyn Fn(&str) -> bool) -> impl PartialEq + use<> {
    let computed = options.value::<Computed>().ok().flatten().map(|of| of.columns).unwrap_or_default();
    let columns = [&source.fields, &computed]
        .map(|columns| Vec::from_iter(columns.iter().filter(|(column, _)| is_used(column)).cloned()));
    let others = [Computed::NAME, Documentation::NAME, StreamName::NAME, AllowOverlap::NAME];
    let options = Vec::from_iter(options.fields().filter(|(name, _)| !others.contains(&name.as_str())));
    (columns, source.event_time.clone(), source.hopsworks_group_id, options)
}

fn sources(definitions: &[Definition]) -> impl DoubleEndedIterator<Item = &SourceDefinition> {
    definitions
        .iter()
        .filter_map(|definition| if let Definition::Source(source) = definition { Some(source) } else { None })
}
