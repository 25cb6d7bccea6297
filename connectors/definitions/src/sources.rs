//! The fields of a Kafka source.

use stoa_files::parse_value;
use stoa_protocol::about::FullName;
use stoa_protocol::extension::field_names;
use stoa_protocol::listing::ItemKind;
use stoa_protocol::source::{DeleteMarker, Deletes, KeyFormat, RecordFormat, SourceDefinition, StartPosition};
use stoa_protocol::source_shape::Computed;
use stoa_protocol::{DecodeError, FeatureType, Value};

use super::fields::{Diagnostics, Fields};
use super::node::{Content, Node};

const KNOWN: [&str; 16] = [
    "kind",
    "project",
    "name",
    "description",
    "topic",
    "format",
    "group",
    "key_format",
    "schema",
    "message",
    "fields",
    "event_time",
    "start",
    "deletes",
    "dead_letter_topic",
    "hopsworks_group_id",
];
/// Prefixes of the connection settings that other systems put into such a definition.
const CONNECTION: [&str; 10] =
    ["broker", "bootstrap", "user", "password", "sasl", "ssl", "tls", "security", "schema_registry", "registry"];
const PATH: &str = "a field path, such as price.amount or $key";
const START: &str = "earliest, latest or a time such as 2027-03-01T12:00:00Z";

/// The microseconds of the years 1973 to 5138. Any other number except 0 is more likely to be in another unit.
const PLAUSIBLE_US: std::ops::Range<i64> = 10_i64.pow(14)..10_i64.pow(17);

/// Parses `earliest`, `latest`, a time, a date, which stands for its start in UTC, or microseconds since 1970.
///
/// # Errors
/// If the text is none of these.
pub fn parse_start(text: &str) -> Result<StartPosition, DecodeError> {
    let time = |text: &str| parse_value(FeatureType::Timestamp, text);
    match (text, time(text).or_else(|_| time(&format!("{text}T00:00:00Z")))) {
        ("earliest", _) => Ok(StartPosition::Earliest),
        ("latest", _) => Ok(StartPosition::Latest),
        _ if text.parse().is_ok_and(|number| number != 0 && !PLAUSIBLE_US.contains(&number)) => {
            Err(DecodeError::invalid("the position", format!("{text:?}"), START))
        }
        // Kafka gives negative timestamps other meanings.
        (_, Ok(Value::Timestamp(us @ 0..))) => Ok(StartPosition::Time(us)),
        _ => Err(DecodeError::invalid("the position", format!("{text:?}"), START)),
    }
}

