//! Converts CSV records to rows of a feature group, in two passes.
//!
//! The first pass ([`TableInference`]) finds the data rows and infers the format of each column. The second ([`Table`])
//! parses the rows. Annotations such as units and totals (see [`RecordLayout`]) are skipped with a note if they are
//! above the first or below the last data row, and are invalid rows anywhere else. Several records that lack only their
//! key are also invalid rows, because no table has that many lines of units.

use std::path::Path;

use stoa_protocol::key::{KeyType, KeyValue};
use stoa_protocol::{FeatureType, Value, ValueColumn};

use super::blocks::Block;
use super::fast_path::{self, Quick};
use super::field::Field;
use super::layout::{Kind, Shape};
use super::records::Record;
use super::shown;
use super::widths::Widths;
use crate::builder::{ColumnFilling, Filling};
use crate::column_formats::read_columns;
use crate::columns::Columns;
use crate::convert::Faults;
use crate::error::LoadError;
use crate::row::{BadRow, ColumnChunk, RowCheck, check_layout};
use crate::value_format::{FileSurvey, Hints, LabelRole, Spelling, Survey, Wanted};

pub(crate) const UNNAMED_VALUE: &str = "has a value in an unnamed column, which is ignored";

/// The parser for the rows of one file.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    shape: Shape,
    keys: Vec<Spelling>,
    event_time: Option<Spelling>,
    features: Vec<(Spelling, Quick)>,
    /// Whether to check rows with an extra empty field for a number that was split at its decimal comma.
    has_torn_numbers: bool,
    /// The line numbers of the first and last data rows.
    first: u64,
    last: u64,
}

/// The first pass over a file. Blocks can be processed separately and [merged](Self::merge) in file order.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TableSurvey {
    shape: Shape,
    pub columns: ColumnSurveys,
    /// The file position of each column, in the order of [`ColumnInferences::iter`].
    places: Vec<usize>,
    /// The number of lines in earlier files. Messages about a column number the lines across all files.
    lines_before: u64,
    first: Option<u64>,
    last: u64,
    /// The annotations above the first and below the last data row.
    above: Passed,
    below: Passed,
    /// The first annotation that could be a label.
    doubtful: Option<u64>,
    /// The first value in a trailing unnamed column, with its line.
    unnamed: Option<(u64, String)>,
    widths: Widths,
    /// The number of malformed records.
    pub faults: u64,
}

/// The annotations at one end of the file.
#[derive(Debug, Clone, PartialEq, Default)]
struct Passed {
    /// The line and text of the first annotation.
    first: Option<(u64, String)>,
    /// The first and last lines that could be data rows without a key.
    keyless: Option<(u64, u64)>,
}

impl Passed {
    fn note(&mut self, record: &Record<'_, '_>, kind: Kind) {
        let (line, fields) = (record.line, record.fields);
        self.first.get_or_insert_with(|| {
            let fields: Vec<_> = fields.iter().filter(|field| !field.is_blank()).map(Field::text).collect();
            (line, fields.join(", "))
        });
        if kind == Kind::Keyless {
            self.keyless = Some((self.keyless.map_or(line, |(first, _)| first), line));
        }
    }

    /// Adds the annotations from a later part of the file.
    fn add(&mut self, later: &Self) {
        self.first = self.first.take().or_else(|| later.first.clone());
        self.keyless = match (self.keyless, later.keyless) {
            (Some((first, _)), Some((_, last))) => Some((first, last)),
            (mine, other) => mine.or(other),
        };
    }
}

/// The format inference for each column of one file, or of several files with the same features.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ColumnSurveys {
    keys: Vec<Survey>,
    event_time: Option<Survey>,
    features: Vec<Survey>,
    /// Whether any field is unquoted. If all are quoted, `""` was the writer's only way to express null.
    has_unquoted: bool,
}

impl ColumnSurveys {
    fn new(columns: &Columns) -> Self {
        let keys = columns.keys.iter().map(|key| Survey::new(Wanted::Key(key.ty), key.unit));
        let event_time = columns.event_time.as_ref().map(|_| Survey::new(Wanted::EventTime, columns.event_time_unit));
        let features = columns.features.iter().map(|one| Survey::new(Wanted::Feature(one.ty), one.unit));
        Self { keys: keys.collect(), event_time, features: features.collect(), has_unquoted: false }
    }

