//! The `logging` field of a view, and the logs that it makes the catalog define.

use stoa_protocol::FeatureType;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::logging::{LOG_ENTITY, Logging, PREDICTIONS_MAX, logged_view};
use stoa_protocol::on_demand::RequestInput;

use super::fields::Fields;
use super::kinds::parse_duration_us;
use super::node::{Content, Node};

const KNOWN: [&str; 4] = ["sample", "retention", "predictions", "entities"];

/// `None` for `false`, and after an error.
pub(super) fn logging(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<Logging> {
    let (node, mut logging) = (fields.value(name)?, Logging::default());
    if let Content::Bool(is_on) = node.content {
        return is_on.then_some(logging);
    }
    let fields = &mut Fields::of(fields.diagnostics, node, name.to_owned(), &KNOWN)?;
    if let Some(node) = fields.value("sample") {
        logging.sample_ppm = match node.content {
            Content::Integer(0) | Content::Float(0.0) => 0,
            Content::Integer(1) => logging.sample_ppm,
            Content::Float(share) if (1e-6..=1.0).contains(&share) => (share * 1e6).round() as u32,
            _ => return fields.unexpected("sample", node, "0, or a share of requests from 0.000001 to 1, such as 0.1"),
        };
    }
    if let Some(node) = fields.value("retention") {
        let expected = "a duration, such as 90d";
        let retention_us = parse_duration_us(fields.text("retention", expected)?);
        logging.retention_us = Some(retention_us.or_else(|| fields.unexpected("retention", node, expected))?);
    }
    if let Some(node) = fields.value("predictions") {
        let is_empty = node.content == Content::List(Vec::new());
        let items = if is_empty { &[] } else { fields.list("predictions", PREDICTIONS_MAX)? };
        let columns =
            items.iter().enumerate().map(|(at, item)| prediction(fields, &format!("{name}.predictions[{at}]"), item));
        logging.predictions = columns.collect::<Option<_>>()?;
    }
    if fields.has("entities") {
        logging.entities = fields.names("entities", "the name of an entity", PREDICTIONS_MAX)?;
    }
    Some(logging)
}

fn prediction(fields: &mut Fields<'_, '_, '_>, path: &str, node: &Node) -> Option<RequestInput> {
    if let Content::Text(name) = &node.content {
        return Some(RequestInput { name: name.clone(), ty: FeatureType::Float64 });
    }
    let mut fields = Fields::of(fields.diagnostics, node, path.to_owned(), &["name", "type"])?;
    let name = fields.name("name", "the name of a prediction");
    let ty = fields.text("type", "a type, such as String")?;
    Some(RequestInput { name: name?, ty: fields.checked("type", FeatureType::parse(ty))? })
}

/// Removes the logs of the views for which `is_left_out` holds, and their entity. No file defines these.
pub fn remove_logs(definitions: &mut Vec<Definition>, is_left_out: impl Fn(&DefinitionId) -> bool) {
    let log = |definition: &Definition| match (definition, definition.id()) {
        (Definition::Group(group), DefinitionId::Of(Subject::Group(name))) if group.entity == LOG_ENTITY => {
            let view = DefinitionId::Of(Subject::View(logged_view(&name)?));
            is_left_out(&view).then_some(DefinitionId::Of(Subject::Group(name)))
        }
        _ => None,
    };
    let mut removed = std::collections::BTreeSet::from_iter(definitions.iter().filter_map(log));
    removed.insert(DefinitionId::Of(Subject::Entity(LOG_ENTITY.into())));
    definitions.retain(|definition| !removed.contains(&definition.id().document()));
}
