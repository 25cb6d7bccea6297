//! The columns of a feature group, and which fields of a record they match.
//!
//! As in `stoa load`, an exact name or alias wins over one that differs in case, spaces or dashes. If two fields match
//! a column equally well, neither is taken.

use std::collections::HashMap;

use stoa_files::{TimesOf, plain_name};
use stoa_protocol::field_path::FieldPath;
use stoa_protocol::source::{RecordFormat, SourceDefinition};
use stoa_protocol::source_shape::Shape;
use stoa_protocol::{FeatureGroup, FeatureType, KeyType, Storage};

use crate::convert::{Dialect, Target};
use crate::formula::Formula;
use crate::parts::Parts;
use crate::render::{list, shown};
use crate::tally::{Counter, Tally};
use crate::tape::{Datum, NodeId, Tape};

/// Fields of a record, and bytes of a field's name, for which the match is remembered.
const REMEMBERED_FIELDS_MAX: usize = 4_096;
const REMEMBERED_NAME_BYTES_MAX: usize = 256;

/// A key column, a feature or the event time.
#[derive(Debug, Clone)]
pub struct Column {
    pub name: String,
    pub target: Target,
    pub storage: Option<Storage>,
    pub origin: Origin,
    /// For a feature that is not computed.
    pub counter: Option<Counter>,
}

/// Where a column's value comes from.
#[derive(Debug, Clone)]
pub enum Origin {
    /// The top-level field that [`Matcher`] finds for this slot.
    Name(usize),
    Path {
        text: String,
        path: FieldPath,
    },
    Computed(Formula),
}

impl Origin {
    pub fn path(text: &str) -> Result<Self, String> {
        Ok(Self::Path { text: text.to_owned(), path: FieldPath::parse(text).map_err(|error| error.to_string())? })
    }
}

impl Column {
    /// The name or path of its field.
    pub fn field(&self) -> &str {
        match &self.origin {
            Origin::Name(_) | Origin::Computed(_) => &self.name,
            Origin::Path { text, .. } => text,
        }
    }
}

/// The columns that a source fills.
#[derive(Debug)]
pub struct Columns {
    pub keys: Vec<Column>,
    /// With their positions in the group, ascending.
    pub features: Vec<(u16, Column)>,
    pub event_time: Option<Column>,
}

impl Columns {
    pub fn new(
        source: &SourceDefinition,
        shape: &Shape,
        group: &FeatureGroup,
        tally: &mut Tally,
    ) -> Result<(Self, Matcher), String> {
        let mut names: Vec<Vec<&str>> = group.entity.keys.iter().map(|key| vec![key.name.as_str()]).collect();
        names.extend(group.writable_features().map(|(_, feature)| feature.names().collect()));
        // The event time column may also be a key column or a feature.
        let time_slot = group.event_time.as_deref().map(|name| {
            names.iter().position(|names| names.contains(&name)).unwrap_or_else(|| {
                names.push(vec![name]);
                names.len() - 1
            })
        });
        let mut origins = origins(source, group, &names)?;
        for (name, expression) in &shape.computed {
            if let Some(slot) = names.iter().position(|names| names.contains(&name.as_str())) {
                origins[slot] = Origin::Computed(Formula::new(name, expression, tally));
            }
        }
        let has_whole_rows = shape.absent_is_null || group.has_aggregates();
        let dialect = if source.format == RecordFormat::Debezium { Dialect::Debezium } else { Dialect::Plain };
        let target = |ty| Target { ty, times: TimesOf::Values, unit: None, unit_option: None, dialect };
        let column = |slot: usize, target, storage| Column {
            name: names[slot][0].to_owned(),
            target,
            storage,
            origin: origins[slot].clone(),
            counter: None,
        };
        let keys = group.entity.keys.iter().enumerate();
        let keys: Vec<_> = keys.map(|(slot, key)| column(slot, target(feature_type(key.ty)), None)).collect();
        let time_target = Target {
            times: TimesOf::Events,
            unit: group.event_time_unit,
            unit_option: time_slot.map(|_| "the `unit` of the feature group's `event_time`"),
            ..target(FeatureType::Timestamp)
        };
        let features = group.writable_features().zip(keys.len()..).map(|((position, feature), slot)| {
            let is_timestamp = feature.ty == FeatureType::Timestamp;
            let target = match feature.unit {
                None if is_timestamp && time_slot == Some(slot) => time_target,
                unit => {
                    Target { unit, unit_option: is_timestamp.then_some("the feature's `unit`"), ..target(feature.ty) }
                }
            };
            let counter = match &origins[slot] {
                Origin::Name(_) if has_whole_rows => Some(tally.add(&feature.name, &feature.name)),
                Origin::Name(_) => Some(tally.add_optional(&feature.name, &feature.name)),
                Origin::Path { text, .. } => Some(tally.add(&feature.name, text)),
                Origin::Computed(_) => None,
            };
            (position, Column { counter, ..column(slot, target, feature.storage) })
        });
        let features = features.collect();
        let event_time = match &source.event_time {
            Some(path) => Some(Column {
                name: path.clone(),
                target: time_target,
                storage: None,
                origin: Origin::path(path)?,
                counter: None,
            }),
            None => time_slot.map(|slot| column(slot, time_target, None)),
        };
        Ok((Self { keys, features, event_time }, Matcher::new(&names, &origins)))
    }
}