    fn iter(&self) -> impl Iterator<Item = &Survey> {
        self.keys.iter().chain(&self.event_time).chain(&self.features)
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Survey> {
        self.keys.iter_mut().chain(&mut self.event_time).chain(&mut self.features)
    }

    /// Combines the evidence from all columns.
    fn file(&self) -> FileSurvey {
        let mut file = FileSurvey::of(self.iter());
        file.missing_in_quotes |= !self.has_unquoted;
        file
    }

    /// Notes on suspicious values that are loaded unchanged. `columns` must be those that this was created with.
    pub fn notes(&self, columns: &Columns) -> Vec<String> {
        let file = self.file();
        let notes = self.iter().zip(read_columns(columns)).flat_map(|(survey, column)| {
            survey.notes(file).into_iter().map(move |note| format!("column {}: {note}", column.name))
        });
        notes.collect()
    }

    /// Adds the evidence from later rows.
    pub fn merge(&mut self, later: &Self) {
        self.iter_mut().zip(later.iter()).for_each(|(mine, other)| mine.merge(other));
        self.has_unquoted |= later.has_unquoted;
    }
}

impl TableSurvey {
    /// Starts the pass over a file whose header has `width` fields. `folders` has the values of the partition columns,
    /// which follow the columns in `names`.
    pub fn new(
        (names, width): (&[String], usize),
        folders: Vec<Option<String>>,
        columns: &Columns,
        lines_before: u64,
    ) -> Self {
        let in_file = |column: &usize| *column < names.len();
        let shape = Shape::new((names, width), folders, columns);
        let places = columns.keys.iter().map(|key| key.column).chain(columns.event_time.iter().map(|(_, at)| *at));
        let places: Vec<usize> = places.chain(columns.features.iter().map(|one| one.column)).collect();
        let mut surveys = ColumnSurveys::new(columns);
        for (survey, place) in surveys.iter_mut().zip(&places).filter(|(_, place)| !in_file(place)) {
            survey.note(&shape.in_folder(*place), lines_before + 1);
        }
        Self {
            shape,
            columns: surveys,
            places,
            lines_before,
            first: None,
            last: 0,
            above: Passed::default(),
            below: Passed::default(),
            doubtful: None,
            unnamed: None,
            widths: Widths::default(),
            faults: 0,
        }
    }

    /// Processes the records of the next block.
    pub fn note(&mut self, block: &Block) {
        let mut records = block.records();
        while let Some(record) = records.read() {
            if record.fault.is_some() {
                self.faults += 1;
                self.note_row(record.line);
                continue;
            }
            match self.shape.kind(&record) {
                Kind::Nothing => {}
                kind @ (Kind::Beside | Kind::Keyless) => {
                    let passed = if self.first.is_none() { &mut self.above } else { &mut self.below };
                    passed.note(&record, kind);
                    self.doubtful = self.doubtful.or_else(|| self.shape.may_be_label(&record).then_some(record.line));
                }
                Kind::Row => {
                    self.note_row(record.line);
                    self.widths.note(&record, &self.shape);
                    let (in_file, unnamed) = record.fields.split_at(record.fields.len().min(self.shape.names.len()));
                    if self.unnamed.is_none() && record.fields.len() <= self.shape.width {
                        let text = unnamed.iter().find(|field| !field.is_blank());
                        self.unnamed = text.map(|field| (record.line, field.text().into_owned()));
                    }
                    self.columns.has_unquoted =
                        self.columns.has_unquoted || in_file.iter().any(|field| !field.is_quoted());
                    for (survey, place) in self.columns.iter_mut().zip(&self.places) {
                        if let Some(field) = in_file.get(*place) {
                            survey.note(field, self.lines_before + record.line);
                        }
                    }
                }
            }
        }
    }

    fn note_row(&mut self, line: u64) {
        self.first = self.first.or(Some(line));
        self.last = line;
        self.below = Passed::default();
    }

