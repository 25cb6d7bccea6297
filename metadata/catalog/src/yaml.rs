//! Formats definitions as YAML documents. Parsing the output gives the same definitions.

use std::collections::BTreeMap;

use stoa_protocol::about::{About, DefinitionId};
use stoa_protocol::aggregate::{Aggregate, EventId, LIFETIME, Options, Variant, aggregates_of, writable_count};
use stoa_protocol::catalog::{
    Definition, Entity, Feature, GrantDefinition, GroupDefinition, OnExpired, ProjectDefinition, ViewDefinition,
    ViewEntity,
};
use stoa_protocol::extension::{Extended, Extension, Extensions};
use stoa_protocol::freshness::FeatureFreshness;
use stoa_protocol::history::HistorySetting;
use stoa_protocol::limits::LATE_HORIZON_US_DEFAULT;
use stoa_protocol::memory_quota::MemoryQuota;
use stoa_protocol::on_demand::OnDemand;
use stoa_protocol::source::{Deletes, KeyFormat, SourceDefinition, StartPosition};
use stoa_protocol::{Value, text};

/// The document of each definition. Annotations, history settings and locations are written into those of their
/// subjects.
pub fn write_documents(definitions: &[Definition]) -> Vec<(DefinitionId, String)> {
    let (mut annotations, mut histories, mut own) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    let mut locations = BTreeMap::new();
    for definition in definitions {
        let id = definition.id().document();
        match definition {
            Definition::About(about) => _ = annotations.insert(id, about),
            Definition::History(history) => _ = histories.insert(id, history.setting),
            Definition::Location(_) => _ = locations.insert(id, write_definition(definition, None)),
            _ => own.push((id, definition)),
        }
    }
    let write = |(id, definition)| {
        let text = write_document(definition, annotations.get(&id).copied(), histories.get(&id).copied());
        let text = text + locations.get(&id).map_or("", String::as_str);
        (id, text)
    };
    own.into_iter().map(write).collect()
}

/// As [`write_documents`], with extensions.
pub fn write_extended(definitions: &Extended<Vec<Definition>>) -> Vec<(DefinitionId, String)> {
    let mut documents = write_documents(&definitions.base);
    for (id, text) in &mut documents {
        if let DefinitionId::Of(subject) = id
            && let Some(extensions) = definitions.extensions.get(subject)
        {
            append_extensions(text, extensions);
        }
    }
    documents
}

/// The lines that extensions add to the end of a document.
pub fn write_extensions(extensions: &Extensions) -> String {
    let mut lines = String::new();
    append_extensions(&mut lines, extensions);
    lines
}

/// Adds extensions to a document. The memory quota is merged into the `quota` mapping.
pub fn append_extensions(document: &mut String, extensions: &Extensions) {
    const QUOTAS: &str = "\nquota: {";
    insert_freshness(document, extensions);
    for (name, json) in extensions.fields().filter(|(name, _)| name != FeatureFreshness::NAME) {
        let quota = MemoryQuota::bytes_of(extensions).filter(|_| name == MemoryQuota::NAME);
        match quota.map(|bytes| (format!("memory_mib: {}", bytes >> 20), document.find(QUOTAS))) {
            Some((field, Some(at))) if document[at + QUOTAS.len()..].starts_with('}') => {
                document.insert_str(at + QUOTAS.len(), &field);
            }
            Some((field, Some(at))) => document.insert_str(at + QUOTAS.len(), &(field + ", ")),
            Some((field, None)) => line(document, &name, &format!("{{{field}}}")),
            None => line(document, &name, &json_as_yaml(&json)),
        }
    }
}

/// Adds the freshness targets of features to their lines.
fn insert_freshness(document: &mut String, extensions: &Extensions) {
    for (name, (target_us, share)) in extensions.value::<FeatureFreshness>().ok().flatten().unwrap_or_default().targets
    {
        let start = document.find(&format!("\n  - {{name: {}, type: ", scalar(&name)));
        if let Some(end) = start.and_then(|start| Some(start + document[start..].find("}\n")?)) {
            let share = share.map(|share| format!(", freshness_share: {}", share.value())).unwrap_or_default();
            document.insert_str(end, &format!(", freshness: {}{share}", duration(target_us)));
        }
    }
}

