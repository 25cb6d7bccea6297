//! Finds the file column for each name in a feature group.
//!
//! The first of these rules that matches applies:
//!
//! 1. An explicit [`ColumnMap`].
//! 2. The exact name.
//! 3. The name ignoring case, with spaces and dashes as underscores, and without leading or trailing separators
//!    ("Customer ID" matches `customer_id`).
//! 4. The same, with each run of separators counted as one ("customer - id").
//!
//! If a rule matches two columns, that is an error, and the caller must choose.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use stoa_protocol::catalog::FeatureGroup;

use crate::error::LoadError;
use crate::options::ColumnMap;
use crate::plain_name::{normalized, plain};

/// The minimum Jaro-Winkler similarity for a suggestion. It allows for one or two typos.
const SIMILARITY_MIN: f64 = 0.87;

/// An index of a file's columns, for lookups by the names in a feature group.
pub(super) struct Names<'a> {
    path: &'a Path,
    columns: &'a [String],
    /// All names in the feature group.
    known: BTreeSet<&'a str>,
    /// Explicitly mapped columns, by their name in the feature group.
    mapped: BTreeMap<&'a str, usize>,
    /// The other columns by name: the position of the first with that name, and whether there is a duplicate.
    exact: BTreeMap<&'a str, (usize, bool)>,
    /// The columns without an exact match, indexed first by their [`plain`] and then by their [`normalized`] names.
    loose: [Loose<'a>; 2],
}

/// Columns indexed by one normal form of their names.
struct Loose<'a> {
    form: fn(&str) -> String,
    columns: BTreeMap<String, Vec<usize>>,
    /// Normal forms that are ambiguous within the feature group, with the two names that collide.
    shared: BTreeMap<String, (&'a str, &'a str)>,
}

impl<'a> Names<'a> {
    pub fn new(
        path: &'a Path,
        columns: &'a [String],
        group: &'a FeatureGroup,
        map: &'a [ColumnMap],
    ) -> Result<Self, LoadError> {
        let mut names = Self {
            path,
            columns,
            known: names_of(group).collect(),
            mapped: BTreeMap::new(),
            exact: BTreeMap::new(),
            loose: [plain, normalized].map(|form| Loose {
                form,
                columns: BTreeMap::new(),
                shared: shared_names(group, form),
            }),
        };
        let known_plain: BTreeSet<String> = names_of(group).map(plain).collect();
        let taken = names.take_mapped(group, map)?;
        for (at, name) in columns.iter().enumerate().filter(|(at, _)| !taken.contains(at)) {
            names.exact.entry(name).and_modify(|(_, duplicate)| *duplicate = true).or_insert((at, false));
            if !names.known.contains(name.as_str()) {
                // A column that matches `a__b` is no candidate for `a_b`.
                let loose = &mut names.loose[usize::from(!known_plain.contains(&plain(name)))];
                loose.columns.entry((loose.form)(name)).or_default().push(at);
            }
        }
        Ok(names)
    }

    /// Resolves the explicit mappings, and returns the positions of the mapped columns.
    fn take_mapped(&mut self, group: &FeatureGroup, map: &'a [ColumnMap]) -> Result<BTreeSet<usize>, LoadError> {
        let mut taken = BTreeSet::new();
        for ColumnMap { column, name } in map {
            let wrong = |why: String| LoadError::Map {
                path: self.path.to_owned(),
                column: column.clone(),
                name: name.clone(),
                why,
            };
            if !self.known.contains(name.as_str()) {
                let suggestion = suggestion(name, self.known.iter().copied());
                return Err(wrong(format!(
                    "{} has no column {name}{suggestion}; its columns are {}",
                    group.full_name(),
                    join(names_of(group))
                )));
            }
            let same = self.columns.iter().enumerate().filter(|(_, other)| *other == column);
            let mut positions: Vec<usize> = same.map(|(at, _)| at).collect();
            for Loose { form, .. } in &self.loose {
                if !positions.is_empty() {
                    break;
                }
                let wanted = form(column);
                let like = self.columns.iter().enumerate().filter(|(_, other)| form(other) == wanted);
                positions = like.map(|(at, _)| at).collect();
            }
            let &[at] = positions.as_slice() else {
                let names = || self.columns.iter().map(String::as_str);
                let (many, suggestion) = match positions.is_empty() {
                    true => ("no", suggestion(column, names())),
                    false => ("more than one", String::new()),
                };
                let found = join(names());
                return Err(wrong(format!("the file has {many} column {column}{suggestion}; its columns are {found}")));
            };
            if self.mapped.insert(name, at).is_some() {
                return Err(wrong(format!("another column is already mapped to {name}")));
            }
            taken.insert(at);
        }
        Ok(taken)
    }

