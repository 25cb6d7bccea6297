//! Which column of a file a name of the group means.
//!
//! What the caller says ([`ColumnMap`]) goes first, then the name itself, then the name as people and programs spell it elsewhere:
//! without regard to case, with blanks and dashes for underscores, and nothing of these at the edges ("Customer ID" is
//! `customer_id`). Last, a run of separators counts as one ("customer - id").
//! Where two columns would do, none is taken: the caller says which.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use stoa_protocol::catalog::FeatureGroup;

use crate::error::LoadError;
use crate::options::ColumnMap;
use crate::plain_name::{normalized, plain};

/// How near a name must lie to another to be what was meant, by Jaro and Winkler: a slip of the hand or two.
const NEAR: f64 = 0.87;

/// The columns of a file, to be found by the names of a group.
pub(super) struct Names<'a> {
    path: &'a Path,
    columns: &'a [String],
    /// The names of the group.
    known: BTreeSet<&'a str>,
    /// The columns that the caller has named, by the name of the group.
    mapped: BTreeMap<&'a str, usize>,
    /// The others, by their names: the first of that name, and whether there is a second.
    exact: BTreeMap<&'a str, (usize, bool)>,
    /// Those of them that have no name of the group, by their [`plain`] and then by their [`normalized`] names.
    loose: [Loose<'a>; 2],
}

/// The columns by one form of their names.
struct Loose<'a> {
    form: fn(&str) -> String,
    columns: BTreeMap<String, Vec<usize>>,
    /// Forms that two columns of the group share, with the names of both.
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
            names.exact.entry(name).and_modify(|(_, twice)| *twice = true).or_insert((at, false));
            if !names.known.contains(name.as_str()) {
                // A column that matches `a__b` is no candidate for `a_b`.
                let loose = &mut names.loose[usize::from(!known_plain.contains(&plain(name)))];
                loose.columns.entry((loose.form)(name)).or_default().push(at);
            }
        }
        Ok(names)
    }

    /// The columns that the caller has named.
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
                let meant = meant(name, self.known.iter().copied());
                return Err(wrong(format!(
                    "{} has no column {name}{meant}; its columns are {}",
                    group.full_name(),
                    join(names_of(group))
                )));
            }
            let same = self.columns.iter().enumerate().filter(|(_, other)| *other == column);
            let mut places: Vec<usize> = same.map(|(at, _)| at).collect();
            for Loose { form, .. } in &self.loose {
                if !places.is_empty() {
                    break;
                }
                let wanted = form(column);
                let like = self.columns.iter().enumerate().filter(|(_, other)| form(other) == wanted);
                places = like.map(|(at, _)| at).collect();
            }
            let &[at] = places.as_slice() else {
                let names = || self.columns.iter().map(String::as_str);
                let (many, meant) = match places.is_empty() {
                    true => ("no", meant(column, names())),
                    false => ("more than one", String::new()),
                };
                let found = join(names());
                return Err(wrong(format!("the file has {many} column {column}{meant}; its columns are {found}")));
            };
            if self.mapped.insert(name, at).is_some() {
                return Err(wrong(format!("another column is already mapped to {name}")));
            }
            taken.insert(at);
        }
        Ok(taken)
    }

    /// Columns that have no name of the group.
    pub fn strange(&self) -> impl Iterator<Item = &'a str> {
        self.columns.iter().map(String::as_str).filter(|name| !self.known.contains(name))
    }

    /// The column that any of the names of one thing of the group means, if there is one.
    pub fn find(&self, names: &[&str]) -> Result<Option<usize>, LoadError> {
        let twice = |column: String| LoadError::DuplicateColumn { path: self.path.to_owned(), column };
        let mut mapped = names.iter().filter_map(|name| Some((*name, *self.mapped.get(name)?)));
        if let Some((first, at)) = mapped.next() {
            return match mapped.next() {
                Some((second, _)) => Err(twice(format!("{first} or {second}"))),
                None => Ok(Some(at)),
            };
        }
        let mut found: Option<(&str, usize)> = None;
        for &name in names {
            let Some((at, more)) = self.exact.get(name) else { continue };
            match found {
                _ if *more => return Err(twice(name.to_owned())),
                Some((first, _)) => return Err(twice(format!("{first} or {name}"))),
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
        let unclear = |what: String, name: &str| LoadError::UnclearColumn {
            path: self.path.to_owned(),
            what,
            column: column.clone(),
            name: name.to_owned(),
        };
        if let Some(second) = alike.next() {
            let name = names[0];
            return Err(unclear(format!("columns {column:?} and {:?} both match {name}", self.columns[second]), name));
        }
        if let Some((one, other)) = loose.shared.get(&(loose.form)(column)) {
            return Err(unclear(format!("column {column:?} matches both {one} and {other}"), one));
        }
        Ok(Some(at))
    }
}

/// All names that a column may have in the group.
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

/// The name that was probably meant, as the end of a sentence; empty if none is near.
pub(super) fn meant<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    near(name, known).map(|near| format!(" (did you mean {near}?)")).unwrap_or_default()
}

/// The name that lies nearest to another, if one is near.
pub(super) fn near<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let name = plain(name);
    let scored = known.map(|other| (strsim::jaro_winkler(&name, &plain(other)), other));
    scored.filter(|(score, _)| *score >= NEAR).max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, other)| other)
}

/// Names for a message, not more than anybody reads.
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