/// One YAML document, without the `---` separator. `about` has the annotations of the definition's subject.
pub fn write_definition(definition: &Definition, about: Option<&About>) -> String {
    write_document(definition, about, None)
}

/// As [`write_definition`], with the history setting of a feature group.
pub fn write_document(definition: &Definition, about: Option<&About>, history: Option<HistorySetting>) -> String {
    let mut out = String::new();
    match definition {
        Definition::Project(ProjectDefinition { name, description }) => {
            line(&mut out, "kind", "project");
            line(&mut out, "name", &scalar(name));
            write_annotations(&mut out, description, about);
        }
        Definition::Entity(entity) => write_entity(&mut out, entity, about),
        Definition::Group(group) => write_group(&mut out, group, about, history),
        Definition::Grant(GrantDefinition { project, group, version, features, to }) => {
            line(&mut out, "kind", "grant");
            line(&mut out, "project", &scalar(project));
            line(&mut out, "group", &format!("{group}@{version}"));
            line(&mut out, "features", &list(features.iter().map(|name| scalar(name))));
            line(&mut out, "to", &scalar(to));
        }
        Definition::View(view) => write_view(&mut out, view, about),
        Definition::OnDemandView(of) => {
            write_view(&mut out, &of.view, about);
            write_on_demand(&mut out, &of.on_demand);
        }
        Definition::Source(source) => write_source(&mut out, source),
        Definition::About(about) => write_annotations(&mut out, "", Some(about)),
        Definition::History(history) => write_history(&mut out, history.setting),
        Definition::Location(location) => {
            line(&mut out, "cluster", &scalar(&location.cluster));
            if !location.mirrors.is_empty() {
                line(&mut out, "mirrors", &list(location.mirrors.iter().map(|name| scalar(name))));
            }
        }
    }
    out
}

fn write_entity(out: &mut String, entity: &Entity, about: Option<&About>) {
    line(out, "kind", "entity");
    line(out, "name", &scalar(&entity.name));
    write_annotations(out, &entity.description, about);
    let keys = entity.keys.iter().map(|key| format!("{{name: {}, type: {}}}", scalar(&key.name), key.ty));
    line(out, "keys", &list(keys));
    if usize::from(entity.partition_by) < entity.keys.len() {
        let first = entity.keys.iter().take(entity.partition_by.into()).map(|key| scalar(&key.name));
        line(out, "partition_by", &list(first));
    }
}

fn write_group(out: &mut String, group: &GroupDefinition, about: Option<&About>, history: Option<HistorySetting>) {
    line(out, "kind", "feature_group");
    full_name(out, &group.project, &group.name, group.version);
    write_annotations(out, &group.description, about);
    line(out, "entity", &scalar(&group.entity));
    match (&group.event_time, group.event_time_unit) {
        (Some(column), Some(unit)) => {
            line(out, "event_time", &format!("{{column: {}, unit: {unit}}}", scalar(column)));
        }
        // A bare `none` would mean that there is no event time.
        (Some(column), None) if column == "none" => line(out, "event_time", "{column: none}"),
        (Some(column), None) => line(out, "event_time", &scalar(column)),
        (None, _) => {}
    }
    if let Some(ttl) = group.ttl {
        line(out, "ttl", &duration(ttl.after_us));
        if ttl.on_expired == OnExpired::ServeLast {
            line(out, "on_expired", "serve_last");
        }
    }
    if group.late_horizon_us != LATE_HORIZON_US_DEFAULT {
        line(out, "late_horizon", &duration(group.late_horizon_us));
    }
    if let Some(history) = history {
        write_history(out, history);
    }
    let options = Options::of(&group.features);
    if let Some(id) = &options.event_id {
        line(out, "event_id", &write_event_id(id, &group.features));
    } else if group.features.iter().any(Feature::is_aggregate_state) {
        line(out, "event_id", "none");
    }
    out.push_str("features:\n");
    let (writable, aggregates) = (writable_count(&group.features), aggregates_of(&group.features));
    for (at, feature) in group.features.iter().enumerate().take(writable + aggregates.len()) {
        if at == writable {
            out.push_str("aggregates:\n");
        }
        let annotation =
            about.and_then(|about| about.features.iter().find(|annotation| annotation.name == feature.name));
        let mut fields = feature_fields(feature);
        if let Some(aggregate) = at.checked_sub(writable) {
            // An aggregate's function replaces the `type` field.
            fields[1] = write_aggregate_as(&aggregates[aggregate], options.variant(aggregate), &group.features);
        }
        if let Some(annotation) = annotation {
            fields.extend((!annotation.owner.is_empty()).then(|| format!("owner: {}", scalar(&annotation.owner))));
            let tags = || list(annotation.tags.iter().map(|tag| scalar(tag)));
            fields.extend((!annotation.tags.is_empty()).then(|| format!("tags: {}", tags())));
            fields.extend(annotation.personal.map(|personal| format!("personal: {personal}")));
        }
        *out += &format!("  - {{{}}}\n", fields.join(", "));
    }
}

