//! Infers a feature group from a file or a frame.
//!
//! It infers the type of each column ([`input`]), names the columns ([`names`]) and assigns their roles. The loader
//! then reads the input against the result ([`trial`]), so that anything that would not load is reported.

mod arrays;
mod creation_time;
mod input;
mod names;
mod trial;

use std::path::Path;

use stoa_protocol::limits::KEY_COLUMNS_MAX;
use stoa_protocol::{Feature, FeatureGroup, FeatureType, KeyType, Unit};

use self::creation_time::is_creation_time;
pub use self::input::InferInput;
use self::input::{Column, InferredColumns};
use self::names::{Name, name_columns, valid_name};
use self::trial::Trial;
use crate::error::LoadError;
use crate::options::{ColumnMap, LoadOptions};
use crate::plain_name::position;

/// Names of event time columns, the most likely first.
const TIME_NAMES: [&str; 12] = [
    "event_time",
    "event_timestamp",
    "event_ts",
    "event_date",
    "timestamp",
    "ts",
    "at",
    "updated_at",
    "datetime",
    "time",
    "date",
    "day",
];

/// What the caller knows. The rest is guessed.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct InferOptions {
    /// The name of the feature group. Default: that of the file.
    pub name: Option<String>,
    /// Default: the name of the feature group.
    pub project: Option<String>,
    /// Default: derived from the names of the keys.
    pub entity: Option<String>,
    /// The key columns.
    pub keys: Vec<String>,
    /// The event time column, or `none`.
    pub event_time: Option<String>,
    /// Columns whose types are not inferred.
    pub types: Vec<(String, FeatureType)>,
}

/// A definition that fits the input.
#[derive(Debug)]
#[non_exhaustive]
pub struct Inferred {
    /// Its IDs have no meaning.
    pub group: FeatureGroup,
    /// The mappings that a load needs, because no name or alias can match these columns.
    pub map: Vec<ColumnMap>,
    /// What was guessed or skipped.
    pub notes: Vec<String>,
    /// Why a load would not keep every row.
    pub problems: Vec<String>,
}

impl Inferred {
    /// The output of `stoa infer --json`.
    pub fn to_json(&self) -> serde_json::Value {
        use serde_json::{Value, json};
        let (group, unit) = (&self.group, |unit: Option<Unit>| unit.map(|unit| unit.to_string()));
        let keys = group.entity.keys.iter().map(|key| json!({"name": key.name, "type": key.ty.to_string()}));
        let features = group.features.iter().map(
            |one| json!({"name": one.name, "type": one.ty.to_string(), "aliases": one.aliases, "unit": unit(one.unit)}),
        );
        json!({
            "project": group.project,
            "name": group.name,
            "entity": group.entity.name,
            "keys": Value::from_iter(keys),
            "event_time": group.event_time,
            "event_time_unit": unit(group.event_time_unit),
            "features": Value::from_iter(features),
            "map": Value::from_iter(self.map.iter().map(|one| (one.column.as_str(), one.name.as_str()))),
            "notes": self.notes,
            "problems": self.problems,
        })
    }
}

/// Reads the whole input several times, in bounded memory. For a frame, `path` only appears in messages.
pub fn infer(
    input: InferInput<'_>,
    path: &Path,
    given: &InferOptions,
    load: &LoadOptions,
) -> Result<Inferred, LoadError> {
    let time = given.event_time.iter().filter(|name| *name != "none");
    let wanted = given.keys.iter().chain(time).chain(load.map.iter().map(|map| &map.column));
    let input_columns = input.infer_columns(path, &Vec::from_iter(wanted.cloned()), &load.text)?;
    let headers = Vec::from_iter(input_columns.columns.iter().map(|column| column.name.clone()));
    let names = name_columns(path, &headers, &load.map)?;
    Inference { input, path, given, load, input_columns, headers, names }.run()
}

struct Inference<'a> {
    input: InferInput<'a>,
    path: &'a Path,
    given: &'a InferOptions,
    load: &'a LoadOptions,
    input_columns: InferredColumns,
    /// Both are in the order of `input_columns.columns`.
    headers: Vec<String>,
    names: Vec<Name>,
}

