//! The labels of a training set, parsed as a load would parse them.
//!
//! A feature group describes the labels: its keys are the view's, its event time is the labels' time, and its features
//! are the view's inputs. Unlike in a load, keys may be null, the store's limits do not apply, and other columns are
//! kept.

use std::path::Path;

use stoa_protocol::{FeatureGroup, FeatureType, ValueColumn};

use super::part::{self, Part};
use crate::column_formats::{FormatInferences, read_columns};
use crate::columns::{Columns, FeatureColumn, FileColumns, names_of};
use crate::convert::{self, RowErrors, Source};
use crate::csv::{CsvFile, DELIMITED_BY, UNNAMED_VALUE};
use crate::csv_parts::CsvParts;
use crate::error::LoadError;
use crate::frame::Frame;
use crate::kind::Kind;
use crate::options::LoadOptions;
use crate::origin::Origin;
use crate::parts::{PartFile, files_at};
use crate::value_format::{LabelRole, Purpose, TypeInference};

/// Labels in a local CSV file, or in a directory of them.
#[derive(Debug)]
#[non_exhaustive]
pub struct CsvLabels {
    /// In the order of the file.
    pub columns: Vec<LabelColumn>,
    /// What was guessed or skipped.
    pub notes: Vec<String>,
    parts: Vec<Part>,
}

/// A column of labels.
#[derive(Debug)]
#[non_exhaustive]
pub struct LabelColumn {
    /// Its name in the file.
    pub name: String,
    /// Its type in the training set, to which the values that were read convert without loss.
    pub ty: FeatureType,
    /// Whether it has times without a zone.
    pub is_naive: bool,
    /// Its position in a chunk.
    pub in_chunk: usize,
}

impl CsvLabels {
    /// Scans the files to determine their formats and types. `None` if any of them is Parquet.
    pub fn open(path: &Path, group: &FeatureGroup, options: &LoadOptions) -> Result<Option<Self>, LoadError> {
        let mut files = Vec::new();
        for file in files_at(&Origin::Local, path)? {
            let Kind::Csv(compression) = Kind::of(&file.origin, &file.path)? else { return Ok(None) };
            let csv = part::open_csv(&file, compression, group, options)?;
            files.push((file, csv));
        }
        let named = Self::scan(path, files.clone(), group, options)?;
        if !named.notes.iter().any(|note| note.contains(UNNAMED_VALUE)) {
            return Ok(Some(named));
        }
        files.iter_mut().for_each(|(_, csv)| csv.keep_unnamed());
        // Only one column can have the empty name. Otherwise they are skipped with a note, as in a load.
        let is_valid = |all: &Self| all.columns.iter().filter(|column| column.name.is_empty()).count() == 1;
        Ok(Some(Self::scan(path, files, group, options).ok().filter(is_valid).unwrap_or(named)))
    }

    fn scan(
        path: &Path,
        files: Vec<(PartFile, CsvFile)>,
        group: &FeatureGroup,
        options: &LoadOptions,
    ) -> Result<Self, LoadError> {
        let wanted = names_of(group).map(str::to_owned).chain(options.map.iter().map(|map| map.column.clone()));
        let files = CsvParts::new(path, files, &Vec::from_iter(wanted))?;
        let mut read = resolve(path, &files.parts[0].found, group, options)?;
        let declared = read.read();
        let (columns, mut notes) = add_other_columns(&files, &mut read, options)?;
        let role = |at| if declared.contains(&at) { LabelRole::Input } else { LabelRole::Other };
        let roles = Vec::from_iter(read.features.iter().map(|one| role(one.column)));
        let (parts, of_files) = part::finish_inference(path, part::scan_all(files, &read, &roles)?, options)?;
        notes.extend(of_files.into_iter().filter(|note| !note.contains(DELIMITED_BY)));
        Ok(Self { columns, notes, parts })
    }

    /// Passes the rows to `take` in order, until it returns false. The first invalid row is an error.
    pub fn read(&self, mut take: impl FnMut(Vec<ValueColumn>) -> bool) -> Result<(), LoadError> {
        for part in &self.parts {
            for chunk in part.labels()? {
                if !take(chunk?) {
                    return Ok(());
                }
            }
            part.check_unchanged()?;
        }
        Ok(())
    }
}

