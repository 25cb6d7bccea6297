//! The parts of a record in which a path can start: value, key, timestamp and headers.

use stoa_files::plain_name;
use stoa_protocol::FeatureType;
use stoa_protocol::field_path::{FieldPath, PathRoot, PathStep};

use crate::columns::{Column, Origin};
use crate::debezium::is_placeholder;
use crate::key::KeyReader;
use crate::render::contents;
use crate::tally::Tally;
use crate::tape::{Datum, NodeId, Tape};
use crate::{Failure, Record};

/// A record whose value is on the tape. The other parts are added to the tape when a path needs them.
pub struct Parts<'a> {
    pub record: &'a Record<'a>,
    pub tape: &'a mut Tape,
    pub keys: &'a mut KeyReader,
    /// The row in the value.
    pub row: Option<NodeId>,
    /// The key, once it has turned out to be an object.
    pub key_object: Option<NodeId>,
    pub knowledge: Knowledge,
    pub element: Option<Element<'a>>,
    /// The operation of a change event, and the row before an update.
    pub operation: Option<&'static str>,
    pub before: Option<NodeId>,
    pub tally: &'a mut Tally,
}

/// How much of its row a record has. It decides what a missing field means to an expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Knowledge {
    /// A missing field is null, and lowers its match rate.
    Row,
    /// The row before a change. A missing field is null.
    PreviousRow,
    /// A delete. A missing field is unknown.
    Part,
    /// A delete in a change stream. Nulls and zeros are unknown too, unless the record's key has the field.
    Key,
}

/// The element that the path of an exploded array stands for.
#[derive(Debug, Clone, Copy)]
pub struct Element<'a> {
    pub array: &'a [PathStep],
    /// Its index and node, unless the record is judged without its elements.
    pub at: Option<(u16, NodeId)>,
}

impl Parts<'_> {
    /// The record's timestamp, in microseconds. Kafka uses -1 for none.
    pub fn timestamp_us(&self) -> Option<i64> {
        self.record.timestamp_ms.filter(|ms| *ms >= 0).map(|ms| ms.saturating_mul(1_000))
    }

    /// The value at a path, for a column of type `ty`.
    pub fn follow(&mut self, path: &FieldPath, ty: FeatureType) -> Result<Option<NodeId>, Failure> {
        let datum = match (path.root, path.steps.as_slice()) {
            (PathRoot::Value, steps) => {
                let in_element = self.element.and_then(|of| Some((of.at?.1, steps.strip_prefix(of.array)?)));
                return Ok(in_element
                    .or(self.row.zip(Some(steps)))
                    .and_then(|(from, steps)| follow_in_row(self.tape, from, steps)));
            }
            (PathRoot::Key, steps) => {
                let key = self.key(steps.is_empty().then_some(ty))?;
                return Ok(key.and_then(|key| self.tape.follow(key, steps)));
            }
            (PathRoot::Timestamp, _) => self.timestamp_us().map(|us| match ty {
                FeatureType::Int64 => Datum::Int(us / 1_000),
                _ => Datum::Timestamp(us),
            }),
            (PathRoot::Headers, [PathStep::Field(name)]) => {
                self.record.header(name).map(|bytes| match str::from_utf8(bytes) {
                    Ok(text) if ty != FeatureType::Binary => Datum::Text(self.tape.add_text(text)),
                    _ => Datum::Bytes(self.tape.add_bytes(bytes)),
                })
            }
            (PathRoot::Headers, _) => None,
        };
        Ok(datum.map(|datum| self.tape.push_root(datum)).transpose()?)
    }

    /// The field of the row in which a path starts.
    pub fn column_of(&self, path: &FieldPath) -> Option<NodeId> {
        self.tape.follow(self.row.filter(|_| path.root == PathRoot::Value)?, path.steps.get(..1)?)
    }

    /// The record's key, if it is an object.
    pub fn key_fields(&mut self) -> Result<Option<NodeId>, Failure> {
        match self.key(None) {
            Ok(_) | Err(Failure::Unusable(_)) => Ok(self.key_object),
            Err(other) => Err(other),
        }
    }

    /// A key column's value in the record's key. A key that is not an object is the value of the only column.
    pub fn key_column(&mut self, column: &Column, columns: usize) -> Result<Option<NodeId>, Failure> {
        let Some(key) = self.key((columns == 1).then_some(column.target.ty))? else { return Ok(None) };
        if self.tape.datum(key) == Datum::Object {
            return Ok(Some(self.key_field(key, column)?));
        }
        if columns > 1 {
            let why = format!("the entity has {columns} key columns, so the record's key must be an object with them");
            return Err(why.into());
        }
        Ok(Some(key))
    }

    /// The field of a key object that has the column's path, the last name in that path, or the column's name.
    pub fn key_field(&self, key: NodeId, column: &Column) -> Result<NodeId, String> {
        let tape = &*self.tape;
        let by_path = match &column.origin {
            Origin::Path { path, .. } if !path.steps.is_empty() => {
                tape.follow(key, &path.steps).or_else(|| tape.follow(key, &path.steps[path.steps.len() - 1..]))
            }
            _ => None,
        };
        let loosely = || {
            let name = plain_name(&column.name);
            let mut fields = tape.fields(key).filter(|field| plain_name(tape.name(*field)) == name);
            fields.next().filter(|_| fields.next().is_none())
        };
        by_path.or_else(|| tape.field(key, &column.name)).or_else(loosely).ok_or_else(|| {
            let (name, found) = (&column.name, contents(tape, key));
            format!(
                "the record's key has no field for key column {name}; found {found}. Map it with `fields: {{{name}: \
                 $key.FIELD}}`, or set `key_format: string` to use the whole key"
            )
        })
    }

    fn key(&mut self, ty: Option<FeatureType>) -> Result<Option<NodeId>, Failure> {
        if self.key_object.is_some() {
            return Ok(self.key_object);
        }
        let key = self.keys.read(self.record, ty, self.tape)?;
        self.key_object = key.filter(|key| self.tape.datum(*key) == Datum::Object);
        Ok(key)
    }
}

/// Everything inside a column that Debezium has left out is unchanged too, so the path ends at its placeholder.
fn follow_in_row(tape: &Tape, row: NodeId, steps: &[PathStep]) -> Option<NodeId> {
    let [_, second, ..] = steps else { return tape.follow(row, steps) };
    let column = tape.follow(row, &steps[..1])?;
    let found = tape.follow(column, &steps[1..]);
    // The placeholder of an array has elements.
    let is_doubtful = found.is_none() || matches!(second, PathStep::Index(_));
    if is_doubtful && is_placeholder(tape, column) { Some(column) } else { found }
}
