//! Maps the columns of a file to the keys, event time and features of a feature group.

mod names;
mod units;

use std::collections::BTreeSet;
use std::path::Path;

use stoa_protocol::{FeatureGroup, FeatureType, KeyType, Storage, Unit};

pub(crate) use self::names::names_of;
use self::names::{Names, join, most_similar, suggestion};
use super::error::LoadError;
use super::options::{LoadOptions, UnknownColumns};
use super::value_format::DeclaredUnit;
pub use crate::plain_name::{normalized, plain};

/// The maximum number of unknown columns for which an error message suggests a similar name.
const SUGGESTIONS_MAX: usize = 10;

/// The columns of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FileColumns {
    /// The column names, in file order.
    pub names: Vec<String>,
    /// Columns that a tool added to the data, such as a pandas index. They are ignored silently unless the feature
    /// group has a column of that name.
    pub added: BTreeSet<usize>,
    /// The names of pandas range indexes, which the file's metadata mentions but the file does not store.
    pub range_indexes: Vec<String>,
    /// The number of trailing columns that come from directory names rather than from the file.
    pub folders: usize,
    /// Whether the names come from a line of text, which might be data rather than a header.
    pub is_text: bool,
}

impl FileColumns {
    /// Adds the partition columns from a file's directory names, except those that the file stores itself.
    pub fn add_folders(&mut self, folders: &[(String, Option<String>)]) {
        for (name, _) in folders {
            if !self.names.contains(name) {
                self.added.insert(self.names.len());
                self.names.push(name.clone());
                self.folders += 1;
            }
        }
    }

    /// The number of columns stored in the file.
    pub fn in_file(&self) -> usize {
        self.names.len() - self.folders
    }

    /// The values of the partition columns, in column order.
    pub fn values_of(&self, folders: &[(String, Option<String>)]) -> Vec<Option<String>> {
        let value = |column: &String| folders.iter().find(|(name, _)| name == column)?.1.clone();
        self.names[self.in_file()..].iter().map(value).collect()
    }
}

/// A key column of the group and the file column that holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyColumnOfFile {
    /// Its name in the file.
    pub name: String,
    pub ty: KeyType,
    /// The declared unit of numeric dates and timestamps, if any.
    pub unit: Option<DeclaredUnit>,
    pub column: usize,
}

/// A feature of the group and the file column that holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FeatureColumn {
    /// Its name in the file.
    pub name: String,
    /// The feature's position in the feature group.
    pub feature: u16,
    pub ty: FeatureType,
    /// The declared unit of numeric dates and timestamps, if any.
    pub unit: Option<DeclaredUnit>,
    /// The feature's reduced-precision storage format, if any.
    pub storage: Option<Storage>,
    pub column: usize,
}

/// The mapping from file columns to a feature group. One column can be both the event time and a feature.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Columns {
    /// In the order of the entity's key.
    pub keys: Vec<KeyColumnOfFile>,
    /// The file column of the event time, if the group has one.
    pub event_time: Option<(String, usize)>,
    /// The declared unit of numeric event times, if any.
    pub event_time_unit: Option<DeclaredUnit>,
    /// Sorted by position in the feature group. Empty only if the group has no features.
    pub features: Vec<FeatureColumn>,
    /// File columns that are not read.
    pub ignored: Vec<String>,
    /// The ignored columns that are worth a note, because the caller did not ask to ignore them.
    pub extra: Vec<String>,
}