fn origins(source: &SourceDefinition, group: &FeatureGroup, names: &[Vec<&str>]) -> Result<Vec<Origin>, String> {
    let mut origins: Vec<_> = (0..names.len()).map(Origin::Name).collect();
    for (name, path) in &source.fields {
        let Some(slot) = names.iter().position(|names| names.contains(&name.as_str())) else {
            // Dropping a feature must not stop the sources that wrote it.
            if group.features.iter().any(|feature| feature.is_called(name)) {
                continue;
            }
            let known = list(names.iter().map(|names| names[0]));
            return Err(format!("`fields` maps {name}, but the columns of {} are {known}", group.full_name()));
        };
        if !matches!(origins[slot], Origin::Name(_)) {
            return Err(format!("`fields` maps {} twice", names[slot][0]));
        }
        origins[slot] = Origin::path(path)?;
    }
    Ok(origins)
}

fn feature_type(ty: KeyType) -> FeatureType {
    match ty {
        KeyType::Bool => FeatureType::Bool,
        KeyType::Int8 => FeatureType::Int8,
        KeyType::Int16 => FeatureType::Int16,
        KeyType::Int32 => FeatureType::Int32,
        KeyType::Int64 => FeatureType::Int64,
        KeyType::String => FeatureType::String,
        KeyType::Date => FeatureType::Date,
        KeyType::Timestamp => FeatureType::Timestamp,
        KeyType::Binary => FeatureType::Binary,
    }
}

/// What a field's name means.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Meaning {
    Nothing,
    Exact(usize),
    Loose(usize),
    /// It loosely matches two columns.
    Either(usize, usize),
}

/// The best field for a column so far.
#[derive(Debug, Clone, Copy)]
struct Found {
    node: NodeId,
    /// Lower is better.
    rank: u8,
    is_ambiguous: bool,
}

/// Finds the top-level fields of the columns that have no path.
#[derive(Debug)]
pub struct Matcher {
    exact: HashMap<String, Meaning>,
    loose: HashMap<String, Meaning>,
    /// The names in the previous record. Records nearly always repeat them, so a comparison replaces the lookup.
    previous: Vec<(String, Meaning)>,
    found: Vec<Option<Found>>,
}