fn write_history(out: &mut String, setting: HistorySetting) {
    let value = setting.retention_us().map_or_else(|| (setting == HistorySetting::On).to_string(), duration);
    line(out, "history", &value);
}

/// What an aggregate computes, as the fields of a YAML mapping.
pub fn write_aggregate(aggregate: &Aggregate, features: &[Feature]) -> String {
    write_aggregate_as(aggregate, None, features)
}

/// As [`write_aggregate`], for an aggregate that may have a variant.
pub fn write_aggregate_as(aggregate: &Aggregate, variant: Option<&Variant>, features: &[Feature]) -> String {
    let (function, limit, among) = aggregate.function.written_as(variant);
    let mut fields = vec![format!("function: {function}")];
    fields.extend(
        aggregate.of.and_then(|at| features.get(usize::from(at))).map(|of| format!("of: {}", scalar(&of.name))),
    );
    fields.extend(limit.map(|n| format!("limit: {n}")));
    fields.extend(among.map(|n| format!("among: {n}")));
    if let Some(Variant::Aligned(label)) = variant {
        fields.push(format!("align: {}", scalar(label)));
    }
    fields.push(format!("window: {}", write_period(aggregate.window_us)));
    fields.extend((!aggregate.is_lifetime()).then(|| format!("hop: {}", duration(aggregate.hop_us))));
    fields.extend(aggregate.filter.as_ref().map(|filter| format!("filter: {}", quoted(filter))));
    fields.join(", ")
}

/// The value of `event_id`. It omits a default horizon, which follows the windows when they are edited.
pub fn write_event_id(id: &EventId, features: &[Feature]) -> String {
    let columns = list(id.columns.iter().filter_map(|at| features.get(usize::from(*at))).map(|of| scalar(&of.name)));
    let default = EventId::new(id.columns.clone(), &aggregates_of(features));
    let horizon = (id.horizon_us != default.horizon_us).then(|| format!(", horizon: {}", write_period(id.horizon_us)));
    if *id == default {
        columns
    } else {
        format!("{{columns: {columns}{}, limit: {}}}", horizon.unwrap_or_default(), id.limit)
    }
}

/// A window or horizon.
pub fn write_period(us: i64) -> String {
    if us == LIFETIME { "lifetime".into() } else { duration(us) }
}

fn feature_fields(feature: &Feature) -> Vec<String> {
    let mut fields =
        vec![format!("name: {}", scalar(&feature.name)), format!("type: {}", scalar(&feature.ty.to_string()))];
    fields.extend(feature.unit.map(|unit| format!("unit: {unit}")));
    fields.extend(feature.storage.map(|storage| format!("storage: {storage}")));
    if !feature.aliases.is_empty() {
        fields.push(format!("aliases: {}", list(feature.aliases.iter().map(|alias| scalar(alias)))));
    }
    let default = feature.default.as_ref().and_then(|bytes| Value::decode(feature.ty, bytes).ok());
    fields.extend(default.map(|default| format!("default: {}", quoted(&text::value(feature.ty, &default)))));
    fields.extend(feature.dropped.then(|| "dropped: true".to_owned()));
    if !feature.description.is_empty() {
        fields.push(format!("description: {}", quoted(&feature.description)));
    }
    fields
}