impl Columns {
    /// Matches the names of a file's columns with those of a group.
    pub fn resolve(
        path: &Path,
        columns: &FileColumns,
        group: &FeatureGroup,
        options: &LoadOptions,
    ) -> Result<Self, LoadError> {
        let names = Names::new(path, &columns.names, group, &options.map)?;
        let name_of = |at: usize| columns.names[at].clone();
        let known: BTreeSet<String> = names_of(group).map(normalized).collect();
        let has_header = !columns.is_text
            || !options.map.is_empty()
            || columns.names[..columns.in_file()].iter().any(|name| known.contains(&normalized(name)));
        let required = |what: &'static str, name: &str| {
            names.find(&[name])?.ok_or_else(|| LoadError::MissingColumn {
                path: path.to_owned(),
                what,
                column: name.to_owned(),
                found: join(columns.names.iter().map(String::as_str)),
                hint: match most_similar(name, names.unknown()) {
                    _ if columns.range_indexes.iter().any(|other| plain(other) == plain(name)) => {
                        format!("; pandas omitted {name} because it is a range index: write the file with index=True")
                    }
                    Some(most_similar) => format!(". If you meant {most_similar}, use --map \"{most_similar}={name}\""),
                    // Do not suggest only `--map`: treating a data row as the header would lose that row.
                    None if !has_header => format!(
                        ". None of them is a column of {}: if they are values, the file has no header and needs one \
                         (in Spark, set header=true); if one of them is {name}, use --map \"COLUMN={name}\"",
                        group.full_name()
                    ),
                    None => format!(". If it is one of them, use --map \"COLUMN={name}\""),
                },
            })
        };
        // A unit from the load options takes precedence over one from the definition.
        let unit = |column: usize, name: &str, defined: Option<Unit>| {
            let specified = options.text.unit(&columns.names[column]).or_else(|| options.text.unit(name));
            specified.map(DeclaredUnit::ByCaller).or(defined.map(DeclaredUnit::ByDefinition))
        };
        let mut keys = Vec::with_capacity(group.entity.keys.len());
        for key in &group.entity.keys {
            let column = required("key column", &key.name)?;
            let unit = unit(column, &key.name, None);
            keys.push(KeyColumnOfFile { name: name_of(column), ty: key.ty, unit, column });
        }
        let event_time = match &group.event_time {
            Some(name) => Some(required("event time column", name)?).map(|column| (name_of(column), column)),
            None => None,
        };
        let event_time_unit = event_time.as_ref().and_then(|(_, column)| {
            unit(*column, group.event_time.as_deref().unwrap_or_default(), group.event_time_unit)
        });
        let mut features = Vec::new();
        for (at, feature) in group.writable_features() {
            if let Some(column) = names.find(&feature.names().collect::<Vec<_>>())? {
                let (ty, storage) = (feature.ty, feature.storage);
                let unit = unit(column, &feature.name, feature.unit);
                features.push(FeatureColumn { name: name_of(column), feature: at, ty, unit, storage, column });
            }
        }
        let mut used = vec![false; columns.names.len()];
        let positions = keys.iter().map(|key| key.column).chain(event_time.iter().map(|(_, column)| *column));
        positions.chain(features.iter().map(|feature| feature.column)).for_each(|at| used[at] = true);
        let unused = || (0..used.len()).filter(|at| !used[*at]);
        // An unnamed column is not a misspelled feature. It is the row index that pandas and R write.
        let unknown = || unused().filter(|at| !columns.added.contains(at) && !columns.names[*at].trim().is_empty());
        let is_strict = options.unknown_columns == UnknownColumns::Refuse;
        // If no feature is missing, an unknown column cannot be a misspelled one.
        if is_strict && features.len() < group.writable_features().count() && unknown().next().is_some() {
            let instead = |name: &str| options.map.iter().find(|map| plain(&map.name) == plain(name));
            let described =
                unknown().enumerate().map(|(nth, at)| match (&columns.names[at], instead(&columns.names[at])) {
                    (name, Some(map)) => format!("{name} (--map assigns that name to {})", map.column),
                    (name, None) if nth < SUGGESTIONS_MAX => format!("{name}{}", suggestion(name, names_of(group))),
                    (name, None) => name.clone(),
                });
            let described: Vec<String> = described.collect();
            return Err(LoadError::UnknownColumns {
                path: path.to_owned(),
                group: group.full_name(),
                columns: join(described.iter().map(String::as_str)),
                known: join(names_of(group)),
            });
        }
        // A list of keys is read as a group without features.
        if features.is_empty() && !group.features.is_empty() {
            return Err(LoadError::NoFeatures {
                path: path.to_owned(),
                group: group.full_name(),
                known: join(group.writable_features().map(|(_, feature)| feature.name.as_str())),
            });
        }
        let ignored = unused().map(|at| match columns.names[at].trim() {
            "" => format!("column {} (unnamed)", at + 1),
            _ => name_of(at),
        });
        let extra = unknown().filter(|_| is_strict).map(name_of).collect();
        let resolved = Self { keys, event_time, event_time_unit, features, ignored: ignored.collect(), extra };
        units::check(path, &resolved, group, &options.text.units)?;
        Ok(resolved)
    }

    /// Returns a note that lists the extra columns of all parts, if there are any.
    pub fn note_on_extra<'a>(parts: impl IntoIterator<Item = &'a Self>, group: &FeatureGroup) -> Option<String> {
        let extra: BTreeSet<&str> = parts.into_iter().flat_map(|part| &part.extra).map(String::as_str).collect();
        let names = join(extra.into_iter());
        (!names.is_empty()).then(|| format!("extra columns are not loaded into {}: {names}", group.full_name()))
    }

    /// The positions of the file columns to read, in ascending order.
    pub fn read(&self) -> Vec<usize> {
        let keys = self.keys.iter().map(|key| key.column);
        let event_time = self.event_time.iter().map(|(_, column)| *column);
        let mut read: Vec<usize> = keys.chain(event_time).chain(self.features.iter().map(|one| one.column)).collect();
        read.sort_unstable();
        read.dedup();
        read
    }
}

#[cfg(test)]
mod tests;