    /// Adds the results for later blocks.
    pub fn merge(&mut self, later: &Self) {
        self.columns.merge(&later.columns);
        if self.first.is_none() {
            self.above.add(&later.above);
        }
        if later.first.is_some() {
            self.below.clone_from(&later.below);
            self.last = later.last;
        } else if self.first.is_some() {
            // The later blocks have no data rows, so their annotations are below the last one.
            self.below.add(&later.above);
        }
        self.unnamed = self.unnamed.take().or_else(|| later.unnamed.clone());
        self.doubtful = self.doubtful.or(later.doubtful);
        self.widths.merge(&later.widths);
        self.first = self.first.or(later.first);
        self.faults += later.faults;
    }

    /// Applies the rules of labels, with a role for each feature. A line that may be a label is not skipped.
    pub fn for_labels(&mut self, roles: &[LabelRole]) {
        self.columns.features.iter_mut().zip(roles).for_each(|(survey, role)| survey.role = Some(*role));
        if let Some(line) = self.doubtful.filter(|_| self.shape.event_time.is_some()) {
            (self.first, self.last) = (Some(self.first.map_or(line, |first| first.min(line))), self.last.max(line));
        }
    }

    /// The line number of the last data row.
    pub fn last_line(&self) -> u64 {
        self.last
    }

    /// Returns the parser for the file, and notes on what it skips. `all` has the evidence from all files of the load.
    pub fn finish(
        self,
        path: &Path,
        columns: &Columns,
        all: &ColumnSurveys,
        hints: &Hints,
    ) -> Result<(Table, Vec<String>), LoadError> {
        let file = all.file();
        let finish = |survey: &Survey, column: &str| {
            let spelling = survey.finish(file, hints);
            spelling.map_err(|problem| LoadError::of_column(path, column, problem))
        };
        let keys = all.keys.iter().zip(&columns.keys).map(|(survey, key)| finish(survey, &key.name));
        let event_time = all.event_time.iter().zip(&columns.event_time).map(|(survey, (name, _))| finish(survey, name));
        let features = all.features.iter().zip(&columns.features).map(|(survey, one)| {
            let spelling = finish(survey, &one.name)?;
            let quick = Quick::new(one.ty, &spelling);
            Ok::<_, LoadError>((spelling, quick))
        });
        let lines = self.lines();
        let table = Table {
            keys: keys.collect::<Result<_, _>>()?,
            event_time: event_time.collect::<Result<Vec<_>, _>>()?.into_iter().next(),
            features: features.collect::<Result<_, _>>()?,
            has_torn_numbers: self.widths.has_torn_numbers(hints.delimiter, file),
            first: lines.0,
            last: lines.1,
            shape: self.shape,
        };
        let note = |passed: &Passed, side: &str| {
            let (line, text) = passed.first.as_ref().filter(|(line, _)| !(lines.0..=lines.1).contains(line))?;
            Some(format!("skipped line {line} {side} the data rows: {}", shown(text)))
        };
        let unnamed = self.unnamed.as_ref().map(|(line, text)| format!("line {line} {UNNAMED_VALUE}: {}", shown(text)));
        let widths = self.widths.notes(&table.shape, hints.delimiter, file);
        let beside = note(&self.above, "above").into_iter().chain(note(&self.below, "below"));
        Ok((table, beside.chain(unnamed).chain(widths).collect()))
    }

    /// The line numbers of the first and last data rows, valid or not.
    fn lines(&self) -> (u64, u64) {
        let rows = (self.first.unwrap_or(u64::MAX), self.last);
        let keyless = [&self.above, &self.below].into_iter().filter_map(|passed| passed.keyless);
        let several = keyless.filter(|(first, last)| first != last);
        several.fold(rows, |rows, (first, last)| (rows.0.min(first), rows.1.max(last)))
    }
}

impl Table {
    /// The formats of the keys, the event time and the features, in that order.
    pub fn spellings(&self) -> impl Iterator<Item = &Spelling> {
        self.keys.iter().chain(&self.event_time).chain(self.features.iter().map(|(spelling, _)| spelling))
    }