impl Inference<'_> {
    fn run(&self) -> Result<Inferred, LoadError> {
        let mut keys: Vec<usize> = self.given.keys.iter().map(|key| self.find(key)).collect::<Result<_, _>>()?;
        let mut time = match self.given.event_time.as_deref() {
            Some("none") => None,
            Some(name) => Some(self.find(name)?),
            None => self.guess_time(&keys),
        };
        let (mut count, mut notes) = (keys.len().max(1), Vec::new());
        if keys.is_empty() {
            keys = self.guess_keys(time)?;
        }
        if let Some(guess) =
            time.take_if(|at| self.given.event_time.is_none() && is_creation_time(&self.names[*at].name))
        {
            let column = &self.headers[guess];
            notes.push(format!(
                "{column} is not used as the event time: it looks like a creation time, under which updates would leak \
                 into training sets. If rows never change, set --event-time to {column}"
            ));
        }
        let mut best = self.attempt(&keys[..count], time);
        let bad_rows = |attempt: &Result<(_, Trial), _>| attempt.as_ref().map_or(u64::MAX, |(_, trial)| trial.bad_rows);
        if let Some(guess) = time.filter(|_| self.given.event_time.is_none() && bad_rows(&best) > 0) {
            let without = self.attempt(&keys[..count], None);
            if bad_rows(&without) < bad_rows(&best) {
                let why = best.map_or_else(|error| error.to_string(), |(_, trial)| trial.first_bad);
                notes.push(format!("{} is not used as the event time: {why}", self.headers[guess]));
                (best, time) = (without, None);
            }
        }
        let (mut inferred, mut trial) = best?;
        while trial.duplicates > 0 && count < keys.len() {
            count += 1;
            if let Ok(wider) = self.attempt(&keys[..count], time)
                && wider.1.duplicates < trial.duplicates
            {
                (inferred, trial) = wider;
            }
        }
        if self.given.keys.is_empty() {
            let keys = Vec::from_iter(inferred.group.entity.keys.iter().map(|key| key.name.as_str()));
            notes.push(format!("guessed the key: {}; set it with --key", keys.join(", ")));
        }
        if self.given.event_time.is_none() {
            let column = inferred.group.event_time.as_deref().unwrap_or("none");
            notes.push(format!("guessed the event time: {column}; set it with --event-time"));
        }
        inferred.problems = trial.problems();
        inferred.notes = [notes, inferred.notes, self.input_columns.explain(trial.notes)].concat();
        Ok(inferred)
    }

    /// A column by its name in the input or in the definition.
    fn find(&self, name: &str) -> Result<usize, LoadError> {
        let found = self.names.iter().position(|one| one.name == name).or_else(|| position(&self.headers, name));
        found.ok_or_else(|| self.refused(format!("there is no column {name}, only {}", self.headers.join(", "))))
    }

    fn guess_time(&self, keys: &[usize]) -> Option<usize> {
        let columns = || self.input_columns.columns.iter().enumerate().filter(|(at, _)| !keys.contains(at));
        // The trial shows whether strings and integers are times.
        let may_be_time = |column: &Column| match column.ty {
            FeatureType::String | FeatureType::Int64 => column.has_values,
            other => matches!(other, FeatureType::Date | FeatureType::Timestamp),
        };
        let named = |name: &&str| columns().find(|(at, column)| self.names[*at].name == *name && may_be_time(column));
        let mut times = columns().filter(|(_, column)| column.ty == FeatureType::Timestamp);
        let only = times.next().filter(|_| times.next().is_none());
        let only = only.filter(|(at, _)| {
            ["_at", "_time", "_ts", "timestamp"].iter().any(|end| self.names[*at].name.ends_with(end))
        });
        TIME_NAMES.iter().find_map(named).or(only).map(|(at, _)| at)
    }

    /// The likely key, and then the columns to add while rows collide.
    fn guess_keys(&self, time: Option<usize>) -> Result<Vec<usize>, LoadError> {
        let columns = &self.input_columns.columns;
        let is_id = |at: usize| {
            let last_word = self.names[at].name.rsplit('_').next();
            matches!(last_word, Some("id" | "key" | "uuid" | "sku")) || self.headers[at].ends_with("Id") || {
                self.headers[at].strip_suffix("ID").is_some_and(|rest| rest.ends_with(char::is_lowercase))
            }
        };
        // pandas turns IDs into floats if one is missing. Other floats are measurements, such as `price_per_sku`.
        let is_float = |at: usize| columns[at].ty == FeatureType::Float64;
        let is_float_id = |at: usize| {
            is_id(at) && columns[at].has_values && (columns[at].has_nulls || self.names[at].name.ends_with("id"))
        };
        let possible = (0..columns.len()).filter(|at| Some(*at) != time && (!is_float(*at) || is_float_id(*at)));
        let mut possible = Vec::from_iter(possible.filter(|at| columns[*at].key_type().is_some()));
        possible.sort_by_key(|at| (!is_id(*at), columns[*at].has_nulls, is_float(*at)));
        let (first, others) = possible
            .split_first()
            .ok_or_else(|| self.refused("no column looks like a key; set it with --key".into()))?;
        let more = others.iter().filter(|at| is_id(**at) && !columns[**at].has_nulls);
        Ok([first].into_iter().chain(more).copied().take(KEY_COLUMNS_MAX).collect())
    }

    fn attempt(&self, keys: &[usize], time: Option<usize>) -> Result<(Inferred, Trial), LoadError> {
        let mut inferred = self.define(self.input_columns.columns.clone(), keys, time)?;
        let options = LoadOptions { map: inferred.map.clone(), ..self.load.clone() };
        if let Some(columns) = self.input_columns.refine(self.path, &inferred.group, &options)? {
            inferred = self.define(columns, keys, time)?;
        }
        let trial = Trial::of(&self.input.open(self.path, &inferred.group, options)?)?;
        Ok((inferred, trial))
    }

    fn define(&self, mut columns: Vec<Column>, keys: &[usize], time: Option<usize>) -> Result<Inferred, LoadError> {
        let unit = |at: usize| self.load.text.unit(&self.headers[at]).or(self.load.text.unit(&self.names[at].name));
        for (column, unit) in columns.iter_mut().enumerate().filter_map(|(at, column)| Some((column, unit(at)?))) {
            column.ty = if unit == Unit::Date { FeatureType::Date } else { FeatureType::Timestamp };
        }
        for (name, ty) in &self.given.types {
            let column = &mut columns[self.find(name)?];
            (column.ty, column.note) = (*ty, None);
        }
        let key =
            |at: &usize| match columns[*at].key_type() {
                Some(ty) => Ok((self.names[*at].name.as_str(), ty)),
                None => Err(self
                    .refused(format!("{} is of type {}, which cannot be a key", self.headers[*at], columns[*at].ty))),
            };
        let mut group = self.named_group(&keys.iter().map(key).collect::<Result<Vec<_>, _>>()?);
        let (mut map, mut notes) = (Vec::new(), Vec::new());
        for (at, (column, Name { name, matches, may_have_alias })) in columns.iter().zip(&self.names).enumerate() {
            let (is_key, is_time) = (keys.contains(&at), time == Some(at));
            let alias = (!matches && *may_have_alias && !is_key).then(|| column.name.clone());
            if !matches && alias.is_none() {
                map.push(ColumnMap { column: column.name.clone(), name: name.clone() });
            }
            if is_time {
                (group.event_time, group.event_time_unit) = (alias.or(Some(name.clone())), unit(at));
                continue;
            }
            notes.extend(column.note.iter().map(|note| format!("column {}: {note}", column.name)));
            let is_mapped = self.load.map.iter().any(|map| map.name == *name);
            if !is_mapped && column.name.contains(|letter: char| letter.is_alphanumeric() && !letter.is_ascii()) {
                let header = &column.name;
                notes.push(format!(
                    "column {header}: named {name}, because names are ASCII; choose a name with --map \"{header}=NAME\""
                ));
            }
            if !is_key {
                let aliases = Vec::from_iter(alias);
                group.features.push(Feature { aliases, unit: unit(at), ..Feature::new(name, column.ty) });
            }
        }
        if group.features.is_empty() {
            return Err(self.refused("a feature group needs a column besides its keys and event time".into()));
        }
        group.check().map_err(|error| self.refused(error.to_string()))?;
        Ok(Inferred { group, map, notes, problems: Vec::new() })
    }

    fn named_group(&self, keys: &[(&str, KeyType)]) -> FeatureGroup {
        let file = self.path.file_name().unwrap_or_default().to_string_lossy();
        let stem = file.split('.').next().unwrap_or_default();
        let name = self.given.name.clone().unwrap_or_else(|| valid_name(stem, "features"));
        let things = keys.iter().map(|(key, _)| if *key == "id" { &name } else { key.trim_end_matches("_id") });
        let entity = valid_name(&Vec::from_iter(things).join("_"), "entity");
        let mut group = FeatureGroup::simple(1, &name, keys, &[]);
        group.entity.name = self.given.entity.clone().unwrap_or(entity);
        group.project = self.given.project.clone().unwrap_or(name);
        group
    }

    fn refused(&self, why: String) -> LoadError {
        LoadError::Csv { path: self.path.to_owned(), why }
    }
}
