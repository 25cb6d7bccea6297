//! The columns of each kind of input, with their inferred types.

use std::collections::BTreeMap;
use std::path::Path;

use stoa_protocol::{FeatureGroup, FeatureType, KeyType};

use super::arrays::ArrayInference;
use crate::arrow_rows::OF_VARIANT_TYPE;
use crate::columns::Columns;
use crate::convert::{fits, has_variant};
use crate::csv::{CsvFile, CsvOptions, Delimiter, Field};
use crate::csv_parts::CsvParts;
use crate::kind::Kind;
use crate::origin::Origin;
use crate::parquet_file::ParquetHeader;
use crate::parts::{PartFile, files_at};
use crate::remote::RemoteLoad;
use crate::value_format::{Hints, Purpose, TypeInference};
use crate::{Frame, LoadError, LoadOptions, Remote, SourceFile, Table, TextOptions};

/// What a definition is inferred from.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum InferInput<'a> {
    /// A file or a directory, local or in this storage.
    Files(Option<&'a Remote>),
    /// A Delta table.
    Table(Option<&'a Remote>, &'a Table),
    /// Rows in memory.
    Frame(&'a Frame),
}

#[derive(Debug, Clone)]
pub(super) struct Column {
    pub name: String,
    pub ty: FeatureType,
    pub note: Option<String>,
    pub has_values: bool,
    pub has_nulls: bool,
    pub exceeds_int64: bool,
}

pub(super) struct InferredColumns {
    pub columns: Vec<Column>,
    /// The columns that fit no feature type, with what they are.
    skipped: BTreeMap<String, String>,
    csv: Option<CsvParts>,
}

impl InferInput<'_> {
    /// `wanted` are names that the header of a CSV file may have.
    pub(super) fn infer_columns(
        self,
        path: &Path,
        wanted: &[String],
        text: &TextOptions,
    ) -> Result<InferredColumns, LoadError> {
        let origin = match self {
            Self::Files(Some(remote)) | Self::Table(Some(remote), _) => Origin::Remote(RemoteLoad::new(remote.clone())),
            _ => Origin::Local,
        };
        let (mut arrays, mut skipped) = (Arrays::default(), BTreeMap::new());
        match self {
            Self::Files(_) => return origin.checked(infer_files(&origin, path, wanted, text)),
            Self::Table(_, table) => {
                skipped.extend(table.unsupported_columns().map(|(name, what)| (name.to_owned(), what.to_owned())));
                origin
                    .checked(table.scan(&origin, path, |name, field, array| arrays.of(name).observe(field, array)))?;
            }
            Self::Frame(frame) => {
                for (field, array) in frame.batch().schema_ref().fields().iter().zip(frame.batch().columns()) {
                    if has_variant(field.data_type()) {
                        skipped.insert(field.name().clone(), OF_VARIANT_TYPE.to_owned());
                    } else {
                        arrays.of(field.name()).observe(field, array);
                    }
                }
            }
        }
        Ok(InferredColumns { columns: arrays.finish(), skipped, csv: None })
    }

    pub(super) fn open(self, path: &Path, group: &FeatureGroup, options: LoadOptions) -> Result<SourceFile, LoadError> {
        match self {
            Self::Files(remote) => SourceFile::open_from(remote, path, group, options),
            Self::Table(remote, table) => SourceFile::of_table(remote, path, (table, None), group, options),
            Self::Frame(frame) => SourceFile::of_frame(frame.clone(), path, group, options),
        }
    }
}

impl InferredColumns {
    /// Adds the cause to the trial's note on each skipped column.
    pub fn explain(&self, notes: Vec<String>) -> Vec<String> {
        let explain = |note: String| match note.strip_prefix("left out ").and_then(|name| self.skipped.get(name)) {
            Some(what) => format!("{note}, because it is {what}, which cannot be loaded"),
            None => note,
        };
        notes.into_iter().map(explain).collect()
    }

    /// Infers the types of CSV columns again, since which lines are data rows depends on the keys and the event time.
    pub fn refine(
        &self,
        path: &Path,
        group: &FeatureGroup,
        options: &LoadOptions,
    ) -> Result<Option<Vec<Column>>, LoadError> {
        let Some(csv) = &self.csv else { return Ok(None) };
        let mut columns = Columns::resolve(path, &csv.parts[0].found, group, options)?;
        // A line of units has made its columns strings, and would pass for a row of those.
        columns.features.iter_mut().for_each(|feature| feature.ty = FeatureType::Float64);
        infer_csv(csv, &columns, &options.text).map(Some)
    }
}

impl Column {
    pub fn key_type(&self) -> Option<KeyType> {
        match self.ty {
            _ if self.exceeds_int64 => Some(KeyType::String),
            // Warehouses export IDs as decimals, and pandas as floats.
            FeatureType::Decimal128 { scale: 0 } | FeatureType::Float64 => Some(KeyType::Int64),
            other => KeyType::parse(&other.to_string()).ok(),
        }
    }
}

/// The inference state of each column by name, with the order in which the columns appeared.
#[derive(Default)]
struct Arrays(BTreeMap<String, (usize, ArrayInference)>);