    /// The file columns whose exact names are not in the feature group.
    pub fn unknown(&self) -> impl Iterator<Item = &'a str> {
        self.columns.iter().map(String::as_str).filter(|name| !self.known.contains(name))
    }

    /// Finds the column for a key, event time or feature, given its name and aliases.
    pub fn find(&self, names: &[&str]) -> Result<Option<usize>, LoadError> {
        let duplicate = |column: String| LoadError::DuplicateColumn { path: self.path.to_owned(), column };
        let mut mapped = names.iter().filter_map(|name| Some((*name, *self.mapped.get(name)?)));
        if let Some((first, at)) = mapped.next() {
            return match mapped.next() {
                Some((second, _)) => Err(duplicate(format!("{first} or {second}"))),
                None => Ok(Some(at)),
            };
        }
        let mut found: Option<(&str, usize)> = None;
        for &name in names {
            let Some((at, more)) = self.exact.get(name) else { continue };
            match found {
                _ if *more => return Err(duplicate(name.to_owned())),
                Some((first, _)) => return Err(duplicate(format!("{first} or {name}"))),
                None => found = Some((name, *at)),
            }
        }
        match found {
            Some((_, at)) => Ok(Some(at)),
            None => self.loose.iter().find_map(|loose| self.find_loosely(loose, names).transpose()).transpose(),
        }
    }

    fn find_loosely(&self, loose: &Loose<'_>, names: &[&str]) -> Result<Option<usize>, LoadError> {
        let plain_names: BTreeSet<String> = names.iter().map(|name| (loose.form)(name)).collect();
        let alike = plain_names.iter().filter_map(|name| loose.columns.get(name)).flatten();
        let mut alike = alike.copied();
        let Some(at) = alike.next() else { return Ok(None) };
        let column = &self.columns[at];
        let ambiguous = |what: String, name: &str| LoadError::UnclearColumn {
            path: self.path.to_owned(),
            what,
            column: column.clone(),
            name: name.to_owned(),
        };
        if let Some(second) = alike.next() {
            let name = names[0];
            return Err(ambiguous(
                format!("columns {column:?} and {:?} both match {name}", self.columns[second]),
                name,
            ));
        }
        if let Some((one, other)) = loose.shared.get(&(loose.form)(column)) {
            return Err(ambiguous(format!("column {column:?} matches both {one} and {other}"), one));
        }
        Ok(Some(at))
    }
}

/// All column names that the feature group accepts, including aliases.
pub(crate) fn names_of(group: &FeatureGroup) -> impl Iterator<Item = &str> {
    let keys = group.entity.keys.iter().map(|key| key.name.as_str());
    keys.chain(group.event_time.as_deref()).chain(group.writable_features().flat_map(|(_, feature)| feature.names()))
}

fn shared_names(group: &FeatureGroup, form: fn(&str) -> String) -> BTreeMap<String, (&str, &str)> {
    let keys = group.entity.keys.iter().map(|key| (key.name.as_str(), key.name.as_str()));
    let event_time = group.event_time.as_deref().map(|name| (name, name));
    let features = group.writable_features();
    let features = features.flat_map(|(_, feature)| feature.names().map(|name| (feature.name.as_str(), name)));
    let mut first: BTreeMap<String, (&str, &str)> = BTreeMap::new();
    let mut shared = BTreeMap::new();
    for (owner, name) in keys.chain(event_time).chain(features) {
        let plain = form(name);
        match first.get(&plain) {
            // The event time may be a feature as well.
            Some((other_owner, other)) if *other_owner != owner && *other != name => {
                shared.entry(plain).or_insert((*other, name));
            }
            Some(_) => {}
            None => drop(first.insert(plain, (owner, name))),
        }
    }
    shared
}

/// Returns a "did you mean" suffix for an error message, or an empty string if no name is similar.
pub(super) fn suggestion<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    most_similar(name, known).map(|most_similar| format!(" (did you mean {most_similar}?)")).unwrap_or_default()
}

/// Returns the most similar known name, if any is similar enough.
pub(super) fn most_similar<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let name = plain(name);
    let scored = known.map(|other| (strsim::jaro_winkler(&name, &plain(other)), other));
    scored
        .filter(|(score, _)| *score >= SIMILARITY_MIN)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, other)| other)
}

/// Joins names for an error message, limiting their number and length.
pub(super) fn join<'a>(names: impl Iterator<Item = &'a str>) -> String {
    const NAMES_MAX: usize = 40;
    const LETTERS_MAX: usize = 256;
    // In the wrong encoding, a whole file may be one name.
    let short = |name: &'a str| name.char_indices().nth(LETTERS_MAX).map_or(name, |(end, _)| &name[..end]);
    let names: Vec<&str> = names.map(short).collect();
    let more = names.len().saturating_sub(NAMES_MAX);
    let mut text = names[..names.len() - more].join(", ");
    if more > 0 {
        text.push_str(&format!(" and {more} more"));
    }
    text
}
