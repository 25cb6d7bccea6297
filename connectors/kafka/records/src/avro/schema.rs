//! Parses Avro schemas.

use std::collections::HashMap;

use serde_json::Value as Json;
use stoa_protocol::Unit;

use crate::connect::Logical;
use crate::render::shown;

/// The position of a type in its schema.
pub(super) type TypeId = usize;

/// A parsed schema. Types refer to each other by position, since they can be recursive.
#[derive(Debug)]
pub struct AvroSchema {
    pub(super) types: Vec<Type>,
    pub(super) root: TypeId,
}

#[derive(Debug)]
pub(super) struct Type {
    pub kind: Kind,
    pub logical: Option<Logical>,
    /// The full name of a record, enum or fixed, and otherwise the name of the kind.
    pub name: String,
}

#[derive(Debug)]
pub(super) enum Kind {
    Null,
    Boolean,
    /// An int or a long.
    Integer,
    Float,
    Double,
    Bytes,
    String,
    Fixed(usize),
    Enum(Vec<String>),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Vec<Field>),
    /// Bytes that contain a datum of this type.
    Nested(TypeId),
}

#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    pub aliases: Vec<String>,
    pub ty: TypeId,
    /// The default of a nullable field, unless it is null, with the type of the union's first branch.
    pub default: Option<(TypeId, Json)>,
    /// Whether it is a nullable array or record, and has no logical type.
    pub is_collection: bool,
}

impl AvroSchema {
    /// `references` define named types that the schema uses; each may use those before it.
    pub fn parse(text: &str, references: &[&str]) -> Result<Self, String> {
        let mut parser = Parser::default();
        let mut parse = |text: &str| {
            let json = serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))?;
            parser.parse(&json, "")
        };
        for reference in references {
            parse(reference)?;
        }
        let root = parse(text)?;
        Ok(Self { types: parser.types, root })
    }

    /// The schema by which Hopsworks writes rows of this one: each array, map and struct is nested in nullable bytes.
    pub fn with_nested_complex_fields(mut self) -> Result<Self, String> {
        let Kind::Record(fields) = &self.types[self.root].kind else { return Err("it is not a record".to_owned()) };
        let is_complex = |ty: &TypeId| matches!(self.types[*ty].kind, Kind::Array(_) | Kind::Map(_) | Kind::Record(_));
        let complex = fields.iter().enumerate().filter(|(_, field)| match &self.types[field.ty].kind {
            // More than one type besides null is a UNIONTYPE.
            Kind::Union(branches) => branches.len() > 2 || branches.iter().any(is_complex),
            _ => is_complex(&field.ty),
        });
        for (at, ty) in complex.map(|(at, field)| (at, field.ty)).collect::<Vec<_>>() {
            let null = self.types.len();
            let kinds = [Kind::Null, Kind::Nested(ty), Kind::Union(vec![null, null + 1])];
            self.types.extend(kinds.map(|kind| Type { kind, logical: None, name: String::new() }));
            if let Kind::Record(fields) = &mut self.types[self.root].kind {
                fields[at].ty = null + 2;
            }
        }
        Ok(self)
    }
}

/// Its recursion is bounded by the 128 levels that `serde_json` parses.
#[derive(Default)]
struct Parser {
    types: Vec<Type>,
    named: HashMap<String, TypeId>,
}

impl Parser {
    fn parse(&mut self, json: &Json, namespace: &str) -> Result<TypeId, String> {
        if let Json::Array(branches) = json {
            let branches = branches.iter().map(|branch| self.parse(branch, namespace)).collect::<Result<_, _>>()?;
            return Ok(self.add(Kind::Union(branches), None, "union"));
        }
        let name = match (json, &json["type"]) {
            (Json::String(name), _) | (_, Json::String(name)) => name.as_str(),
            (_, Json::Null) => return Err("a type is missing".to_owned()),
            (_, inner) => return self.parse(inner, namespace),
        };
        let kind = match name {
            "null" => Kind::Null,
            "boolean" => Kind::Boolean,
            "int" | "long" => Kind::Integer,
            "float" => Kind::Float,
            "double" => Kind::Double,
            "bytes" => Kind::Bytes,
            "string" => Kind::String,
            "array" => Kind::Array(self.parse(&json["items"], namespace)?),
            "map" => Kind::Map(self.parse(&json["values"], namespace)?),
            "record" | "error" | "enum" | "fixed" if json.is_object() => return self.define(name, json, namespace),
            _ => {
                let known = self.named.get(&full_name(name, namespace)).or_else(|| self.named.get(name));
                return known.copied().ok_or_else(|| format!("the type {} is not defined", shown(name)));
            }
        };
        Ok(self.add(kind, logical(json), name))
    }