fn write_view(out: &mut String, view: &ViewDefinition, about: Option<&About>) {
    line(out, "kind", "feature_view");
    full_name(out, &view.project, &view.name, view.version);
    write_annotations(out, &view.description, about);
    line(out, "entities", &list(view.entities.iter().map(write_view_entity)));
    out.push_str("features:\n");
    for feature in &view.features {
        let group = format!("{}/{}@{}", feature.project, feature.group, feature.version);
        let mut fields = vec![format!("group: {group}"), format!("feature: {}", scalar(&feature.feature))];
        fields.extend(feature.of.as_ref().map(|of| format!("of: {}", scalar(of))));
        fields.extend(feature.renamed_to().map(|alias| format!("as: {}", scalar(alias))));
        fields.extend(feature.is_hidden().then(|| "hidden: true".to_owned()));
        *out += &format!("  - {{{}}}\n", fields.join(", "));
    }
}

fn write_on_demand(out: &mut String, on_demand: &OnDemand) {
    let inputs = &on_demand.inputs;
    if !inputs.is_empty() {
        out.push_str("inputs:\n");
    }
    for input in inputs {
        *out += &format!("  - {{name: {}, type: {}}}\n", scalar(&input.name), scalar(&input.ty.to_string()));
    }
    out.push_str("on_demand:\n");
    for feature in on_demand.expressions() {
        let mut fields = format!("name: {}, expression: {}", scalar(feature.plain_name()), quoted(&feature.expression));
        fields.extend(feature.is_hidden().then_some(", hidden: true"));
        if !feature.description.is_empty() {
            fields += &format!(", description: {}", quoted(&feature.description));
        }
        *out += &format!("  - {{{fields}}}\n");
    }
    for (at, table) in on_demand.tables().unwrap_or_default().iter().enumerate() {
        out.extend((at == 0).then_some("tables:\n"));
        let values = list(table.values().iter().map(|value| json_as_yaml(&constant_as_json(value).to_string())));
        *out += &format!("  - {{name: {}, values: {values}}}\n", scalar(table.name()));
    }
    if let Some(fit) = on_demand.fitted_on() {
        let mut fields = format!("training_set: {}, rows: {}", scalar(&fit.training_set), fit.rows);
        if !fit.values_of.is_empty() {
            fields += &format!(", values_of: {}", list(fit.values_of.iter().map(|name| scalar(name))));
        }
        line(out, "fitted_on", &format!("{{{fields}}}"));
    }
}

/// A value of a [constant table](stoa_protocol::encoders::ConstantTable).
pub fn constant_as_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Int(number) => (*number).into(),
        Value::Float64(number) => (*number).into(),
        Value::String(text) => text.as_str().into(),
        _ => serde_json::Value::Null,
    }
}

fn write_view_entity(entity: &ViewEntity) -> String {
    if entity.role.is_none() && entity.keys.is_empty() {
        return scalar(&entity.entity);
    }
    let mut fields = vec![format!("entity: {}", scalar(&entity.entity))];
    fields.extend(entity.role.as_ref().map(|role| format!("as: {}", scalar(role))));
    if !entity.keys.is_empty() {
        let keys = Vec::from_iter(entity.keys.iter().map(|key| match key.link() {
            Some(link) => format!("{}: {{feature: {}}}", scalar(&key.key), scalar(link)),
            None => format!("{}: {}", scalar(&key.key), scalar(&key.given)),
        }));
        fields.push(format!("keys: {{{}}}", keys.join(", ")));
    }
    format!("{{{}}}", fields.join(", "))
}

fn write_source(out: &mut String, source: &SourceDefinition) {
    line(out, "kind", "source");
    line(out, "project", &scalar(&source.project));
    line(out, "name", &scalar(&source.name));
    write_annotations(out, &source.description, None);
    line(out, "topic", &scalar(&source.topic));
    line(out, "format", source.format.name());
    line(out, "group", &source.group.to_string());
    let deletes = match &source.deletes {
        Deletes::Tombstones => None,
        Deletes::Ignore => Some("ignore".to_owned()),
        Deletes::When(marker) => {
            Some(format!("{{field: {}, equals: {}}}", scalar(&marker.field), quoted(&marker.equals)))
        }
    };
    let options = [
        ("key_format", (source.key_format != KeyFormat::Auto).then(|| source.key_format.name().to_owned())),
        ("schema", source.schema.as_deref().map(quoted)),
        ("message", source.message.as_deref().map(scalar)),
        ("event_time", source.event_time.as_deref().map(scalar)),
        ("start", (source.start != StartPosition::Earliest).then(|| scalar(&source.start.to_string()))),
        ("deletes", deletes),
        ("dead_letter_topic", source.dead_letter_topic.as_deref().map(scalar)),
        ("hopsworks_group_id", source.hopsworks_group_id.map(|id| id.to_string())),
    ];
    for (name, value) in options {
        value.inspect(|value| line(out, name, value));
    }
    if !source.fields.is_empty() {
        out.push_str("fields:\n");
        source.fields.iter().for_each(|(column, path)| line(out, &format!("  {}", scalar(column)), &scalar(path)));
    }
}

