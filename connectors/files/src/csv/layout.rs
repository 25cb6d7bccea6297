//! Distinguishes data rows from annotations, such as units below the header, or totals and notes below the last row.
//!
//! A data row has a key, and an event time if its feature group has one. Annotations have neither. Without event times,
//! only the key can distinguish them. A record without a key then still counts as a data row if it has values that a
//! total, unit or note would not have.

use stoa_protocol::{FeatureType, KeyType};

use super::field::Field;
use super::records::Record;
use crate::columns::Columns;
use crate::value_format::{Target, ValueFormat, is_total, may_be_value};

/// The most decimal places that suggest a number split at its decimal comma. Prices have two, and measurements three.
const FRACTION_DIGITS_MAX: usize = 3;

/// The number of fields in a record, and the positions of the keys, event time and features.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct RecordLayout {
    pub names: Vec<String>,
    /// The number of fields in the header, including unnamed ones.
    pub width: usize,
    /// The values of the partition columns, which come from directory names. Their positions follow those of the file.
    pub folders: Vec<Option<String>>,
    /// This and the following fields exclude partition columns.
    pub keys: Vec<(usize, KeyType)>,
    pub event_time: Option<usize>,
    pub features: Vec<(usize, FeatureType)>,
}

/// The classification of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordKind {
    Row,
    /// Units, totals or a note. It is skipped if it is above or below all data rows.
    Annotation,
    /// Either an annotation or a data row with a missing key. There is no event time to distinguish them.
    Keyless,
    /// A blank record, or a repeated header in concatenated files.
    Ignored,
}

impl RecordLayout {
    pub fn new((names, width): (&[String], usize), folders: Vec<Option<String>>, columns: &Columns) -> Self {
        let in_file = |column: &usize| *column < names.len();
        Self {
            names: names.to_vec(),
            width,
            keys: columns.keys.iter().map(|key| (key.column, key.ty)).filter(|(column, _)| in_file(column)).collect(),
            event_time: columns.event_time.as_ref().map(|(_, column)| *column).filter(in_file),
            features: columns.features.iter().map(|one| (one.column, one.ty)).filter(|(at, _)| in_file(at)).collect(),
            folders,
        }
    }

