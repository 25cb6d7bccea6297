//! Parses the descriptive and administrative fields of a document: owner, tags, sources, models, freshness,
//! deprecation, access, quota and location.

use stoa_files::parse_value;
use stoa_protocol::about::{About, AboutFeature, DefinitionId, Deprecated, MODELS_MAX, Subject, TAGS_MAX};
use stoa_protocol::access::{Access, PRINCIPALS_MAX};
use stoa_protocol::catalog::Definition;
use stoa_protocol::codec::check_name;
use stoa_protocol::federation::{CLUSTERS_MAX, LocationDefinition, check_cluster_name};
use stoa_protocol::memory_quota::MemoryQuota;
use stoa_protocol::quota::Quota;
use stoa_protocol::{FeatureType, Value};

use super::fields::{Diagnostics, Fields};
use super::kinds::parse_duration_us;
use super::node::{Content, Node};

/// The field names for projects, for every kind except grants, for feature groups, for views, and for features.
pub(super) const OF_PROJECTS: [&str; 4] = ["access", "pool", "cluster", "mirrors"];
pub(super) const OF_ALL: [&str; 3] = ["owner", "tags", "deprecated"];
pub(super) const OF_GROUPS: [&str; 2] = ["sources", "freshness"];
pub(super) const OF_VIEWS: [&str; 1] = ["models"];
pub(super) const OF_FEATURES: [&str; 3] = ["owner", "tags", "personal"];

/// Parses a document's metadata. Returns `None` if it has none, or has errors, which go to `diagnostics`.
pub(super) fn about(diagnostics: &mut Diagnostics<'_>, node: &Node, definition: &Definition) -> Option<About> {
    let DefinitionId::Of(subject) = definition.id() else { return None };
    let features = match (&subject, definition) {
        (Subject::Group(_), Definition::Group(group)) => {
            let names = group.features.iter().map(|feature| feature.name.as_str());
            about_features(diagnostics, node, &names.collect::<Vec<_>>())
        }
        (Subject::Source(_), _) => return None,
        _ => Some(Vec::new()),
    };
    let mut fields = Fields::known(diagnostics, node, String::new())?;
    let owner = owner(&mut fields);
    let tags = texts(&mut fields, "tags", TAGS_MAX);
    let sources = texts(&mut fields, "sources", TAGS_MAX);
    // A document without metadata keeps what the catalog has, so only an empty list can remove the last model.
    let clears_models = is_empty_list(&fields, "models");
    let models = if clears_models { Some(Vec::new()) } else { texts(&mut fields, "models", MODELS_MAX) };
    let fresh_us = freshness(&mut fields);
    let deprecated = deprecated(&mut fields);
    let access = access(&mut fields);
    let quota = quota(&mut fields);
    let pool = pool(&mut fields);
    let about = About {
        subject,
        owner: owner?,
        tags: tags?,
        sources: sources?,
        models: models?,
        fresh_us: fresh_us?,
        deprecated: deprecated?,
        features: features?,
        access: access?,
        quota: quota?,
        pool: pool?,
    };
    fields.checked("owner", about.check())?;
    (clears_models || !about.is_empty()).then_some(about)
}

/// The `cluster` and `mirrors` of a project.
pub(super) fn location(
    diagnostics: &mut Diagnostics<'_>,
    node: &Node,
    definition: &Definition,
) -> Option<LocationDefinition> {
    let Definition::Project(project) = definition else { return None };
    let mut fields = Fields::known(diagnostics, node, String::new())?;
    if !fields.has("cluster") && !fields.has("mirrors") {
        return None;
    }
    let cluster = fields.text("cluster", "the cluster that accepts the project's writes, such as ranking")?;
    fields.checked("cluster", check_cluster_name(cluster))?;
    let mut location = LocationDefinition::new(&project.name, cluster);
    if !is_empty_list(&fields, "mirrors") {
        location.mirrors = texts(&mut fields, "mirrors", CLUSTERS_MAX)?;
    }
    location.mirrors.sort();
    fields.checked("mirrors", location.check())?;
    Some(location)
}

fn about_features(diagnostics: &mut Diagnostics<'_>, node: &Node, names: &[&str]) -> Option<Vec<AboutFeature>> {
    let mut items = Vec::new();
    for list in ["features", "aggregates"] {
        if let Some(Content::List(nodes)) =
            Fields::known(diagnostics, node, String::new())?.value(list).map(|node| &node.content)
        {
            items.extend(nodes.iter().enumerate().map(|(at, item)| (format!("{list}[{at}]"), item)));
        }
    }
    let mut all = Vec::new();
    for ((path, item), name) in items.into_iter().zip(names) {
        let mut fields = Fields::known(diagnostics, item, path)?;
        let (owner, tags) = (owner(&mut fields), texts(&mut fields, "tags", TAGS_MAX));
        let personal = if fields.has("personal") { fields.flag("personal").map(Some) } else { Some(None) };
        let metadata = AboutFeature { name: (*name).to_owned(), owner: owner?, tags: tags?, personal: personal? };
        if metadata.personal.is_some() || !metadata.owner.is_empty() || !metadata.tags.is_empty() {
            all.push(metadata);
        }
    }
    Some(all)
}