fn full_name(out: &mut String, project: &str, name: &str, version: u32) {
    line(out, "project", &scalar(project));
    line(out, "name", &scalar(name));
    line(out, "version", &version.to_string());
}

/// Writes the description and the annotations.
fn write_annotations(out: &mut String, description: &str, about: Option<&About>) {
    if !description.is_empty() {
        line(out, "description", &quoted(description));
    }
    let Some(about) = about else { return };
    if !about.owner.is_empty() {
        line(out, "owner", &scalar(&about.owner));
    }
    for (name, texts) in [("tags", &about.tags), ("sources", &about.sources), ("models", &about.models)] {
        if !texts.is_empty() {
            line(out, name, &list(texts.iter().map(|text| scalar(text))));
        }
    }
    if let Some(fresh) = about.fresh_us {
        line(out, "freshness", &duration(fresh));
    }
    if let Some(access) = &about.access {
        out.push_str("access:\n");
        let lists = [
            ("owners", &access.owners),
            ("writers", &access.writers),
            ("readers", &access.readers),
            ("personal", &access.personal),
        ];
        for (name, principals) in lists.iter().filter(|(name, list)| *name == "owners" || !list.is_empty()) {
            line(out, &format!("  {name}"), &list(principals.iter().map(|principal| scalar(principal))));
        }
    }
    if let Some(access) = about.access.as_ref().filter(|access| access.audit_reads > 0) {
        line(out, "  audit_reads", &(f64::from(access.audit_reads) / 1e6).to_string());
    }
    if let Some(pool) = &about.pool {
        line(out, "pool", &quoted(pool));
    }
    if let Some(quota) = &about.quota {
        let counts = [
            ("requests_per_s", quota.requests_per_s),
            ("rows_per_s", quota.rows_per_s),
            ("mib_per_s", quota.mib_per_s),
            ("at_once", quota.at_once),
        ];
        let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{name}: {count}"));
        line(out, "quota", &format!("{{{}}}", counts.collect::<Vec<_>>().join(", ")));
    }
    if let Some(deprecated) = &about.deprecated {
        let instead = match deprecated.instead.is_empty() {
            true => String::new(),
            false => format!(", use: {}", quoted(&deprecated.instead)),
        };
        line(out, "deprecated", &format!("{{on: {}{instead}}}", quoted(&text::date(deprecated.on))));
    }
}

fn line(out: &mut String, name: &str, value: &str) {
    *out += &format!("{name}: {value}\n");
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

/// A YAML scalar, quoted if it could be parsed as anything but this string.
fn scalar(text: &str) -> String {
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-./@".contains(&b))
        && !["true", "false", "null", "yes", "no", "on", "off", "y", "n", "nan", "inf"]
            .contains(&text.to_lowercase().as_str());
    if is_word { text.to_owned() } else { quoted(text) }
}

/// A JSON string literal, which is also valid YAML.
fn quoted(text: &str) -> String {
    json_as_yaml(&serde_json::Value::from(text).to_string())
}

/// Escapes the characters that JSON allows in a string, but YAML rejects or treats as line breaks.
pub fn json_as_yaml(json: &str) -> String {
    let mut yaml = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                yaml += &format!("\\u{:04x}", u32::from(character));
            }
            _ => yaml.push(character),
        }
    }
    yaml
}

/// Formats a duration in the largest exact unit. Definitions have a resolution of one second.
fn duration(us: i64) -> String {
    let seconds = us / 1_000_000;
    let unit = [("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];
    let (name, unit) = unit.into_iter().find(|(_, unit)| seconds % unit == 0).unwrap_or(("s", 1));
    format!("{}{name}", seconds / unit)
}