    /// Returns a field of a record. Missing fields are empty, because spreadsheets omit trailing empty fields.
    pub fn field<'b>(&'b self, record: &Record<'_, 'b>, column: usize) -> Field<'b> {
        match column < self.names.len() {
            true => record.fields.get(column).copied().unwrap_or(Field::plain("")),
            false => self.in_folder(column),
        }
    }

    /// Returns the value of a partition column. It counts as quoted, so it is never a null marker: directory names have
    /// their own marker for null.
    pub fn in_folder(&self, column: usize) -> Field<'_> {
        match self.folders[column - self.names.len()].as_deref() {
            None | Some("") => Field::plain(""),
            Some(text) => Field::quoted(text),
        }
    }

    pub fn kind(&self, record: &Record<'_, '_>) -> RecordKind {
        if self.is_header(record) {
            return RecordKind::Ignored;
        }
        // The fast path: almost all records have an event time.
        if self.event_time.is_some_and(|column| !is_blank(record, column)) {
            return RecordKind::Row;
        }
        if record.fields.iter().all(Field::is_blank) {
            return RecordKind::Ignored;
        }
        let has_no_key = !self.keys.is_empty() && self.keys.iter().all(|(column, _)| is_blank(record, *column));
        match self.event_time {
            Some(_) if has_no_key || self.has_word_for_key(record) || self.is_note(record) => RecordKind::Annotation,
            Some(_) if is_total(&first_text(record)) => RecordKind::Annotation,
            Some(_) => RecordKind::Row,
            None if !has_no_key => match self.is_annotation_without_times(record) {
                true => RecordKind::Annotation,
                false => RecordKind::Row,
            },
            None if is_total(&first_text(record)) => RecordKind::Annotation,
            None if self.has_values_of_row(record) => RecordKind::Row,
            None => RecordKind::Keyless,
        }
    }

    /// Whether an annotation could instead be a label without a time. Labels may have null keys.
    pub fn may_be_label(&self, record: &Record<'_, '_>) -> bool {
        let first = first_text(record);
        let is_sentence = has_single_value(record) && first.trim().contains(' ');
        record.fields.len() >= self.names.len()
            && !(is_total(&first) || is_sentence || self.has_word_for_key(record))
            && self.features.iter().all(|(at, ty)| is_blank(record, *at) || may_be_value(*ty, &record.fields[*at]))
    }

    /// Whether a record with a non-blank key is an annotation, in a feature group without event times. A word in a
    /// numeric key column counts as an invalid key, unless it is a word such as "Total".
    fn is_annotation_without_times(&self, record: &Record<'_, '_>) -> bool {
        let is_line = self.has_text_keys() && record.fields.len() == 1 && self.names.len() > 1;
        let lacks_key = || self.keys.iter().any(|key| !has_key(record, *key));
        is_line || (lacks_key() && (self.is_note(record) || is_total(&first_text(record))))
    }

    /// Whether a numeric or date key column contains a word, which cannot be the key of any row.
    fn has_word_for_key(&self, record: &Record<'_, '_>) -> bool {
        let is_word = |column: usize| {
            record
                .fields
                .get(column)
                .is_some_and(|field| !field.text().trim_start().starts_with(|c: char| c.is_ascii_digit()))
        };
        self.keys.iter().any(|key| !is_blank(record, key.0) && is_word(key.0) && !has_key(record, *key))
    }

    /// Whether a record has only one non-blank field, and that is not a valid non-string key. Any text is a valid
    /// string key, but a key without values is not a data row.
    fn is_note(&self, record: &Record<'_, '_>) -> bool {
        let is_number = |key: &(usize, KeyType)| key.1 != KeyType::String && has_key(record, *key);
        has_single_value(record) && !self.keys.is_empty() && !self.keys.iter().any(is_number)
    }

    /// Whether a record without a key looks like a data row: its feature values are valid, and they are not all
    /// numbers, as totals are. A single value in the first column is a note.
    fn has_values_of_row(&self, record: &Record<'_, '_>) -> bool {
        let filled = || {
            let fields = self.features.iter().map(|(column, ty)| (record.fields.get(*column), *ty));
            fields.filter_map(|(field, ty)| Some((field.filter(|field| !field.is_blank())?, ty)))
        };
        let is_note = has_single_value(record) && !is_blank(record, 0);
        !is_note
            && filled().any(|(_, ty)| !Target::Feature(ty).is_number())
            && filled().all(|(field, ty)| may_be_value(ty, field))
    }

    fn is_header(&self, record: &Record<'_, '_>) -> bool {
        // The first byte rules out nearly every row.
        let first = record.fields.first().and_then(|field| field.unescaped()?.bytes().next());
        if first.is_some_and(|byte| byte.is_ascii_graphic() && self.names[0].as_bytes().first() != Some(&byte)) {
            return false;
        }
        let is_first = |field: &Field<'_>| field.text().trim_start_matches('\u{feff}').trim() == self.names[0];
        record.fields.first().is_some_and(is_first)
            && record.fields.iter().zip(&self.names).skip(1).all(|(field, name)| field.text().trim() == name)
    }

    fn has_text_keys(&self) -> bool {
        !self.keys.is_empty() && self.keys.iter().all(|(_, ty)| *ty == KeyType::String)
    }

    /// Checks that a row has all required fields, and no values beyond the header.
    pub fn check(&self, record: &Record<'_, '_>) -> Result<(), String> {
        let (fields, names) = (record.fields.len(), self.names.len());
        if fields < names {
            let last = self.keys.iter().map(|(column, _)| *column).chain(self.event_time).max();
            // A single field is a heading or the continuation of an unquoted string, but it would pass as a string key.
            let is_line = fields == 1 && self.has_text_keys();
            return match is_line || last.is_some_and(|last| last >= fields) {
                true => Err(format!("{fields} fields where the header has {names}")),
                false if record.is_unterminated => Err(format!(
                    "{fields} fields where the header has {names}, and the file ends without a newline, so it may be \
                     truncated. If it is complete, add a final newline"
                )),
                false => Ok(()),
            };
        }
        if fields <= self.width || record.fields[names..].iter().all(Field::is_blank) {
            return Ok(());
        }
        Err(format!("{fields} fields where the header has {names}; a value that contains the delimiter must be quoted"))
    }

    /// Returns the number that was probably split into two fields at its decimal comma, such as `12,50`. The symptoms
    /// are an extra empty field, and digits that have shifted into a later string column.
    pub fn split_number(&self, record: &Record<'_, '_>) -> Option<String> {
        if record.fields.len() <= self.width {
            return None;
        }
        let digits = |column: usize| {
            let text = record.fields.get(column).filter(|field| !field.is_quoted())?.unescaped()?.trim();
            let digits = text.strip_prefix('-').unwrap_or(text);
            (!digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())).then_some(text)
        };
        let texts = self.features.iter().filter(|(_, ty)| *ty == FeatureType::String);
        let last_moved = texts.map(|(column, _)| *column).filter(|column| digits(*column).is_some()).max()?;
        self.features.iter().filter(|(_, ty)| has_fractions(*ty)).find_map(|(column, _)| {
            let (integer, fraction) = (digits(*column)?, digits(column + 1)?);
            let has_moved = last_moved > *column;
            let is_fraction = !fraction.starts_with('-') && fraction.len() <= FRACTION_DIGITS_MAX;
            (has_moved && is_fraction).then(|| format!("{integer},{fraction}"))
        })
    }
}

fn has_fractions(ty: FeatureType) -> bool {
    matches!(ty, FeatureType::Float32 | FeatureType::Float64 | FeatureType::Decimal128 { .. })
}

fn is_blank(record: &Record<'_, '_>, column: usize) -> bool {
    record.fields.get(column).is_none_or(Field::is_blank)
}

/// Whether a record has exactly one non-blank field.
fn has_single_value(record: &Record<'_, '_>) -> bool {
    record.fields.iter().filter(|field| !field.is_blank()).take(2).count() == 1
}

pub(super) fn first_text(record: &Record<'_, '_>) -> String {
    record.fields.iter().find(|field| !field.is_blank()).map(|field| field.text().into_owned()).unwrap_or_default()
}

/// Whether a key column has a valid value. Any non-blank text is a valid string key.
fn has_key(record: &Record<'_, '_>, (column, ty): (usize, KeyType)) -> bool {
    let is_key = |field: &Field<'_>| ty == KeyType::String || ValueFormat::plain(Target::Key(ty)).key(field).is_ok();
    record.fields.get(column).is_some_and(|field| !field.is_blank() && is_key(field))
}
