//! A YAML tree in which every node has its position, so that errors found after parsing can point to it.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{Location, NonFiniteFloatPolicy, Spanned};

/// A line and column in the parsed text, starting at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub line: usize,
    pub column: usize,
}

impl From<Location> for Position {
    fn from(location: Location) -> Self {
        Self { line: location.line() as usize, column: location.column() as usize }
    }
}

/// A YAML value with its position.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Node {
    /// Where it starts.
    pub position: Position,
    /// Its value.
    pub content: Content,
}

/// The value of a node.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Content {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    /// The keys, their positions and their values, in document order.
    Mapping(Vec<(String, Position, Node)>),
}

impl Node {
    /// Parses a single YAML document, unless it has more nodes or bytes of scalars once its aliases are expanded.
    pub fn parse(text: &str, nodes_max: usize, bytes_max: usize) -> Result<Self, serde_saphyr::Error> {
        let budget = serde_saphyr::budget! { max_nodes: nodes_max, max_total_scalar_bytes: bytes_max };
        // Only `true` and `false` are booleans, because a feature may be called `no`. Source snippets are omitted,
        // because one in every message would make a list of errors hard to read.
        let options = serde_saphyr::options! {
            strict_booleans: true,
            with_snippet: false,
            budget: budget,
            non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        };
        serde_saphyr::from_str_with_options(text, options)
    }

    /// The first literal such as `1e999`, which the parser reads like `.inf`. `lines` are those of the parsed text.
    pub fn find_overflow(&self, lines: &[&str]) -> Option<Position> {
        match &self.content {
            Content::Float(number) if number.is_infinite() => {
                let Position { line, column } = self.position;
                let mut literal = lines.get(line.checked_sub(1)?)?.chars().skip(column.saturating_sub(1));
                let first = literal.find(|character| !"+-.".contains(*character))?;
                first.is_ascii_digit().then_some(self.position)
            }
            Content::List(items) => items.iter().find_map(|item| item.find_overflow(lines)),
            Content::Mapping(fields) => fields.iter().find_map(|(_, _, value)| value.find_overflow(lines)),
            _ => None,
        }
    }

    /// Describes the value for an error message.
    pub fn describe(&self) -> String {
        match &self.content {
            Content::Null => "nothing".into(),
            Content::Bool(v) => format!("the boolean {v}"),
            Content::Integer(v) => format!("the number {v}"),
            Content::Float(v) => format!("the number {v}"),
            Content::Text(v) => format!("the string {v:?}"),
            Content::List(v) => format!("a list of {} items", v.len()),
            Content::Mapping(v) => format!("a mapping of {} fields", v.len()),
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let spanned = Spanned::<Content>::deserialize(deserializer)?;
        Ok(Self { position: spanned.referenced.into(), content: spanned.value })
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ContentVisitor)
    }
}

struct ContentVisitor;

impl<'de> Visitor<'de> for ContentVisitor {
    type Value = Content;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value, a list or a mapping")
    }
    fn visit_unit<E: Error>(self) -> Result<Content, E> {
        Ok(Content::Null)
    }
    fn visit_none<E: Error>(self) -> Result<Content, E> {
        Ok(Content::Null)
    }
    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Content, D::Error> {
        deserializer.deserialize_any(self)
    }
    fn visit_bool<E: Error>(self, v: bool) -> Result<Content, E> {
        Ok(Content::Bool(v))
    }
    fn visit_i64<E: Error>(self, v: i64) -> Result<Content, E> {
        Ok(Content::Integer(v.into()))
    }
    fn visit_u64<E: Error>(self, v: u64) -> Result<Content, E> {
        Ok(Content::Integer(v.into()))
    }
    fn visit_i128<E: Error>(self, v: i128) -> Result<Content, E> {
        Ok(Content::Integer(v))
    }
    fn visit_u128<E: Error>(self, v: u128) -> Result<Content, E> {
        Ok(i128::try_from(v).map_or(Content::Float(v as f64), Content::Integer))
    }
    fn visit_f64<E: Error>(self, v: f64) -> Result<Content, E> {
        Ok(Content::Float(v))
    }
    fn visit_str<E: Error>(self, v: &str) -> Result<Content, E> {
        Ok(Content::Text(v.to_owned()))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Content, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element()? {
            items.push(item);
        }
        Ok(Content::List(items))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Content, A::Error> {
        let mut fields = Vec::new();
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            fields.push((key.value, key.referenced.into(), map.next_value()?));
        }
        Ok(Content::Mapping(fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_beyond_i128_is_a_float() {
        assert_eq!(Node::parse(&format!("2{:038}", 0), 10, 100).unwrap().content, Content::Float(2e38));
    }

    #[test]
    fn every_part_knows_its_line() {
        let text = "# note\nkind: x\nlist:\n  - {a: 1,\n     b: no}\n  - 2.5\nempty:\nflag: true\n";
        let node = Node::parse(text, 100, 100).unwrap();
        let Content::Mapping(fields) = &node.content else { panic!("{node:?}") };
        let lines: Vec<_> = fields.iter().map(|(name, position, _)| (name.as_str(), position.line)).collect();
        assert_eq!(lines, [("kind", 2), ("list", 3), ("empty", 7), ("flag", 8)]);
        let Content::List(items) = &fields[1].2.content else { panic!("{node:?}") };
        let Content::Mapping(inner) = &items[0].content else { panic!("{node:?}") };
        assert_eq!(inner[1].2, Node { position: Position { line: 5, column: 9 }, content: Content::Text("no".into()) });
        assert_eq!(items[1], Node { position: Position { line: 6, column: 5 }, content: Content::Float(2.5) });
        assert_eq!(fields[2].2.content, Content::Null);
        assert_eq!(fields[3].2.content, Content::Bool(true));
    }
}