impl Matcher {
    fn new(names: &[Vec<&str>], origins: &[Origin]) -> Self {
        let (mut exact, mut loose) = (HashMap::new(), HashMap::new());
        for (slot, name) in
            names.iter().enumerate().flat_map(|(slot, names)| names.iter().map(move |name| (slot, name)))
        {
            if !matches!(origins[slot], Origin::Name(_)) {
                exact.insert((*name).to_owned(), Meaning::Nothing);
                continue;
            }
            exact.insert((*name).to_owned(), Meaning::Exact(slot));
            let meaning = loose.entry(plain_name(name)).or_insert(Meaning::Loose(slot));
            if let Meaning::Loose(other) = *meaning
                && other != slot
            {
                *meaning = Meaning::Either(other, slot);
            }
        }
        Self { exact, loose, previous: Vec::new(), found: vec![None; names.len()] }
    }

    /// Matches the fields of a row and of its current element, for [`Matcher::found`].
    pub fn scan(&mut self, parts: &Parts<'_>) {
        self.found.fill(None);
        let (tape, Some(row)) = (&*parts.tape, parts.row) else { return };
        let element = parts.element.and_then(|of| Some((tape.follow(row, of.array)?, of.at?.1)));
        let fields = self.scan_object(tape, row, 0);
        if let Some((array, element)) = element {
            self.found.iter_mut().flatten().filter(|found| found.node == array).for_each(|found| found.node = element);
            self.scan_object(tape, element, fields);
        }
    }

    /// Returns the position after the object's last field.
    fn scan_object(&mut self, tape: &Tape, object: NodeId, mut at: usize) -> usize {
        if tape.datum(object) != Datum::Object {
            return at;
        }
        for field in tape.children(object) {
            let (node, rank) = if let Datum::Alias(node) = tape.datum(field) { (node, 2) } else { (field, 0) };
            match self.meaning(at, tape.name(field)) {
                Meaning::Nothing => {}
                Meaning::Exact(slot) => self.offer(slot, Found { node, rank, is_ambiguous: false }),
                Meaning::Loose(slot) => self.offer(slot, Found { node, rank: rank + 1, is_ambiguous: false }),
                Meaning::Either(one, other) => {
                    for slot in [one, other] {
                        self.offer(slot, Found { node, rank: rank + 1, is_ambiguous: true });
                    }
                }
            }
            at += 1;
        }
        at
    }

    /// The field of a column in the last scanned row.
    #[inline]
    pub fn found(&self, tape: &Tape, slot: usize) -> Result<Option<NodeId>, String> {
        match self.found[slot] {
            Some(Found { node, is_ambiguous: true, .. }) => Err(format!(
                "the field {} is not the only match for its column, or matches two columns; choose one in `fields`",
                shown(tape.name(node))
            )),
            found => Ok(found.map(|found| found.node)),
        }
    }

    #[inline]
    fn offer(&mut self, slot: usize, new: Found) {
        match &mut self.found[slot] {
            Some(old) if old.rank < new.rank => {}
            Some(old) if old.rank == new.rank => old.is_ambiguous |= old.node != new.node,
            place => *place = Some(new),
        }
    }

    #[inline]
    fn meaning(&mut self, at: usize, name: &str) -> Meaning {
        match self.previous.get(at) {
            Some((previous, meaning)) if previous == name => *meaning,
            _ => self.look_up(at, name),
        }
    }

    fn look_up(&mut self, at: usize, name: &str) -> Meaning {
        let meaning = self.exact.get(name).or_else(|| self.loose.get(&plain_name(name)));
        let meaning = meaning.copied().unwrap_or(Meaning::Nothing);
        if at < REMEMBERED_FIELDS_MAX && name.len() <= REMEMBERED_NAME_BYTES_MAX {
            if at == self.previous.len() {
                self.previous.push((String::new(), meaning));
            }
            if let Some(previous) = self.previous.get_mut(at) {
                name.clone_into(&mut previous.0);
                previous.1 = meaning;
            }
        }
        meaning
    }
}