    fn define(&mut self, kind: &str, json: &Json, namespace: &str) -> Result<TypeId, String> {
        let name = json["name"].as_str().ok_or_else(|| format!("a {kind} has no name"))?;
        let name = full_name(name, json["namespace"].as_str().unwrap_or(namespace));
        if name.len() > NAME_BYTES_MAX {
            return Err(format!("the name {} is longer than {NAME_BYTES_MAX} bytes", shown(&name)));
        }
        let lacks = |what| format!("the {kind} {} has no valid `{what}`", shown(&name));
        // It is registered before its fields, which may refer to it.
        let id = self.add(Kind::Null, logical(json).or_else(|| Logical::named(&name, None)), &name);
        self.named.insert(name.clone(), id);
        self.types[id].kind = match kind {
            "fixed" => Kind::Fixed(json["size"].as_u64().ok_or_else(|| lacks("size"))? as usize),
            "enum" => Kind::Enum(strings(&json["symbols"]).ok_or_else(|| lacks("symbols"))?),
            _ => {
                let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
                let fields =
                    json["fields"].as_array().ok_or_else(|| lacks("fields"))?.iter().map(|field| {
                        self.field(field["name"].as_str().ok_or_else(|| lacks("fields"))?, field, namespace)
                    });
                Kind::Record(fields.collect::<Result<_, String>>()?)
            }
        };
        Ok(id)
    }

    fn field(&mut self, name: &str, json: &Json, namespace: &str) -> Result<Field, String> {
        let ty = self.parse(&json["type"], namespace)?;
        let is_null = |branch: &TypeId| matches!(self.types[*branch].kind, Kind::Null);
        let branches = match &self.types[ty].kind {
            Kind::Union(branches) if branches.iter().any(is_null) => branches.as_slice(),
            _ => &[],
        };
        let is_collection = |branch: &TypeId| {
            matches!(self.types[*branch], Type { kind: Kind::Array(_) | Kind::Record(_), logical: None, .. })
        };
        let default = Some(json["default"].clone()).filter(|default| !default.is_null());
        Ok(Field {
            name: name.to_owned(),
            aliases: strings(&json["aliases"]).unwrap_or_default(),
            ty,
            default: branches.first().copied().zip(default),
            is_collection: branches.iter().any(is_collection),
        })
    }

    fn add(&mut self, kind: Kind, logical: Option<Logical>, name: &str) -> TypeId {
        self.types.push(Type { kind, logical, name: name.to_owned() });
        self.types.len() - 1
    }
}

/// Bytes of a full name. Each type in a namespace has a copy of it.
const NAME_BYTES_MAX: usize = 1_024;

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") }
}

fn strings(json: &Json) -> Option<Vec<String>> {
    json.as_array()?.iter().map(|item| item.as_str().map(str::to_owned)).collect()
}

/// An unknown logical type is read as its underlying type, as the specification requires.
fn logical(json: &Json) -> Option<Logical> {
    let number = |json: &Json| json.as_i64().and_then(|n| n.try_into().ok()).or_else(|| json.as_str()?.parse().ok());
    Some(match json["logicalType"].as_str().unwrap_or_default().trim_start_matches("local-") {
        "decimal" => Logical::Decimal { scale: number(&json["scale"]).unwrap_or(0) },
        "date" => Logical::Date,
        "timestamp-millis" => Logical::Timestamp(Unit::Millis),
        "timestamp-micros" => Logical::Timestamp(Unit::Micros),
        "timestamp-nanos" => Logical::Timestamp(Unit::Nanos),
        "uuid" => Logical::Uuid,
        _ => Logical::named(json["connect.name"].as_str()?, number(&json["connect.parameters"]["scale"]))?,
    })
}
