//! Avro's binary encoding.

use serde_json::Value as Json;

use super::schema::{AvroSchema, Field, Kind, TypeId};
use crate::cursor::Cursor;
use crate::tape::{DEPTH_MAX, Datum, Declared, NodeId, Span, Tape};

/// How the writer's schema may differ from the one that is used to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evolution {
    /// Not at all: the datum must fill its bytes exactly.
    Fixed,
    /// Either one may have more fields at the end of the top-level record.
    Appended,
}

impl AvroSchema {
    /// Reads one datum.
    pub fn read(&self, bytes: &[u8], evolution: Evolution, tape: &mut Tape) -> Result<NodeId, String> {
        tape.attempt(|tape| {
            let mut reader = Reader { schema: self, input: Cursor::new(bytes), tape };
            reader.root(evolution).map_err(|why| format!("{why} at byte {}", bytes.len() - reader.input.rest().len()))
        })
    }
}

type Read<T> = Result<T, &'static str>;

struct Reader<'a> {
    schema: &'a AvroSchema,
    input: Cursor<'a>,
    tape: &'a mut Tape,
}

impl Reader<'_> {
    fn root(&mut self, evolution: Evolution) -> Read<NodeId> {
        if let (Kind::Record(fields), Evolution::Appended) = (&self.schema.types[self.schema.root].kind, evolution) {
            let id = self.tape.push_root(Datum::Object)?;
            self.tape.name_type(&self.schema.types[self.schema.root].name);
            for field in fields {
                if self.input.rest().is_empty() {
                    break;
                }
                self.field(field, 1)?;
            }
            self.tape.close(id);
            return Ok(id);
        }
        self.whole(self.schema.root, Span::default(), 0)
    }

    /// A datum that fills the input.
    fn whole(&mut self, ty: TypeId, name: Span, depth: usize) -> Read<NodeId> {
        let id = self.value(ty, name, depth)?;
        if self.input.rest().is_empty() { Ok(id) } else { Err("unexpected bytes after the datum") }
    }

    fn value(&mut self, ty: TypeId, name: Span, depth: usize) -> Read<NodeId> {
        if depth > DEPTH_MAX {
            return Err("more than 100 levels of nesting");
        }
        let ty = &self.schema.types[ty];
        let datum = match &ty.kind {
            Kind::Null => Datum::Null,
            Kind::Boolean => match self.input.array()? {
                [byte @ (0 | 1)] => Datum::Bool(byte == 1),
                _ => return Err("an invalid boolean"),
            },
            Kind::Integer => Datum::Int(self.input.zigzag()?),
            Kind::Float => Datum::Float32(f32::from_le_bytes(self.input.array()?)),
            Kind::Double => Datum::Float64(f64::from_le_bytes(self.input.array()?)),
            Kind::Bytes => Datum::Bytes(self.tape.add_bytes(self.input.sized()?)),
            Kind::Fixed(size) => Datum::Bytes(self.tape.add_bytes(self.input.take(*size)?)),
            Kind::String => Datum::Text(self.string()?),
            Kind::Enum(symbols) => {
                let symbol = self.choice(symbols).ok_or("an invalid enum index")?;
                Datum::Text(self.tape.add_text(symbol))
            }
            Kind::Union(branches) => {
                let branch = self.choice(branches).ok_or("an invalid union index")?;
                return self.value(*branch, name, depth + 1);
            }
            Kind::Nested(inner) => {
                let input = Cursor::new(self.input.sized()?);
                return Reader { schema: self.schema, input, tape: self.tape }.whole(*inner, name, depth + 1);
            }
            Kind::Array(_) => Datum::Array,
            Kind::Map(_) | Kind::Record(_) => Datum::Object,
        };
        let id = self.tape.push(name, datum)?;
        if matches!(datum, Datum::Array | Datum::Object) {
            self.tape.name_type(&ty.name);
            self.contents(&ty.kind, depth + 1)?;
            self.tape.close(id);
        }
        if let Some(logical) = ty.logical {
            logical.apply(self.tape, id);
        }
        Ok(id)
    }

    /// Every item adds a node, so the tape's limit ends a loop over a huge count of empty items.
    fn contents(&mut self, kind: &Kind, depth: usize) -> Read<()> {
        match kind {
            Kind::Record(fields) => fields.iter().try_for_each(|field| self.field(field, depth))?,
            Kind::Array(item) | Kind::Map(item) => {
                while let count @ 1.. = self.input.block_count()? {
                    for _ in 0..count {
                        let name = if let Kind::Map(_) = kind { self.string()? } else { Span::default() };
                        self.value(*item, name, depth)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    #[inline]
    fn field(&mut self, field: &Field, depth: usize) -> Read<()> {
        let name = self.tape.add_text(&field.name);
        let start = self.input;
        let id = self.value(field.ty, name, depth)?;
        if field.is_collection && self.tape.datum(id) == Datum::Null {
            self.tape.declare(id, Declared::NullCollection);
        } else if let Some((branch, default)) = &field.default
            && is_default(start, &self.schema.types[*branch].kind, default)?
        {
            self.tape.declare(id, Declared::Default);
        }
        for alias in &field.aliases {
            let alias = self.tape.add_text(alias);
            self.tape.push(alias, Datum::Alias(id))?;
        }
        Ok(())
    }

    fn string(&mut self) -> Read<Span> {
        Ok(self.tape.add_text(str::from_utf8(self.input.sized()?).map_err(|_| "a string that is not UTF-8")?))
    }

    fn choice<'c, T>(&mut self, choices: &'c [T]) -> Option<&'c T> {
        choices.get(usize::try_from(self.input.zigzag().ok()?).ok()?)
    }
}

/// Whether the input starts with a union's default, which belongs to its first branch. Only scalars are compared.
fn is_default(mut input: Cursor<'_>, first_branch: &Kind, default: &Json) -> Read<bool> {
    if input.zigzag()? != 0 {
        return Ok(false);
    }
    Ok(match (first_branch, default) {
        (Kind::Boolean, Json::Bool(default)) => input.array()? == [u8::from(*default)],
        (Kind::Integer, _) => Some(input.zigzag()?) == default.as_i64(),
        (Kind::Float, _) => Some(f32::from_le_bytes(input.array()?)) == default.as_f64().map(|wide| wide as f32),
        (Kind::Double, _) => Some(f64::from_le_bytes(input.array()?)) == default.as_f64(),
        (Kind::String, Json::String(default)) => input.sized()? == default.as_bytes(),
        // A schema has one character for each byte.
        (Kind::Bytes, Json::String(default)) => input.sized()?.iter().map(|byte| char::from(*byte)).eq(default.chars()),
        _ => false,
    })
}