pub(super) fn source(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Option<SourceDefinition> {
    let node = without_connection(diagnostics, node);
    let mut fields =
        Fields::of(diagnostics, &node, String::new(), &[&KNOWN[..], &field_names(ItemKind::Source)].concat())?;
    let project = fields.name("project", "the name of a project");
    let name = fields.name("name", "the name of a source");
    let description = fields.description();
    let topic = fields.text("topic", "the name of a Kafka topic");
    let group = group(&mut fields, project.as_deref());
    let format = choice(&mut fields, "format", &RecordFormat::ALL, RecordFormat::name);
    let key_format = match fields.has("key_format") {
        true => choice(&mut fields, "key_format", &KeyFormat::ALL, KeyFormat::name),
        false => Some(KeyFormat::Auto),
    };
    let schema = match fields.value("schema") {
        Some(node @ Node { content: Content::Mapping(_), .. }) => Some(Some(json(node))),
        _ => optional(&mut fields, "schema", "an Avro schema or the text of a .proto file"),
    };
    let message = optional(&mut fields, "message", "the name of a Protobuf message type");
    let paths = paths(&mut fields);
    let event_time = optional(&mut fields, "event_time", PATH);
    let start = fields.optional_text("start", START);
    let start = start.and_then(|text| fields.checked("start", parse_start(text.unwrap_or("earliest"))));
    let deletes = deletes(&mut fields);
    let dead_letter_topic = optional(&mut fields, "dead_letter_topic", "the name of a Kafka topic");
    let hopsworks_group_id = hopsworks_group_id(&mut fields);
    let source = SourceDefinition {
        project: project?,
        name: name?,
        description: description?,
        topic: topic?.to_owned(),
        group: group?,
        format: format?,
        key_format: key_format?,
        schema: schema?,
        message: message?,
        fields: paths?,
        event_time: event_time?,
        start: start?,
        deletes: deletes?,
        dead_letter_topic: dead_letter_topic?,
        hopsworks_group_id: hopsworks_group_id?,
    };
    match source.check() {
        Ok(()) => Some(source),
        Err((option, error)) => fields.checked(option, Err(error)),
    }
}

/// Reports connection settings without their values, and returns the other fields.
fn without_connection(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Node {
    let mut rest = node.clone();
    if let Content::Mapping(fields) = &mut rest.content {
        fields.retain(|(name, position, _)| {
            let is_connection = CONNECTION.iter().any(|prefix| name.replace(['.', '-'], "_").starts_with(prefix));
            if is_connection {
                let expected = "connection settings are options of `stoa ingest`";
                diagnostics.add(*position, name, "the catalog holds no addresses or secrets", expected);
            }
            !is_connection
        });
    }
    rest
}

fn group(fields: &mut Fields<'_, '_, '_>, project: Option<&str>) -> Option<FullName> {
    let text = fields.text("group", "a feature group, such as shop/prices@1")?;
    let name = if text.contains('/') { text.to_owned() } else { format!("{}/{text}", project?) };
    fields.checked("group", FullName::parse("the feature group", &name))
}

fn choice<T: Copy>(fields: &mut Fields<'_, '_, '_>, field: &str, all: &[T], name: fn(T) -> &'static str) -> Option<T> {
    let expected = format!("one of {}", all.iter().copied().map(name).collect::<Vec<_>>().join(", "));
    let text = fields.text(field, &expected)?;
    let found = all.iter().copied().find(|one| name(*one) == text);
    fields.checked(field, found.ok_or_else(|| DecodeError::invalid("the format", format!("{text:?}"), expected)))
}

fn optional(fields: &mut Fields<'_, '_, '_>, name: &str, expected: &str) -> Option<Option<String>> {
    fields.optional_text(name, expected).map(|text| text.map(str::to_owned))
}

fn paths(fields: &mut Fields<'_, '_, '_>) -> Option<Vec<(String, String)>> {
    let Some(node) = fields.value("fields") else { return Some(Vec::new()) };
    let Content::Mapping(columns) = &node.content else {
        return fields.unexpected("fields", node, "a mapping from columns to paths, such as {price: offer.amount}");
    };
    let mut fields = Fields::known(fields.diagnostics, node, "fields".into())?;
    let paths = columns.iter().map(|(column, _, _)| {
        let path = fields.text(column, PATH)?;
        let parsed = stoa_protocol::field_path::FieldPath::parse(path);
        if parsed.is_err() && path.contains("[*]") {
            let expected = "for one row per element, set `explode: items` and use paths such as items.sku";
            fields.error(column, "a path cannot have a wildcard", expected);
            return None;
        }
        fields.checked(column, parsed)?;
        Some((column.clone(), path.to_owned()))
    });
    // Collected twice, so that the first error does not hide the others.
    paths.collect::<Vec<_>>().into_iter().collect()
}

pub(super) fn computed(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<Computed> {
    let node = fields.value(name)?;
    let Content::Mapping(columns) = &node.content else {
        return fields.unexpected(name, node, "a mapping from columns to expressions, such as {total: price * qty}");
    };
    let mut fields = Fields::known(fields.diagnostics, node, name.into())?;
    let columns = columns.iter().filter_map(|(column, _, value)| {
        let text = match value.content {
            Content::Null | Content::Bool(_) | Content::Integer(_) => json(value),
            // YAML has already rounded an unquoted fraction to a float.
            _ => fields.text(column, "an expression in quotes, such as \"0.19\" or \"price * qty\"")?.to_owned(),
        };
        Some((column.clone(), text))
    });
    Some(Computed::new(columns.collect())).filter(|computed| !computed.columns.is_empty())
}

/// For every other option a YAML null selects the default. Here it could also mean the opposite, so it is refused.
pub(super) fn absent_is_null(fields: &mut Fields<'_, '_, '_>, name: &str) -> bool {
    let Some(node) = fields.find(name) else { return false };
    match &node.content {
        Content::Text(text) if text == "null" => return true,
        Content::Text(text) if text == "keep" => {}
        _ => fields.error(name, format!("found {}", node.describe()), "expected keep, or \"null\" in quotes"),
    }
    false
}

fn deletes(fields: &mut Fields<'_, '_, '_>) -> Option<Deletes> {
    let Some(node) = fields.value("deletes") else { return Some(Deletes::Tombstones) };
    match &node.content {
        Content::Text(text) if text == "tombstones" => Some(Deletes::Tombstones),
        Content::Text(text) if text == "ignore" => Some(Deletes::Ignore),
        Content::Mapping(_) => {
            let mut fields = Fields::of(fields.diagnostics, node, "deletes".into(), &["field", "equals"])?;
            let field = fields.text("field", PATH);
            let equals = match fields.value("equals").map(|node| &node.content) {
                Some(Content::Bool(value)) => value.to_string(),
                Some(Content::Integer(value)) => value.to_string(),
                _ => fields.text("equals", "a string, an integer or a boolean")?.to_owned(),
            };
            Some(Deletes::When(DeleteMarker { field: field?.to_owned(), equals }))
        }
        _ => fields.unexpected("deletes", node, "tombstones, ignore or {field: PATH, equals: VALUE}"),
    }
}

fn hopsworks_group_id(fields: &mut Fields<'_, '_, '_>) -> Option<Option<u64>> {
    let Some(node) = fields.value("hopsworks_group_id") else { return Some(None) };
    if let Content::Integer(id) = node.content
        && let Ok(id) = u64::try_from(id)
    {
        return Some(Some(id));
    }
    fields.unexpected("hopsworks_group_id", node, "the ID of a Hopsworks feature group")
}

/// A YAML value as JSON, with keys in their original order.
fn json(node: &Node) -> String {
    let string = |text: &str| serde_json::Value::from(text).to_string();
    match &node.content {
        Content::Null => "null".into(),
        Content::Bool(value) => value.to_string(),
        Content::Integer(value) => value.to_string(),
        // JSON has no such numbers, and Avro spells them as strings.
        Content::Float(value) if value.is_nan() => string("NaN"),
        Content::Float(f64::INFINITY) => string("Infinity"),
        Content::Float(f64::NEG_INFINITY) => string("-Infinity"),
        Content::Float(value) => serde_json::Value::from(*value).to_string(),
        Content::Text(text) => string(text),
        Content::List(items) => format!("[{}]", items.iter().map(json).collect::<Vec<_>>().join(",")),
        Content::Mapping(fields) => {
            let fields = fields.iter().map(|(name, _, value)| format!("{}:{}", string(name), json(value)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
        }
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::catalog::Definition;

    use super::*;
    use crate::parse_definitions;

    fn parse(more: &str) -> Result<SourceDefinition, String> {
        let text = format!("kind: source\nproject: shop\nname: s\ntopic: t\nformat: avro\ngroup: shop/g@1\n{more}");
        match parse_definitions("x", &text).map_err(|errors| errors.to_string())?.as_slice() {
            [Definition::Source(source)] => Ok(source.clone()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn options_have_defaults_and_a_schema_may_be_a_mapping() {
        let group = FullName::parse("", "shop/g@1").unwrap();
        assert_eq!(parse(""), Ok(SourceDefinition::new("s", "t", RecordFormat::Avro, group)));
        let source =
            parse("schema: {type: record, fields: [{type: ['null', int], default: null}]}\nstart: 1970-01-02").unwrap();
        assert_eq!(source.schema.unwrap(), r#"{"type":"record","fields":[{"type":["null","int"],"default":null}]}"#);
        assert_eq!(source.start, StartPosition::Time(86_400_000_000));
        let schema = parse("schema: {default: [.nan, .inf, -.inf]}").unwrap().schema;
        assert_eq!(schema.unwrap(), r#"{"default":["NaN","Infinity","-Infinity"]}"#);
    }

    #[test]
    fn errors_name_the_option_and_never_repeat_a_secret() {
        for (line, expected) in [
            (
                "sasl.password: hunter2",
                "sasl.password: the catalog holds no addresses or secrets; connection settings are options of `stoa ingest`",
            ),
            ("brokers: [hunter2]", "brokers: the catalog holds no"),
            ("schema-registry: hunter2", "schema-registry: the catalog holds no"),
            ("owner: me", "owner: unknown field"),
            ("key_format: avro", "key_format: the format is \"avro\"; expected one of auto, string"),
            ("start: soon", "start: the position is \"soon\"; expected earliest, latest or"),
            ("fields: [a]", "fields: found a list"),
            ("fields: {a: b..c}", "fields.a: a field path is"),
            ("deletes: {field: gone}", "deletes.equals: the field is missing"),
            ("message: M", "message: the format is avro; expected protobuf"),
            ("dead_letter_topic: t", "dead_letter_topic: the dead-letter topic is the source's own topic"),
        ] {
            let errors = parse(line).unwrap_err();
            assert!(errors.starts_with("x:7:") && errors.contains(expected) && !errors.contains("hunter2"), "{errors}");
        }
    }
}
