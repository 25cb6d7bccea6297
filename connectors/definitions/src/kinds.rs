//! The fields of each kind of definition.

use std::collections::BTreeSet;

use stoa_files::parse_value;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::{
    Definition, Entity, Feature, FeatureGroup, GrantDefinition, GroupDefinition, KeyColumn, OnExpired,
    ProjectDefinition, Ttl, parse_full_name,
};
use stoa_protocol::codec::check_column_name;
use stoa_protocol::extension::field_names;
use stoa_protocol::history::{HistoryDefinition, HistorySetting};
use stoa_protocol::limits::{
    COLUMN_NAME_BYTES_MAX, FEATURE_ALIASES_MAX, GROUP_FEATURES_MAX, KEY_COLUMNS_MAX, LATE_HORIZON_US_DEFAULT,
};
use stoa_protocol::listing::ItemKind;
use stoa_protocol::{FeatureType, KeyType, Storage, Unit, Value};

use super::about::{OF_ALL, OF_FEATURES, OF_GROUPS, OF_PROJECTS};
use super::aggregates::add_aggregates;
use super::fields::{Diagnostics, Fields};
use super::node::{Content, Node};
use super::sources::source;
use super::views::view;

const KINDS: &str = "project, entity, feature_group, grant, feature_view or source";

