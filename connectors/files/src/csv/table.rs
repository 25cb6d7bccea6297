//! Converts CSV records to rows of a feature group, in two passes.
//!
//! The first pass ([`TableInference`]) finds the data rows and infers the format of each column. The second ([`Table`])
//! parses the rows. Annotations such as units and totals (see [`RecordLayout`]) are skipped with a note if they are
//! above the first or below the last data row, and are invalid rows anywhere else. Several records that lack only their
//! key are also invalid rows, because no table has that many lines of units.

use std::path::Path;

use stoa_protocol::{FeatureType, KeyType, KeyValue, Value, ValueColumn};

use super::blocks::Block;
use super::fast_path::{self, FastParser};
use super::field::Field;
use super::layout::{RecordKind, RecordLayout};
use super::records::Record;
use super::shown;
use super::widths::Widths;
use crate::builder::{ColumnBuilder, RowsBuilder};
use crate::column_formats::read_columns;
use crate::columns::Columns;
use crate::convert::RowErrors;
use crate::error::LoadError;
use crate::row::{BadRow, ColumnChunk, RowCheck, check_layout};
use crate::value_format::{FileEvidence, FormatInference, Hints, LabelRole, Target, ValueFormat};

pub(crate) const UNNAMED_VALUE: &str = "has a value in an unnamed column, which is ignored";

/// The parser for the rows of one file.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    layout: RecordLayout,
    keys: Vec<ValueFormat>,
    event_time: Option<ValueFormat>,
    features: Vec<(ValueFormat, FastParser)>,
    /// Whether a row with an extra empty field is invalid, because other rows have none.
    refuses_extra_fields: bool,
    /// The line numbers of the first and last data rows.
    first: u64,
    last: u64,
}

/// The first pass over a file. Blocks can be processed separately and [merged](Self::merge) in file order.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TableInference {
    layout: RecordLayout,
    pub columns: ColumnInferences,
    /// The file position of each column, in the order of [`ColumnInferences::iter`].
    positions: Vec<usize>,
    /// The number of lines in earlier files. Messages about a column number the lines across all files.
    lines_before: u64,
    first: Option<u64>,
    last: u64,
    /// The annotations above the first and below the last data row.
    above: Annotations,
    below: Annotations,
    /// The first annotation that could be a label.
    possible_label: Option<u64>,
    /// The first value in a trailing unnamed column, with its line.
    unnamed: Option<(u64, String)>,
    widths: Widths,
    /// The number of malformed records.
    pub malformed: u64,
}

/// The annotations at one end of the file.
#[derive(Debug, Clone, PartialEq, Default)]
struct Annotations {
    /// The line and text of the first annotation.
    first: Option<(u64, String)>,
    /// The first and last lines that could be data rows without a key.
    keyless: Option<(u64, u64)>,
}