fn owner(fields: &mut Fields<'_, '_, '_>) -> Option<String> {
    let text = fields.optional_text("owner", "a team or a person, such as team-checkout")?;
    Some(text.unwrap_or_default().to_owned())
}

fn texts(fields: &mut Fields<'_, '_, '_>, name: &str, limit: usize) -> Option<Vec<String>> {
    match fields.has(name) {
        true => fields.texts(name, limit, |_| Ok(())),
        false => Some(Vec::new()),
    }
}

pub(super) fn freshness(fields: &mut Fields<'_, '_, '_>) -> Option<Option<i64>> {
    let expected = "an integer followed by s, m, h or d, such as 15m";
    let Some(text) = fields.optional_text("freshness", expected)? else { return Some(None) };
    let parsed = parse_duration_us(text).filter(|us| *us > 0);
    if parsed.is_none() {
        fields.error("freshness", format!("found the string {text:?}"), format!("expected {expected}"));
    }
    parsed.map(Some)
}

fn access(fields: &mut Fields<'_, '_, '_>) -> Option<Option<Access>> {
    let Some(node) = fields.value("access") else { return Some(None) };
    let path = fields.path_of("access");
    let mut fields =
        Fields::of(fields.diagnostics, node, path, &["owners", "writers", "readers", "personal", "audit_reads"])?;
    let [owners, writers, readers, personal] =
        ["owners", "writers", "readers", "personal"].map(|name| principals(&mut fields, name));
    let audit_reads = match fields.value("audit_reads").map(|node| &node.content) {
        None | Some(Content::Integer(0)) => 0,
        Some(Content::Integer(1)) => 1_000_000,
        Some(Content::Float(share)) if (0.0..=1.0).contains(share) => (share * 1e6).round() as u32,
        Some(_) => {
            fields.error("audit_reads", "invalid fraction", "expected a number from 0 (none) to 1 (all), such as 0.01");
            return None;
        }
    };
    Some(Some(Access { owners: owners?, writers: writers?, readers: readers?, personal: personal?, audit_reads }))
}

fn quota(fields: &mut Fields<'_, '_, '_>) -> Option<Option<Quota>> {
    let Some(node) = fields.value("quota") else { return Some(None) };
    let (path, names) =
        (fields.path_of("quota"), ["requests_per_s", "rows_per_s", "mib_per_s", "at_once", "memory_mib"]);
    let mut fields = Fields::of(fields.diagnostics, node, path, &names)?;
    let [requests_per_s, rows_per_s, mib_per_s, at_once, _] =
        names.map(|name| match fields.value(name).map(|node| &node.content) {
            None => Some(0),
            Some(Content::Integer(count @ 1..=4_000_000_000)) => u32::try_from(*count).ok(),
            Some(_) => {
                fields.error(name, "invalid count", "expected a positive integer; omit the field for no limit");
                None
            }
        });
    let (requests_per_s, rows_per_s) = (requests_per_s?, rows_per_s?);
    Some(Some(Quota { requests_per_s, rows_per_s, mib_per_s: mib_per_s?, at_once: at_once? }))
}

/// The part of `quota` that is an extension. [`quota`] reports its errors.
pub(super) fn memory_quota(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<MemoryQuota> {
    let node = fields.value(name).filter(|node| matches!(node.content, Content::Mapping(_)))?;
    match Fields::known(fields.diagnostics, node, String::new())?.value("memory_mib")?.content {
        Content::Integer(mib @ 1..) => mib.try_into().ok().map(MemoryQuota::new),
        _ => None,
    }
}

fn pool(fields: &mut Fields<'_, '_, '_>) -> Option<Option<String>> {
    let Some(pool) = fields.optional_text("pool", "the `pool` setting of the project's nodes, such as ranking")? else {
        return Some(None);
    };
    fields.checked("pool", check_name("the name of a pool", pool))?;
    Some(Some(pool.to_owned()))
}

/// Parses a list of principals. Unlike other lists, it may be empty, which means nobody.
fn principals(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<Vec<String>> {
    if is_empty_list(fields, name) { Some(Vec::new()) } else { texts(fields, name, PRINCIPALS_MAX) }
}

fn is_empty_list(fields: &Fields<'_, '_, '_>, name: &str) -> bool {
    matches!(fields.value(name), Some(Node { content: Content::List(items), .. }) if items.is_empty())
}

fn deprecated(fields: &mut Fields<'_, '_, '_>) -> Option<Option<Deprecated>> {
    let Some(node) = fields.value("deprecated") else { return Some(None) };
    let path = fields.path_of("deprecated");
    let mut fields = Fields::of(fields.diagnostics, node, path, &["on", "use"])?;
    let expected = "the removal date, such as 2027-03-01";
    let text = fields.text("on", expected)?;
    let instead = fields.optional_text("use", "the replacement, such as shop/rank@2")?;
    let Ok(Value::Date(on)) = parse_value(FeatureType::Date, text) else {
        fields.error("on", format!("found the string {text:?}"), format!("expected {expected}"));
        return None;
    };
    Some(Some(Deprecated { on, instead: instead.unwrap_or_default().to_owned() }))
}