/// Parses the definition in a document. Returns `None` if it has errors, which go to `diagnostics`.
pub(super) fn definition(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Option<Definition> {
    let Content::Mapping(fields) = &node.content else {
        diagnostics.add(
            node.position,
            "",
            format!("the document is {}", node.describe()),
            "expected a mapping with `kind`",
        );
        return None;
    };
    let Some((_, _, kind)) = fields.iter().find(|(name, _, _)| name == "kind") else {
        diagnostics.add(node.position, "kind", "the field is missing", format!("expected {KINDS}"));
        return None;
    };
    let before = diagnostics.errors.len();
    let found = match &kind.content {
        Content::Text(kind) if kind == "project" => project(diagnostics, node).map(Definition::Project),
        Content::Text(kind) if kind == "entity" => entity(diagnostics, node).map(Definition::Entity),
        Content::Text(kind) if kind == "feature_group" => group(diagnostics, node).map(Definition::Group),
        Content::Text(kind) if kind == "grant" => grant(diagnostics, node).map(Definition::Grant),
        Content::Text(kind) if kind == "feature_view" => view(diagnostics, node),
        Content::Text(kind) if kind == "source" => source(diagnostics, node).map(Definition::Source),
        _ => {
            diagnostics.add(
                kind.position,
                "kind",
                format!("{} is not a valid kind", kind.describe()),
                format!("expected {KINDS}"),
            );
            None
        }
    };
    found.filter(|_| diagnostics.errors.len() == before)
}

fn project(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Option<ProjectDefinition> {
    let mut fields = Fields::of(
        diagnostics,
        node,
        String::new(),
        &[&["kind", "name", "description"], &OF_ALL[..], &OF_PROJECTS, &field_names(ItemKind::Project)].concat(),
    )?;
    let name = fields.name("name", "the name of a project");
    let description = fields.description();
    Some(ProjectDefinition { name: name?, description: description? })
}

fn entity(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Option<Entity> {
    let known = [&["kind", "name", "keys", "partition_by", "description"], &OF_ALL[..]].concat();
    let mut fields = Fields::of(diagnostics, node, String::new(), &known)?;
    let name = fields.name("name", "the name of an entity");
    let description = fields.description();
    let items = fields.list("keys", KEY_COLUMNS_MAX);
    let keys = items.and_then(|items| {
        let keys: Vec<_> =
            items.iter().enumerate().filter_map(|(at, item)| key_column(fields.diagnostics, at, item)).collect();
        (keys.len() == items.len()).then_some(keys)
    });
    let prefix = match fields.has("partition_by") {
        true => fields.names("partition_by", "the name of a key column", KEY_COLUMNS_MAX).map(Some),
        false => Some(None),
    };
    let (keys, prefix) = (keys?, prefix?);
    let names: Vec<&str> = keys.iter().map(|key| key.name.as_str()).collect();
    let partition_by = match prefix {
        None => keys.len(),
        Some(prefix) if names.starts_with(&prefix.iter().map(String::as_str).collect::<Vec<_>>()) => prefix.len(),
        Some(prefix) => {
            let problem = format!("[{}] is not a prefix of the key columns", prefix.join(", "));
            fields.error(
                "partition_by",
                problem,
                format!("expected the leading columns of [{}], in this order", names.join(", ")),
            );
            return None;
        }
    };
    let entity = Entity { name: name?, keys, partition_by: partition_by as u16, description: description? };
    fields.checked("keys", entity.check())?;
    Some(entity)
}

fn key_column(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<KeyColumn> {
    let mut fields = Fields::of(diagnostics, node, format!("keys[{at}]"), &["name", "type"])?;
    let name = fields.column_name("the name of a key column");
    let text = fields.text("type", "Bool, Int8, Int16, Int32, Int64, String, Date, Timestamp or Binary");
    let ty = text.and_then(|text| fields.checked("type", KeyType::parse(text)));
    Some(KeyColumn { name: name?, ty: ty? })
}

fn group(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Option<GroupDefinition> {
    let known = [
        "kind",
        "project",
        "name",
        "version",
        "description",
        "entity",
        "event_time",
        "ttl",
        "on_expired",
        "late_horizon",
        "history",
        "features",
        "aggregates",
        "event_id",
    ];
    let known = [&known[..], &OF_ALL, &OF_GROUPS, &field_names(ItemKind::Group)].concat();
    let mut fields = Fields::of(diagnostics, node, String::new(), &known)?;
    let project = fields.name("project", "the name of a project");
    let name = fields.name("name", "the name of a feature group");
    let version = fields.version();
    let description = fields.description();
    let entity = fields.name("entity", "the name of an entity");
    let event_time = event_time(&mut fields);
    let ttl = ttl(&mut fields);
    let late_horizon_us = late_horizon(&mut fields);
    let items = fields.list("features", GROUP_FEATURES_MAX);
    let features = items.and_then(|items| {
        let mut features: Vec<Feature> = Vec::with_capacity(items.len());
        let mut names = BTreeSet::new();
        for (at, item) in items.iter().enumerate() {
            if let Some(feature) = feature(fields.diagnostics, at, item) {
                if !names.insert(feature.name.clone()) {
                    let problem = format!("{} is listed twice", feature.name);
                    fields.diagnostics.add(
                        item.position,
                        format!("features[{at}].name"),
                        problem,
                        "list each feature once",
                    );
                }
                features.push(feature);
            }
        }
        (features.len() == items.len()).then_some(features)
    });
    let (event_time, event_time_unit) = event_time?;
    let mut group = GroupDefinition {
        project: project?,
        name: name?,
        version: version?,
        entity: entity?,
        event_time,
        event_time_unit,
        ttl: ttl?,
        late_horizon_us: late_horizon_us?,
        features: features?,
        description: description?,
    };
    add_aggregates(&mut fields, &mut group)?;
    fields.checked("features", check_group(&group))?;
    Some(group)
}

/// Parses the `history` field of a feature group. Returns `None` if it is omitted or has an error, which goes to
/// `diagnostics`.
pub(super) fn history(
    diagnostics: &mut Diagnostics<'_>,
    node: &Node,
    definition: &Definition,
) -> Option<HistoryDefinition> {
    let DefinitionId::Of(Subject::Group(group)) = definition.id() else { return None };
    let mut fields = Fields::known(diagnostics, node, String::new())?;
    let value = fields.value("history")?;
    let setting = match &value.content {
        Content::Bool(true) => Some(HistorySetting::On),
        Content::Bool(false) => Some(HistorySetting::Off),
        Content::Text(text) => parse_duration_us(text).map(HistorySetting::Retain).filter(|of| of.check().is_ok()),
        _ => None,
    };
    if setting.is_none() {
        let expected = "expected true, false, or a retention period from 1s to 36500d, such as 400d";
        fields.error("history", format!("found {}", value.describe()), expected);
    }
    Some(HistoryDefinition { group, setting: setting? })
}

/// Parses `event_time`, which is a column name, or a mapping with a column and its unit.
fn event_time(fields: &mut Fields<'_, '_, '_>) -> Option<(Option<String>, Option<Unit>)> {
    let expected = format!(
        "the name of the file column that holds the event time (up to {COLUMN_NAME_BYTES_MAX} bytes), \
         none, or {{column: ts, unit: ms}}"
    );
    if let Some(node @ Node { content: Content::Mapping(_), .. }) = fields.value("event_time") {
        let path = fields.path_of("event_time");
        let mut fields = Fields::of(fields.diagnostics, node, path, &["column", "unit"])?;
        let column = fields.text("column", "the name of a file column").and_then(|text| {
            fields.checked("column", check_column_name("the event time column", text)).map(|()| text.to_owned())
        });
        let unit = unit(&mut fields);
        return Some((Some(column?), unit?));
    }
    match fields.optional_text("event_time", &expected)? {
        None | Some("none") => Some((None, None)),
        Some(text) if check_column_name("", text).is_err() => {
            fields.error("event_time", format!("found the string {text:?}"), format!("expected {expected}"));
            None
        }
        Some(text) => Some((Some(text.to_owned()), None)),
    }
}

/// Parses the unit of numeric times in files. `Some(None)` means that the loader infers it.
fn unit(fields: &mut Fields<'_, '_, '_>) -> Option<Option<Unit>> {
    let expected = "s, ms, us or ns since 1970, or date for 20241231";
    let Some(text) = fields.optional_text("unit", expected)? else { return Some(None) };
    fields.checked("unit", Unit::parse(text)).map(Some)
}

fn ttl(fields: &mut Fields<'_, '_, '_>) -> Option<Option<Ttl>> {
    let expected = "an integer followed by s, m, h or d, from 1s to 3650d, such as 30d";
    let text = fields.optional_text("ttl", expected);
    let on_expired = on_expired(fields);
    let (text, on_expired) = (text?, on_expired?);
    let Some(text) = text else {
        if on_expired.is_some() {
            fields.error(
                "on_expired",
                "the feature group has no ttl, so rows never expire",
                "set a ttl or remove this field",
            );
            return None;
        }
        return Some(None);
    };
    let ttl = parse_duration_us(text).map(|after_us| Ttl { after_us, on_expired: on_expired.unwrap_or_default() });
    let ttl = ttl.filter(|ttl| ttl.check().is_ok());
    if ttl.is_none() {
        fields.error("ttl", format!("found the string {text:?}"), format!("expected {expected}"));
    }
    ttl.map(Some)
}

fn on_expired(fields: &mut Fields<'_, '_, '_>) -> Option<Option<OnExpired>> {
    let expected = "expire (an expired row has no values) or serve_last (it keeps its last values, marked as expired)";
    match fields.optional_text("on_expired", expected)? {
        None => Some(None),
        Some("expire") => Some(Some(OnExpired::Expire)),
        Some("serve_last") => Some(Some(OnExpired::ServeLast)),
        Some(text) => {
            fields.error("on_expired", format!("found the string {text:?}"), format!("expected {expected}"));
            None
        }
    }
}

fn late_horizon(fields: &mut Fields<'_, '_, '_>) -> Option<i64> {
    let expected = "an integer followed by s, m, h or d, such as 7d";
    let Some(text) = fields.optional_text("late_horizon", expected)? else { return Some(LATE_HORIZON_US_DEFAULT) };
    let parsed = parse_duration_us(text);
    if parsed.is_none() {
        fields.error("late_horizon", format!("found the string {text:?}"), format!("expected {expected}"));
    }
    parsed
}

/// `<number>(s|m|h|d)` in microseconds.
pub(super) fn parse_duration_us(text: &str) -> Option<i64> {
    let unit = text.chars().last()?;
    let seconds: i64 = match unit {
        's' => 1,
        'm' => 60,
        'h' => 3_600,
        'd' => 24 * 3_600,
        _ => return None,
    };
    let digits = &text[..text.len() - 1];
    if !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    digits.parse::<i64>().ok()?.checked_mul(seconds)?.checked_mul(1_000_000)
}

fn feature(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<Feature> {
    let known = [
        &["name", "type", "unit", "storage", "description", "aliases", "default", "dropped"],
        &OF_FEATURES[..],
        &super::freshness::OF_FEATURES,
    ]
    .concat();
    let mut fields = Fields::of(diagnostics, node, format!("features[{at}]"), &known)?;
    let name = fields.column_name("the name of a feature");
    let expected = "a feature type, such as Int32, String or \"FixedArray<Float32, 16>\"";
    let text = fields.text("type", expected);
    let ty = text.and_then(|text| fields.checked("type", FeatureType::parse(text)));
    let storage = storage(&mut fields, ty);
    let description = fields.description();
    let aliases = match fields.has("aliases") {
        true => fields.texts("aliases", FEATURE_ALIASES_MAX, |text| check_column_name("a feature alias", text)),
        false => Some(Vec::new()),
    };
    let dropped = fields.flag("dropped");
    let unit = unit(&mut fields);
    let (name, ty, storage) = (name?, ty?, storage?);
    let default = match fields.value("default") {
        None => None,
        Some(node) => match default_bytes(ty, storage, node) {
            Ok(bytes) => Some(bytes),
            Err(problem) => {
                fields.error("default", problem, format!("expected a value of type {ty}"));
                return None;
            }
        },
    };
    Some(Feature {
        storage,
        unit: unit?,
        description: description?,
        aliases: aliases?,
        default,
        dropped: dropped?,
        ..Feature::new(&name, ty)
    })
}

/// Parses a feature's reduced-precision storage, and checks it against the type if that is known.
fn storage(fields: &mut Fields<'_, '_, '_>, ty: Option<FeatureType>) -> Option<Option<Storage>> {
    let Some(text) = fields.optional_text("storage", "float16 or int8_scaled")? else { return Some(None) };
    let storage = fields.checked("storage", Storage::parse(text))?;
    ty.map_or(Some(()), |ty| fields.checked("storage", storage.check_type(ty)))?;
    Some(Some(storage))
}

/// Encodes a default value, which is written in the canonical text format, or as a YAML boolean, number or list.
fn default_bytes(ty: FeatureType, storage: Option<Storage>, node: &Node) -> Result<Vec<u8>, String> {
    let value = match (ty, &node.content) {
        // `parse_value` would read an empty string as null.
        (FeatureType::String, Content::Text(text)) => Value::String(text.clone()),
        (FeatureType::Binary, Content::Text(text)) if text.is_empty() => Value::Binary(Vec::new()),
        _ => {
            let text = as_text(node).ok_or_else(|| format!("found {}", node.describe()))?;
            if ty == FeatureType::Json && serde_json::from_str::<serde::de::IgnoredAny>(&text).is_err() {
                return Err(format!("{} is not valid JSON", node.describe()));
            }
            parse_value(ty, &text)?
        }
    };
    let mut bytes = Vec::new();
    if value == Value::Null {
        return Err(format!("found {}", node.describe()));
    }
    value.encode(ty, &mut bytes).map_err(|error| error.to_string())?;
    storage.map_or(Ok(()), |storage| storage.check(&bytes)).map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Converts a YAML value to the canonical text format.
fn as_text(node: &Node) -> Option<String> {
    Some(match &node.content {
        Content::Bool(v) => v.to_string(),
        Content::Integer(v) => v.to_string(),
        Content::Float(v) => v.to_string(),
        Content::Text(v) => v.clone(),
        Content::List(items) => {
            let json = |item: &Node| match &item.content {
                Content::Text(text) => Some(serde_json::Value::from(text.as_str()).to_string()),
                Content::List(_) => None,
                _ => as_text(item),
            };
            let items: Option<Vec<String>> = items.iter().map(json).collect();
            format!("[{}]", items?.join(","))
        }
        Content::Null | Content::Mapping(_) => return None,
    })
}

/// Runs the protocol's checks on a whole feature group, especially of its row size. The entity is defined elsewhere, so
/// this uses a placeholder whose key column collides with no feature.
fn check_group(group: &GroupDefinition) -> Result<(), stoa_protocol::DecodeError> {
    let key = (0..).map(|n| format!("key_{n}")).find(|key| group.features.iter().all(|f| !f.is_called(key)));
    let key = key.expect("the features are finitely many");
    let mut whole = FeatureGroup::simple(1, &group.name, &[(&key, KeyType::Int64)], &[]);
    whole.project.clone_from(&group.project);
    whole.version = group.version;
    whole.ttl = group.ttl;
    whole.late_horizon_us = group.late_horizon_us;
    whole.features.clone_from(&group.features);
    whole.check()
}

fn grant(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Option<GrantDefinition> {
    let mut fields = Fields::of(diagnostics, node, String::new(), &["kind", "project", "group", "features", "to"])?;
    let project = fields.name("project", "the name of a project");
    let expected = "name@version, such as household_profile@1";
    let text = fields.text("group", expected);
    let group = text.and_then(|text| {
        // The protocol parses only full names, but a grant has its project in a separate field, so use a placeholder.
        let parts = parse_full_name("a feature group", &format!("x/{text}")).ok();
        if parts.is_none() {
            fields.error("group", format!("found the string {text:?}"), format!("expected {expected}"));
        }
        parts
    });
    let features = fields.names("features", "the name of a feature", GROUP_FEATURES_MAX);
    let to = fields.name("to", "the name of a project");
    let (_, group, version) = group?;
    Some(GrantDefinition { project: project?, group, version, features: features?, to: to? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_a_number_and_a_unit() {
        assert_eq!(parse_duration_us("7d"), Some(LATE_HORIZON_US_DEFAULT));
        assert_eq!(parse_duration_us("90s"), Some(90_000_000));
        assert_eq!(parse_duration_us("0m"), Some(0));
        assert_eq!(parse_duration_us("2h"), Some(7_200_000_000));
        for wrong in ["", "d", "7", "7w", "-1d", "+1d", "7 d", "1.5h", "999999999999999999d", "7é"] {
            assert_eq!(parse_duration_us(wrong), None, "{wrong}");
        }
    }
}
