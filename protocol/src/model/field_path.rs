//! Paths to the fields of a Kafka record.
//!
//! ```text
//! price.amount   items[0].id   attributes["net.weight"]     in the record's value
//! $key   $key.id   $timestamp   $headers["trace-id"]        in its other parts
//! ```

use crate::wire::codec::DecodeError;

/// Maximum length of a path.
pub const PATH_BYTES_MAX: usize = 256;

/// The part of a record in which a path starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathRoot {
    /// The value; for Debezium, the row in it. Written as `$value`, or left out.
    Value,
    /// The key.
    Key,
    /// The timestamp. No steps follow.
    Timestamp,
    /// The headers. One name follows.
    Headers,
}

/// One step of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathStep {
    /// A field of an object.
    Field(String),
    /// An item of an array, counted from 0.
    Index(usize),
}

/// A parsed path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldPath {
    /// Where it starts.
    pub root: PathRoot,
    /// The steps from there.
    pub steps: Vec<PathStep>,
}

impl FieldPath {
    /// Parses a path.
    ///
    /// # Errors
    /// If the text is not a path.
    pub fn parse(text: &str) -> Result<Self, DecodeError> {
        if text.len() > PATH_BYTES_MAX {
            return Err(DecodeError::invalid(
                "the length of a field path",
                text.len(),
                format!("up to {PATH_BYTES_MAX}"),
            ));
        }
        parse(text).ok_or_else(|| {
            let allowed =
                r#"a path such as price.amount, items[0].id, ["a.b"], $key, $key.id, $timestamp or $headers.NAME"#;
            DecodeError::invalid("a field path", format!("{text:?}"), allowed)
        })
    }
}

fn parse(text: &str) -> Option<FieldPath> {
    let (first, mut rest) = split_name(text);
    let mut steps = Vec::new();
    let root = match first {
        "$key" => PathRoot::Key,
        "$timestamp" => PathRoot::Timestamp,
        "$headers" => PathRoot::Headers,
        // `$` as in JSONPath.
        "$value" | "$" => PathRoot::Value,
        "" if rest.starts_with('[') => PathRoot::Value,
        name if name.is_empty() || name.starts_with('$') => return None,
        name => {
            steps.push(PathStep::Field(name.to_owned()));
            PathRoot::Value
        }
    };
    while !rest.is_empty() {
        let (step, after) = parse_step(rest)?;
        steps.push(step);
        rest = after;
    }
    match (root, steps.as_slice()) {
        (PathRoot::Value | PathRoot::Key, _)
        | (PathRoot::Timestamp, [])
        | (PathRoot::Headers, [PathStep::Field(_)]) => Some(FieldPath { root, steps }),
        _ => None,
    }
}

fn parse_step(text: &str) -> Option<(PathStep, &str)> {
    if let Some((name, rest)) = text.strip_prefix('.').map(split_name) {
        return (!name.is_empty()).then(|| (PathStep::Field(name.to_owned()), rest));
    }
    for (open, close) in [("[\"", "\"]"), ("['", "']")] {
        if let Some(quoted) = text.strip_prefix(open) {
            return quoted.split_once(close).map(|(name, rest)| (PathStep::Field(name.to_owned()), rest));
        }
    }
    let (digits, rest) = text.strip_prefix('[')?.split_once(']')?;
    Some((PathStep::Index(digits.parse().ok()?), rest))
}

fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(['.', '[']).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn field(name: &str) -> PathStep {
        PathStep::Field(name.to_owned())
    }

    #[test]
    fn paths_name_fields_items_and_record_parts() {
        for (text, root, steps) in [
            ("unit price", PathRoot::Value, vec![field("unit price")]),
            ("$.items[2].id", PathRoot::Value, vec![field("items"), PathStep::Index(2), field("id")]),
            (r#"["a.b"]['$c']"#, PathRoot::Value, vec![field("a.b"), field("$c")]),
            ("$key", PathRoot::Key, vec![]),
            ("$key.id", PathRoot::Key, vec![field("id")]),
            ("$timestamp", PathRoot::Timestamp, vec![]),
            ("$headers.trace-id", PathRoot::Headers, vec![field("trace-id")]),
        ] {
            assert_eq!(FieldPath::parse(text).unwrap(), FieldPath { root, steps }, "{text}");
        }
    }

    #[test]
    fn malformed_paths_are_rejected() {
        for text in ["", ".a", "a.", "a..b", "a[", "a[-1]", "a[0]b", "$offset", "$timestamp.x", "$headers", "a[\"b]"] {
            assert!(FieldPath::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn no_text_panics(text in r#"[a$é0.\[\]"']{0,12}"#) {
            _ = FieldPath::parse(&text);
        }
    }
}