impl Annotations {
    fn observe(&mut self, record: &Record<'_, '_>, kind: RecordKind) {
        let (line, fields) = (record.line, record.fields);
        self.first.get_or_insert_with(|| {
            let fields: Vec<_> = fields.iter().filter(|field| !field.is_blank()).map(Field::text).collect();
            (line, fields.join(", "))
        });
        if kind == RecordKind::Keyless {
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
pub(crate) struct ColumnInferences {
    keys: Vec<FormatInference>,
    event_time: Option<FormatInference>,
    features: Vec<FormatInference>,
    /// Whether any field is unquoted. If all are quoted, `""` was the writer's only way to express null.
    has_unquoted: bool,
}

impl ColumnInferences {
    fn new(columns: &Columns) -> Self {
        let keys = columns.keys.iter().map(|key| FormatInference::new(Target::Key(key.ty), key.unit));
        let event_time =
            columns.event_time.as_ref().map(|_| FormatInference::new(Target::EventTime, columns.event_time_unit));
        let features = columns.features.iter().map(|one| FormatInference::new(Target::Feature(one.ty), one.unit));
        Self { keys: keys.collect(), event_time, features: features.collect(), has_unquoted: false }
    }

    fn iter(&self) -> impl Iterator<Item = &FormatInference> {
        self.keys.iter().chain(&self.event_time).chain(&self.features)
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut FormatInference> {
        self.keys.iter_mut().chain(&mut self.event_time).chain(&mut self.features)
    }

    /// Combines the evidence from all columns.
    fn file(&self) -> FileEvidence {
        let mut file = FileEvidence::of(self.iter());
        file.missing_in_quotes |= !self.has_unquoted;
        file
    }

    /// Notes on suspicious values that are loaded unchanged. `columns` must be those that this was created with.
    pub fn notes(&self, columns: &Columns) -> Vec<String> {
        let file = self.file();
        let notes = self.iter().zip(read_columns(columns)).flat_map(|(inference, column)| {
            inference.notes(file).into_iter().map(move |note| format!("column {}: {note}", column.name))
        });
        notes.collect()
    }

    /// Adds the evidence from later rows.
    pub fn merge(&mut self, later: &Self) {
        self.iter_mut().zip(later.iter()).for_each(|(mine, other)| mine.merge(other));
        self.has_unquoted |= later.has_unquoted;
    }
}

impl TableInference {
    /// Starts the pass over a file whose header has `width` fields. `folders` has the values of the partition columns,
    /// which follow the columns in `names`.
    pub fn new(
        (names, width): (&[String], usize),
        folders: Vec<Option<String>>,
        columns: &Columns,
        lines_before: u64,
    ) -> Self {
        let in_file = |column: &usize| *column < names.len();
        let layout = RecordLayout::new((names, width), folders, columns);
        let positions = columns.keys.iter().map(|key| key.column).chain(columns.event_time.iter().map(|(_, at)| *at));
        let positions: Vec<usize> = positions.chain(columns.features.iter().map(|one| one.column)).collect();
        let mut inferences = ColumnInferences::new(columns);
        for (inference, position) in inferences.iter_mut().zip(&positions).filter(|(_, position)| !in_file(position)) {
            inference.observe(&layout.in_folder(*position), lines_before + 1);
        }
        Self {
            layout,
            columns: inferences,
            positions,
            lines_before,
            first: None,
            last: 0,
            above: Annotations::default(),
            below: Annotations::default(),
            possible_label: None,
            unnamed: None,
            widths: Widths::default(),
            malformed: 0,
        }
    }

    /// Processes the records of the next block.
    pub fn observe(&mut self, block: &Block) {
        let mut records = block.records();
        while let Some(record) = records.read() {
            if record.error.is_some() {
                self.malformed += 1;
                self.observe_row(record.line);
                continue;
            }
            match self.layout.kind(&record) {
                RecordKind::Ignored => {}
                kind @ (RecordKind::Annotation | RecordKind::Keyless) => {
                    let annotations = if self.first.is_none() { &mut self.above } else { &mut self.below };
                    annotations.observe(&record, kind);
                    self.possible_label =
                        self.possible_label.or_else(|| self.layout.may_be_label(&record).then_some(record.line));
                }
                RecordKind::Row => {
                    self.observe_row(record.line);
                    self.widths.observe(&record, &self.layout);
                    let (in_file, unnamed) = record.fields.split_at(record.fields.len().min(self.layout.names.len()));
                    if self.unnamed.is_none() && record.fields.len() <= self.layout.width {
                        let text = unnamed.iter().find(|field| !field.is_blank());
                        self.unnamed = text.map(|field| (record.line, field.text().into_owned()));
                    }
                    self.columns.has_unquoted =
                        self.columns.has_unquoted || in_file.iter().any(|field| !field.is_quoted());
                    for (inference, position) in self.columns.iter_mut().zip(&self.positions) {
                        if let Some(field) = in_file.get(*position) {
                            inference.observe(field, self.lines_before + record.line);
                        }
                    }
                }
            }
        }
    }

    fn observe_row(&mut self, line: u64) {
        self.first = self.first.or(Some(line));
        self.last = line;
        self.below = Annotations::default();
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
        self.possible_label = self.possible_label.or(later.possible_label);
        self.widths.merge(&later.widths);
        self.first = self.first.or(later.first);
        self.malformed += later.malformed;
    }

    /// Applies the rules of labels, with a role for each feature. A line that may be a label is not skipped.
    pub fn for_labels(&mut self, roles: &[LabelRole]) {
        self.columns.features.iter_mut().zip(roles).for_each(|(inference, role)| inference.role = Some(*role));
        if let Some(line) = self.possible_label.filter(|_| self.layout.event_time.is_some()) {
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
        all: &ColumnInferences,
        hints: &Hints,
    ) -> Result<(Table, Vec<String>), LoadError> {
        let file = all.file();
        let finish = |inference: &FormatInference, column: &str| {
            let value_format = inference.finish(file, hints);
            value_format.map_err(|problem| LoadError::of_column(path, column, problem))
        };
        let keys = all.keys.iter().zip(&columns.keys).map(|(inference, key)| finish(inference, &key.name));
        let event_time =
            all.event_time.iter().zip(&columns.event_time).map(|(inference, (name, _))| finish(inference, name));
        let features = all.features.iter().zip(&columns.features).map(|(inference, one)| {
            let value_format = finish(inference, &one.name)?;
            let fast = FastParser::new(one.ty, &value_format);
            Ok::<_, LoadError>((value_format, fast))
        });
        let lines = self.lines();
        let table = Table {
            keys: keys.collect::<Result<_, _>>()?,
            event_time: event_time.collect::<Result<Vec<_>, _>>()?.into_iter().next(),
            features: features.collect::<Result<_, _>>()?,
            refuses_extra_fields: self.widths.is_regular(),
            first: lines.0,
            last: lines.1,
            layout: self.layout,
        };
        let note = |annotations: &Annotations, side: &str| {
            let (line, text) = annotations.first.as_ref().filter(|(line, _)| !(lines.0..=lines.1).contains(line))?;
            Some(format!("skipped line {line} {side} the data rows: {}", shown(text)))
        };
        let unnamed = self.unnamed.as_ref().map(|(line, text)| format!("line {line} {UNNAMED_VALUE}: {}", shown(text)));
        let widths = self.widths.notes(&table.layout, hints.delimiter, file);
        let skipped = note(&self.above, "above").into_iter().chain(note(&self.below, "below"));
        Ok((table, skipped.chain(unnamed).chain(widths).collect()))
    }

    /// The line numbers of the first and last data rows, valid or not.
    fn lines(&self) -> (u64, u64) {
        let rows = (self.first.unwrap_or(u64::MAX), self.last);
        let keyless = [&self.above, &self.below].into_iter().filter_map(|annotations| annotations.keyless);
        let several = keyless.filter(|(first, last)| first != last);
        several.fold(rows, |rows, (first, last)| (rows.0.min(first), rows.1.max(last)))
    }
}

impl Table {
    /// The formats of the keys, the event time and the features, in that order.
    pub fn value_formats(&self) -> impl Iterator<Item = &ValueFormat> {
        self.keys.iter().chain(&self.event_time).chain(self.features.iter().map(|(value_format, _)| value_format))
    }

    /// Parses the rows of a block.
    pub fn rows(&self, block: &Block, columns: &Columns, check: &RowCheck) -> ColumnChunk {
        let mut parsed = ParsedRows {
            builder: RowsBuilder::new(columns.features.iter().map(|column| column.ty)),
            key: Vec::with_capacity(self.keys.len()),
            errors: Vec::new(),
        };
        let (mut records, mut bad) = (block.records(), Vec::new());
        while let Some(record) = records.read() {
            let read = match record.error {
                Some(error) => Err(error.to_owned()),
                None if !self.is_row(&record) => continue,
                None => self.read(&record, columns, check, &mut parsed),
            };
            match read {
                Ok(()) => parsed.builder.end_row(record.line),
                Err(reason) => {
                    parsed.discard_row();
                    bad.push(BadRow { line: record.line, reason });
                }
            }
        }
        let (lines, rows) = parsed.builder.finish();
        let mut errors = RowErrors::new(rows.len());
        parsed.errors.iter().for_each(|(row, why)| errors.record(*row, why));
        check.finish(lines, rows, errors, bad)
    }

    /// The keys, event times and features of a block, one column each. Keys may be null.
    pub fn labels(&self, block: &Block, columns: &Columns) -> Result<Vec<ValueColumn>, String> {
        let mut readers =
            Vec::from_iter(read_columns(columns).zip(self.value_formats()).map(|(column, value_format)| {
                let ty = column.wanted.ty();
                // String keys have rules of their own.
                let fast = (column.wanted != Target::Key(KeyType::String)).then(|| FastParser::new(ty, value_format));
                (column, value_format, fast, ColumnBuilder::new(ty))
            }));
        let mut records = block.records();
        while let Some(record) = records.read() {
            let in_line = |why: String| format!("line {}: {why}", record.line);
            match record.error {
                Some(error) => return Err(in_line(error.to_owned())),
                None if !self.is_row(&record) => continue,
                None => self.check_width(&record).map_err(in_line)?,
            }
            for (column, value_format, fast, out) in &mut readers {
                let field = self.layout.field(&record, column.column);
                if field.is_blank() || !fast.is_some_and(|fast| fast.read(&field, out)) {
                    label(value_format, &field, out)
                        .map_err(|why| in_line(format!("column {}: {why}", column.name)))?;
                }
            }
        }
        Ok(readers.into_iter().map(|(.., out)| out.finish()).collect())
    }

    #[inline]
    fn check_width(&self, record: &Record<'_, '_>) -> Result<(), String> {
        self.layout.check(record)?;
        let (fields, header) = (record.fields.len(), self.layout.width);
        if fields > header && self.refuses_extra_fields {
            let cause = match self.layout.split_number(record) {
                Some(number) => format!("{number} looks like a single number and must be quoted"),
                None => "quote a value that contains the delimiter, or remove the delimiter at the end".to_owned(),
            };
            return Err(format!("{fields} fields where the header has {header}: {cause}"));
        }
        Ok(())
    }

    fn is_row(&self, record: &Record<'_, '_>) -> bool {
        match self.layout.kind(record) {
            RecordKind::Row => true,
            RecordKind::Annotation | RecordKind::Keyless => (self.first..=self.last).contains(&record.line),
            RecordKind::Ignored => false,
        }
    }

    /// Appends the values of a record. Returns an error if a field cannot be parsed.
    fn read(
        &self,
        record: &Record<'_, '_>,
        columns: &Columns,
        check: &RowCheck,
        parsed: &mut ParsedRows,
    ) -> Result<(), String> {
        self.check_width(record)?;
        let ParsedRows { builder, key, errors } = parsed;
        key.clear();
        for (column, value_format) in columns.keys.iter().zip(&self.keys) {
            let field = self.layout.field(record, column.column);
            let is_integer = matches!(column.ty, KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64);
            let fast = field.unescaped().filter(|_| is_integer).and_then(|text| fast_path::integer(text.as_bytes()));
            key.push(match fast {
                Some(value) => KeyValue::Int(value),
                None => value_format.key(&field).map_err(|why| format!("key column {}: {why}", column.name))?,
            });
        }
        if let Err(why) = check.key(key, &mut builder.keys) {
            // This error is deferred, so that a parse error in another column takes precedence.
            errors.push((builder.lines.len(), why));
        }
        builder.event_times.push(match (&columns.event_time, &self.event_time) {
            (Some((name, column)), Some(value_format)) => {
                let field = self.layout.field(record, *column);
                match field.unescaped().and_then(|text| fast_path::instant(text.as_bytes())) {
                    Some(time) => time,
                    None => value_format.event_time(&field).map_err(|why| format!("column {name}: {why}"))?,
                }
            }
            _ => check.load_time_us,
        });
        let values = columns.features.iter().zip(&self.features).zip(&mut builder.columns);
        for ((column, (value_format, fast)), out) in values {
            let field = self.layout.field(record, column.column);
            if !fast.read(&field, out) {
                value(value_format, &field, out).map_err(|why| format!("column {}: {why}", column.name))?;
            }
        }
        Ok(())
    }
}

/// The slow path: parses a value in the column's format, and appends it.
fn value(value_format: &ValueFormat, field: &Field<'_>, out: &mut ColumnBuilder) -> Result<(), String> {
    let value = value_format.value(field)?;
    check_layout(&value, out.ty())?;
    out.push_value(&value).map_err(|error| error.to_string())
}

/// Like [`value`], for any column of labels. Their strings may be of any length.
fn label(value_format: &ValueFormat, field: &Field<'_>, out: &mut ColumnBuilder) -> Result<(), String> {
    let value = if value_format.is_null_key(field) { Value::Null } else { value_format.any(field)? };
    if let (Value::String(text), FeatureType::String | FeatureType::Json) = (&value, out.ty()) {
        out.push(text.as_bytes());
        return Ok(());
    }
    check_layout(&value, out.ty())?;
    out.push_value(&value).map_err(|error| error.to_string())
}

/// The rows of a block that have been parsed so far.
struct ParsedRows {
    builder: RowsBuilder,
    /// The key of the current row.
    key: Vec<KeyValue>,
    /// The rows whose keys cannot be encoded, with their errors.
    errors: Vec<(usize, String)>,
}

impl ParsedRows {
    fn discard_row(&mut self) {
        self.builder.discard_row();
        self.errors.pop_if(|(row, _)| *row == self.builder.lines.len());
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
    fn merged_blocks_give_the_same_inference_as_one_pass() {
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
        let inference = |from: usize, to: usize| {
            let mut inference = TableInference::new((&names, 4), Vec::new(), &columns(), 0);
            inference.observe(&Block::new(lines[from..to].concat().into_bytes(), from as u64 + 2, dialect));
            inference
        };
        let all = inference(0, lines.len());
        assert_eq!((all.first, all.last, all.malformed), (Some(3), 8, 1));
        assert_eq!((&all.above.first, &all.below.first), (&Some((2, "EUR".into())), &Some((9, "9".into()))));
        for first in 0..=lines.len() {
            for second in first..=lines.len() {
                let mut merged = inference(0, first);
                merged.merge(&inference(first, second));
                merged.merge(&inference(second, lines.len()));
                assert_eq!(merged, all, "cut at {first} and {second}");
            }
        }
    }
}