impl Arrays {
    fn of(&mut self, name: &str) -> &mut ArrayInference {
        let next = self.0.len();
        &mut self.0.entry(name.to_owned()).or_insert((next, ArrayInference::default())).1
    }

    fn finish(self) -> Vec<Column> {
        let mut all = Vec::from_iter(self.0.into_iter().filter(|(name, _)| is_data(name)));
        all.sort_by_key(|(_, (at, _))| *at);
        all.into_iter().map(|(name, (_, inference))| inference.finish(name)).collect()
    }
}

/// False for the row numbers that pandas and R add.
fn is_data(name: &str) -> bool {
    !name.trim().is_empty() && !name.starts_with("__index_level_")
}

fn infer_files(
    origin: &Origin,
    path: &Path,
    wanted: &[String],
    text: &TextOptions,
) -> Result<InferredColumns, LoadError> {
    let (mut parquet, mut csv) = (Vec::new(), Vec::<(PartFile, CsvFile)>::new());
    let (delimiter, encoding) = (text.delimiter, text.encoding.clone());
    let mut options = CsvOptions { wanted: wanted.to_vec(), required: Vec::new(), delimiter, encoding };
    for file in files_at(origin, path)? {
        let Kind::Csv(compression) = Kind::of(origin, &file.path)? else {
            parquet.push(file);
            continue;
        };
        let opened = CsvFile::open_from(origin, &file.path, compression, &options)?;
        options.wanted = opened.names().iter().filter(|name| is_data(name)).cloned().collect();
        if wanted.is_empty() && options.wanted.iter().any(|name| name.parse().is_ok_and(f64::is_finite)) {
            let why = "the first row has numbers in place of column names; add a header, or set --key if it is one";
            return Err(LoadError::Csv { path: file.path, why: why.into() });
        }
        csv.push((file, opened));
    }
    if !parquet.is_empty() {
        return infer_parquet(path, &parquet, wanted, text);
    }
    let csv = CsvParts::new(path, csv, wanted)?;
    Ok(InferredColumns {
        columns: infer_csv(&csv, &Columns::default(), text)?,
        skipped: BTreeMap::new(),
        csv: Some(csv),
    })
}

fn infer_csv(csv: &CsvParts, columns: &Columns, text: &TextOptions) -> Result<Vec<Column>, LoadError> {
    let named = || csv.names.iter().enumerate().filter(|(_, name)| is_data(name));
    let inferences = csv
        .infer_types(columns, &Vec::from_iter(named().map(|(at, _)| (at, TypeInference::new(Purpose::Definition)))))?;
    Ok(of_texts(named().map(|(_, name)| name.clone()), &inferences, &csv.hints(text)))
}

fn infer_parquet(
    path: &Path,
    files: &[PartFile],
    wanted: &[String],
    text: &TextOptions,
) -> Result<InferredColumns, LoadError> {
    let (mut arrays, mut folders, mut skipped) = (Arrays::default(), BTreeMap::new(), BTreeMap::new());
    for part in files {
        let file =
            part.origin.open(&part.path).map_err(|reason| LoadError::Read { path: part.path.clone(), reason })?;
        let header = ParquetHeader::read(&part.path, &file)?;
        let all = Vec::from_iter(0..header.columns.names.len());
        let mut readable = Vec::new();
        for (at, found) in header.types(&all).into_iter().enumerate() {
            let what = match found {
                // Json holds the values of all other feature types.
                Ok((field, uuid)) if fits(field.data_type(), uuid, FeatureType::Json) => {
                    readable.push(at);
                    continue;
                }
                Ok((field, _)) if has_variant(field.data_type()) => OF_VARIANT_TYPE.to_owned(),
                Ok((field, _)) => format!("of type {}", field.data_type()),
                Err(what) => what,
            };
            skipped.insert(header.columns.names[at].clone(), what);
        }
        header.scan(&part.path, &file, &readable, |field, array| arrays.of(field.name()).observe(field, array))?;
        for (name, value) in
            part.folders_below(path, wanted).into_iter().filter(|(name, _)| !arrays.0.contains_key(name))
        {
            let inference = folders.entry(name).or_insert_with(|| TypeInference::new(Purpose::Definition));
            inference.observe(&Field::quoted(&value.unwrap_or_default()), 1);
        }
    }
    let (names, inferences): (Vec<_>, Vec<_>) = folders.into_iter().unzip();
    let hints = Hints { delimiter: Delimiter::Tab, decimal: text.decimal, dates: text.dates };
    let mut columns = [arrays.finish(), of_texts(names.into_iter(), &inferences, &hints)].concat();
    columns.retain(|column| !skipped.contains_key(&column.name));
    Ok(InferredColumns { columns, skipped, csv: None })
}

fn of_texts(names: impl Iterator<Item = String>, inferences: &[TypeInference], hints: &Hints) -> Vec<Column> {
    let guesses = names.zip(inferences).zip(TypeInference::finish(inferences, hints, Purpose::Definition));
    let columns = guesses.map(|((name, inference), (ty, note))| {
        let has_nulls = inference.has_nulls || (inference.has_null_words && ty != FeatureType::String);
        Column { name, ty, note, has_values: inference.has_values, has_nulls, exceeds_int64: false }
    });
    columns.collect()
}