    /// Parses the rows of a block.
    pub fn rows(&self, block: &Block, columns: &Columns, check: &RowCheck) -> ColumnChunk {
        let mut reading = Reading {
            filling: Filling::new(columns.features.iter().map(|column| column.ty)),
            key: Vec::with_capacity(self.keys.len()),
            faults: Vec::new(),
        };
        let (mut records, mut bad) = (block.records(), Vec::new());
        while let Some(record) = records.read() {
            let read = match record.fault {
                Some(fault) => Err(fault.to_owned()),
                None if !self.is_row(&record) => continue,
                None => self.read(&record, columns, check, &mut reading),
            };
            match read {
                Ok(()) => reading.filling.end_row(record.line),
                Err(reason) => {
                    reading.forget_row();
                    bad.push(BadRow { line: record.line, reason });
                }
            }
        }
        let (lines, rows) = reading.filling.finish();
        let mut faults = Faults::new(rows.len());
        reading.faults.iter().for_each(|(row, why)| faults.note(*row, why));
        check.finish(lines, rows, faults, bad)
    }

    /// The keys, event times and features of a block, one column each. Keys may be null.
    pub fn labels(&self, block: &Block, columns: &Columns) -> Result<Vec<ValueColumn>, String> {
        let mut readers = Vec::from_iter(read_columns(columns).zip(self.spellings()).map(|(column, spelling)| {
            let ty = column.wanted.ty();
            // String keys have rules of their own.
            let quick = (column.wanted != Wanted::Key(KeyType::String)).then(|| Quick::new(ty, spelling));
            (column, spelling, quick, ColumnFilling::new(ty))
        }));
        let mut records = block.records();
        while let Some(record) = records.read() {
            let in_line = |why: String| format!("line {}: {why}", record.line);
            match record.fault {
                Some(fault) => return Err(in_line(fault.to_owned())),
                None if !self.is_row(&record) => continue,
                None => self.check_width(&record).map_err(in_line)?,
            }
            for (column, spelling, quick, out) in &mut readers {
                let field = self.shape.field(&record, column.column);
                if field.is_blank() || !quick.is_some_and(|quick| quick.read(&field, out)) {
                    label(spelling, &field, out).map_err(|why| in_line(format!("column {}: {why}", column.name)))?;
                }
            }
        }
        Ok(readers.into_iter().map(|(.., out)| out.finish()).collect())
    }

    #[inline]
    fn check_width(&self, record: &Record<'_, '_>) -> Result<(), String> {
        self.shape.check(record)?;
        if let Some(number) = self.has_torn_numbers.then(|| self.shape.torn_number(record)).flatten() {
            let (fields, header) = (record.fields.len(), self.shape.width);
            return Err(format!(
                "{fields} fields where the header has {header}: {number} looks like a single number and must be quoted"
            ));
        }
        Ok(())
    }

    fn is_row(&self, record: &Record<'_, '_>) -> bool {
        match self.shape.kind(record) {
            Kind::Row => true,
            Kind::Beside | Kind::Keyless => (self.first..=self.last).contains(&record.line),
            Kind::Nothing => false,
        }
    }