/// Parses the strings and numeric times of labels in Parquet. Returns the event time, if `group` has one, and then the
/// features. Key columns must be given as features.
pub fn parse_label_columns(
    frame: &Frame,
    path: &Path,
    group: &FeatureGroup,
    options: &LoadOptions,
) -> Result<Vec<ValueColumn>, LoadError> {
    let (columns, mut inferences) =
        (Columns::resolve(path, &frame.columns(), group, options)?, FormatInferences::default());
    frame.check_types(path, &columns)?;
    frame.infer_formats(&columns, &mut inferences);
    let formats = inferences.finish(path, &columns, &options.text)?;
    let parsed = read_columns(&columns).map(|column| {
        let (array, value_format, ty) =
            (frame.batch().column(column.column), &formats[&column.role], column.wanted.ty());
        let mut errors = RowErrors::new(array.len());
        let values = convert::parse_strings(array, value_format, ty, &mut errors).unwrap_or_else(|| {
            let source = Source { unit: Some(value_format.unit()), ..Source::plain(array.clone()) };
            convert::convert(&source, ty, &mut errors).expect("the types were checked")
        });
        let values = convert::to_value_column(&values, ty, &mut errors);
        match (0..array.len()).find_map(|row| Some(format!("row {row}: {}", errors.of(row)?))) {
            Some(why) => Err(LoadError::Column { path: path.to_owned(), column: column.name.to_owned(), why }),
            None => Ok(values),
        }
    });
    parsed.collect()
}

/// The caller reports missing inputs, as it does for other labels.
fn resolve(
    path: &Path,
    found: &FileColumns,
    group: &FeatureGroup,
    options: &LoadOptions,
) -> Result<Columns, LoadError> {
    match Columns::resolve(path, found, group, options) {
        Err(LoadError::NoFeatures { .. }) => {
            Columns::resolve(path, found, &FeatureGroup { features: Vec::new(), ..group.clone() }, options)
        }
        resolved => resolved,
    }
}

/// Makes every column but the keys and the time a feature of `read`. Returns all columns, and notes on their types.
fn add_other_columns(
    files: &CsvParts,
    read: &mut Columns,
    options: &LoadOptions,
) -> Result<(Vec<LabelColumn>, Vec<String>), LoadError> {
    let inputs = std::mem::take(&mut read.features);
    let input_at = |at: usize| inputs.iter().find(|input| input.column == at);
    let label =
        |at: usize, ty, is_naive, in_chunk| (at, LabelColumn { name: files.names[at].clone(), ty, is_naive, in_chunk });
    let required = read_columns(read).enumerate().map(|(nth, one)| label(one.column, one.wanted.ty(), false, nth));
    let (mut columns, mut notes, taken) = (Vec::from_iter(required), Vec::new(), read.read());
    let empty = Vec::from_iter((0..files.names.len()).filter(|at| !taken.contains(at)).map(|at| {
        let has_lists = input_at(at).is_some_and(|input| is_list(input.ty));
        (at, TypeInference::new(if has_lists { Purpose::Definition } else { Purpose::Labels }))
    }));
    let inferences = files.infer_types(read, &empty)?;
    let guesses = TypeInference::finish(&inferences, &files.hints(&options.text), Purpose::Labels);
    for ((&(at, _), inference), (inferred, note)) in empty.iter().zip(&inferences).zip(guesses) {
        let (name, input) = (files.names[at].clone(), input_at(at));
        // Spreadsheets add empty columns.
        if name.is_empty() && !inference.has_values {
            continue;
        }
        notes.extend(note.filter(|_| input.is_none()).map(|note| format!("column {name}: {note}")));
        let (ty, shown) = input.map_or((inferred, inferred), |input| input_types(input.ty, inferred, inference));
        columns.push(label(at, shown, shown == FeatureType::Timestamp && inference.is_naive(), columns.len()));
        let unit = input.and_then(|input| input.unit);
        read.features.push(FeatureColumn { name, feature: at as u16, ty, unit, storage: None, column: at });
    }
    columns.sort_by_key(|(at, _)| *at);
    // The time may also be a key.
    columns.dedup_by_key(|(at, _)| *at);
    Ok((columns.into_iter().map(|(_, column)| column).collect(), notes))
}

/// The type that an input is parsed as, and that of its column in the training set. The latter is inferred as for any
/// other column, if the input's values follow from it.
fn input_types(declared: FeatureType, inferred: FeatureType, inference: &TypeInference) -> (FeatureType, FeatureType) {
    use FeatureType as F;
    let is_json = inference.lists.as_ref().is_some_and(|lists| !lists.has_non_json) && !inference.has_null_words;
    match (declared, inferred) {
        (F::Float32 | F::Float64, F::Int64 | F::Float64) => (inferred, inferred),
        (F::Decimal128 { .. }, F::Int64 | F::Float64) if inference.fits_float() => (inferred, inferred),
        (F::Bool | F::Int8 | F::Int16 | F::Int32 | F::Int64, F::Int64 | F::Float64) | (F::Timestamp, F::Date) => {
            (declared, inferred)
        }
        _ if is_list(declared) && is_json => (F::Json, F::Json),
        _ => (declared, declared),
    }
}

fn is_list(ty: FeatureType) -> bool {
    matches!(ty, FeatureType::Array(_) | FeatureType::FixedArray { .. })
}
