//! The fields of a feature view.

use std::collections::BTreeSet;

use stoa_protocol::catalog::{
    Definition, KeyGiven, ViewDefinition, ViewEntity, ViewFeatureDefinition, parse_full_name,
};
use stoa_protocol::codec::check_name;
use stoa_protocol::extension::field_names;
use stoa_protocol::limits::{KEY_COLUMNS_MAX, VIEW_FEATURES_MAX};
use stoa_protocol::listing::ItemKind;

use super::about::{OF_ALL, OF_VIEWS};
use super::fields::{Diagnostics, Fields};
use super::node::{Content, Node};
use super::on_demand::on_demand;

/// The maximum number of entities in a view. Each has at least one key column that callers pass for every row.
const VIEW_ENTITIES_MAX: usize = 64;

/// Parses a feature view. Returns `None` if it has errors, which go to `diagnostics`.
pub(super) fn view(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Option<Definition> {
    let known = ["kind", "project", "name", "version", "description", "entities", "features", "inputs", "on_demand"];
    let known = [&known[..], &["tables", "fitted_on"], &OF_ALL, &OF_VIEWS, &field_names(ItemKind::View)].concat();
    let mut fields = Fields::of(diagnostics, node, String::new(), &known)?;
    let project = fields.name("project", "the name of a project");
    let name = fields.name("name", "the name of a feature view");
    let version = fields.version();
    let description = fields.description();
    let items = fields.list("entities", VIEW_ENTITIES_MAX);
    let entities = items.and_then(|items| {
        let mut entities: Vec<ViewEntity> = Vec::with_capacity(items.len());
        for (at, item) in items.iter().enumerate() {
            if let Some(entity) = view_entity(fields.diagnostics, at, item) {
                if entities.iter().any(|other| other.name() == entity.name()) {
                    let problem = format!("{} is listed twice", entity.name());
                    let expected = "list it once, or give each occurrence its own role: {entity: user, as: buyer}";
                    fields.diagnostics.add(item.position, format!("entities[{at}]"), problem, expected);
                }
                entities.push(entity);
            }
        }
        (entities.len() == items.len()).then_some(entities)
    });
    let items = fields.list("features", VIEW_FEATURES_MAX);
    let features = items.and_then(|items| {
        let (mut features, mut names) = (Vec::with_capacity(items.len()), BTreeSet::new());
        for (at, item) in items.iter().enumerate() {
            if let Some(feature) = view_feature(fields.diagnostics, at, item) {
                let name = feature.name().to_owned();
                if names.contains(&name) {
                    let problem = format!("the view already has a feature named {name}");
                    fields.diagnostics.add(item.position, format!("features[{at}]"), problem, "rename it with `as`");
                }
                names.insert(name);
                features.push(feature);
            }
        }
        (features.len() == items.len()).then_some(features)
    });
    let on_demand = on_demand(&mut fields);
    let view = ViewDefinition {
        project: project?,
        name: name?,
        version: version?,
        entities: entities?,
        features: features?,
        description: description?,
    };
    Some(Definition::of_view(view, on_demand))
}

/// Parses an entity of a view, which is a name or a mapping with a role.
fn view_entity(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<ViewEntity> {
    let path = format!("entities[{at}]");
    if let Content::Text(name) = &node.content {
        let checked = check_name("the name of an entity", name);
        return checked
            .inspect_err(|error| diagnostics.add_decode(node.position, path, error))
            .ok()
            .map(|()| name.as_str().into());
    }
    let mut fields = Fields::of(diagnostics, node, path, &["entity", "as", "keys"])?;
    let entity = fields.name("entity", "the name of an entity");
    let role = match fields.has("as") {
        true => fields.name("as", "the name of a role").map(Some),
        false => Some(None),
    };
    let keys = keys_given(&mut fields);
    Some(ViewEntity { entity: entity?, role: role?, keys: keys? })
}

/// Parses the key columns that callers pass under other names, as in `{user_id: seller_id}`, or that come from
/// features.
fn keys_given(fields: &mut Fields<'_, '_, '_>) -> Option<Vec<KeyGiven>> {
    let expected = "a mapping from the entity's key columns to the names that callers use, such as {user_id: seller_id}, \
        or to features, such as {brand_id: {feature: brand_id}}";
    let Some(node) = fields.value("keys") else { return Some(Vec::new()) };
    let Content::Mapping(pairs) = &node.content else {
        return fields.unexpected("keys", node, expected);
    };
    if pairs.is_empty() || pairs.len() > KEY_COLUMNS_MAX {
        return fields.unexpected("keys", node, format!("1 to {KEY_COLUMNS_MAX} entries"));
    }
    let mut keys = Vec::with_capacity(pairs.len());
    for (key, position, value) in pairs {
        let path = format!("{}.{key}", fields.path_of("keys"));
        if matches!(value.content, Content::Mapping(_)) {
            let link = Fields::of(fields.diagnostics, value, path, &["feature"])
                .and_then(|mut link| link.name("feature", "the name of a feature in the view"));
            keys.extend(link.map(|link| KeyGiven::from_link(key, &link)));
            continue;
        }
        let Content::Text(given) = &value.content else {
            fields.diagnostics.add(
                *position,
                path,
                format!("found {}", value.describe()),
                format!("expected {expected}"),
            );
            continue;
        };
        let checked = [key, given].into_iter().try_for_each(|name| check_name("the name of a key column", name));
        match checked {
            Ok(()) => keys.push(KeyGiven { key: key.clone(), given: given.clone() }),
            Err(error) => fields.diagnostics.add_decode(*position, path, &error),
        }
    }
    (keys.len() == pairs.len()).then_some(keys)
}

fn view_feature(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<ViewFeatureDefinition> {
    let mut fields =
        Fields::of(diagnostics, node, format!("features[{at}]"), &["group", "feature", "of", "as", "hidden"])?;
    let text = fields.text("group", "project/name@version, such as shop/product_catalog@1");
    let group = text.and_then(|text| fields.checked("group", parse_full_name("a feature group", text)));
    let feature = fields.name("feature", "the name of a feature");
    let mut optional = |name, what| match fields.has(name) {
        true => fields.name(name, what).map(Some),
        false => Some(None),
    };
    let of = optional("of", "the name of an entity of the view");
    let alias = optional("as", "the name of a feature in the view");
    let is_hidden = fields.flag("hidden");
    let (project, group, version) = group?;
    let feature = ViewFeatureDefinition { project, group, version, feature: feature?, of: of?, alias: alias? };
    Some(if is_hidden? { feature.hidden() } else { feature })
}