    /// Appends the values of a record. Returns an error if a field cannot be parsed.
    fn read(
        &self,
        record: &Record<'_, '_>,
        columns: &Columns,
        check: &RowCheck,
        reading: &mut Reading,
    ) -> Result<(), String> {
        self.check_width(record)?;
        let Reading { filling, key, faults } = reading;
        key.clear();
        for (column, spelling) in columns.keys.iter().zip(&self.keys) {
            let field = self.shape.field(record, column.column);
            let is_whole = matches!(column.ty, KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64);
            let quick = field.unescaped().filter(|_| is_whole).and_then(|text| fast_path::whole(text.as_bytes()));
            key.push(match quick {
                Some(value) => KeyValue::Int(value),
                None => spelling.key(&field).map_err(|why| format!("key column {}: {why}", column.name))?,
            });
        }
        if let Err(why) = check.key(key, &mut filling.keys) {
            // This error is deferred, so that a parse error in another column takes precedence.
            faults.push((filling.lines.len(), why));
        }
        filling.event_times.push(match (&columns.event_time, &self.event_time) {
            (Some((name, column)), Some(spelling)) => {
                let field = self.shape.field(record, *column);
                match field.unescaped().and_then(|text| fast_path::instant(text.as_bytes())) {
                    Some(time) => time,
                    None => spelling.event_time(&field).map_err(|why| format!("column {name}: {why}"))?,
                }
            }
            _ => check.load_time_us,
        });
        let values = columns.features.iter().zip(&self.features).zip(&mut filling.columns);
        for ((column, (spelling, quick)), out) in values {
            let field = self.shape.field(record, column.column);
            if !quick.read(&field, out) {
                value(spelling, &field, out).map_err(|why| format!("column {}: {why}", column.name))?;
            }
        }
        Ok(())
    }
}

/// The slow path: parses a value in the column's format, and appends it.
fn value(spelling: &Spelling, field: &Field<'_>, out: &mut ColumnFilling) -> Result<(), String> {
    let value = spelling.value(field)?;
    check_layout(&value, out.ty())?;
    out.push_value(&value).map_err(|error| error.to_string())
}

/// Like [`value`], for any column of labels. Their strings may be of any length.
fn label(spelling: &Spelling, field: &Field<'_>, out: &mut ColumnFilling) -> Result<(), String> {
    let value = if spelling.is_null_key(field) { Value::Null } else { spelling.any(field)? };
    if let (Value::String(text), FeatureType::String | FeatureType::Json) = (&value, out.ty()) {
        out.push(text.as_bytes());
        return Ok(());
    }
    check_layout(&value, out.ty())?;
    out.push_value(&value).map_err(|error| error.to_string())
}

/// The rows of a block that have been parsed so far.
struct Reading {
    filling: Filling,
    /// The key of the current row.
    key: Vec<KeyValue>,
    /// The rows whose keys cannot be encoded, with their errors.
    faults: Vec<(usize, String)>,
}

impl Reading {
    fn forget_row(&mut self) {
        self.filling.forget_row();
        self.faults.pop_if(|(row, _)| *row == self.filling.lines.len());
    }
}

#[cfg(test)]
mod tests {
    use super::super::dialect::{Delimiter, Dialect, LineEnd, Padding, Quotes};
    use super::*;
    use crate::columns::{FeatureColumn, KeyColumnOfFile};

    fn columns() -> Columns {
        let feature = |name: &str, ty, column| FeatureColumn {
            name: name.into(),
            feature: 0,
            ty,
            storage: None,
            unit: None,
            column,
        };
        Columns {
            keys: vec![KeyColumnOfFile { name: "id".into(), ty: KeyType::Int64, unit: None, column: 0 }],
            event_time: Some(("at".into(), 3)),
            event_time_unit: None,
            features: vec![feature("a", FeatureType::Float64, 1), feature("b", FeatureType::Date, 2)],
            ignored: Vec::new(),
            extra: Vec::new(),
        }
    }

    #[test]
    fn blocks_that_are_surveyed_apart_say_what_the_whole_says() {
        let names = ["id", "a", "b", "at"].map(str::to_owned);
        let lines = [
            ",EUR,,\n",
            "1,\"1,5\",3/4/2026,1709337600\n",
            "2,1.234,\"\",7\n",
            "Total,5,,\n",
            "3,\"x\"y,,1\n",
            "4,2.5,4/13/26,0\n",
            "5,12,,1,\n",
            ",9,,\n",
        ];
        let (delimiter, line_end, quotes) = (Delimiter::Comma, LineEnd::Feed, Quotes::Doubled);
        let dialect = Dialect { delimiter, line_end, quotes, padding: Padding::default() };
        let survey = |from: usize, to: usize| {
            let mut survey = TableSurvey::new((&names, 4), Vec::new(), &columns(), 0);
            survey.note(&Block::new(lines[from..to].concat().into_bytes(), from as u64 + 2, dialect));
            survey
        };
        let whole = survey(0, lines.len());
        assert_eq!((whole.first, whole.last, whole.faults), (Some(3), 8, 1));
        assert_eq!((&whole.above.first, &whole.below.first), (&Some((2, "EUR".into())), &Some((9, "9".into()))));
        for first in 0..=lines.len() {
            for second in first..=lines.len() {
                let mut merged = survey(0, first);
                merged.merge(&survey(first, second));
                merged.merge(&survey(second, lines.len()));
                assert_eq!(merged, whole, "cut at {first} and {second}");
            }
        }
    }
}
