//! The `aggregates` and `event_id` of a feature group.

use stoa_catalog::write_period;
use stoa_protocol::aggregate::{
    AGGREGATES_MAX, Aggregate, EVENT_ID_COLUMNS_MAX, EVENT_IDS_MAX, EventId, Function, LIFETIME, Layout, MARKS_MAX,
    Options, VALUES_MAX, Variant,
};
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::{Feature, OnExpired, Ttl};

use super::about::OF_FEATURES;
use super::fields::Fields;
use super::kinds::parse_duration_us;
use super::node::Content;

const KNOWN: [&str; 10] =
    ["name", "function", "of", "limit", "among", "align", "window", "hop", "filter", "description"];
const A_FEATURE: &str = "the name of one of the `features`";
/// What a stored definition has if its document omits `among`. A new one must state it.
const AMONG_DEFAULT: u16 = 50;

/// Appends the aggregates to a group's features, and sets its default TTL. `None` if there are errors.
pub(super) fn add_aggregates(fields: &mut Fields<'_, '_, '_>, group: &mut GroupDefinition) -> Option<()> {
    let has_event_id = fields.value("event_id").is_some_and(|node| node.content != Content::Text("none".into()));
    if !fields.has("aggregates") {
        if has_event_id {
            fields.error("event_id", "it needs `aggregates`; other rows can already be repeated safely", "remove it");
            return None;
        }
        return Some(());
    }
    let known = [&KNOWN[..], &OF_FEATURES].concat();
    let items = fields.list("aggregates", AGGREGATES_MAX)?.iter().enumerate();
    let parsed = Vec::from_iter(items.map(|(at, item)| {
        aggregate(&mut Fields::of(fields.diagnostics, item, format!("aggregates[{at}]"), &known)?, &group.features)
    }));
    let (features, aggregates, variants): (Vec<_>, Vec<_>, Vec<_>) = parsed.into_iter().collect::<Option<_>>()?;
    let mut options = Options::default();
    options.variants.extend((0..).zip(variants).filter_map(|(number, variant)| Some((number, variant?))));
    if has_event_id {
        options.event_id = Some(event_id(fields, &aggregates, &group.features)?);
    }
    group.features.extend(features.into_iter().chain([options.state_feature(&aggregates)]));
    if let Some(after_us) = options.ttl_us_min(&aggregates) {
        group.ttl.get_or_insert(Ttl { after_us, on_expired: OnExpired::Expire });
    } else if fields.value("history").is_some_and(|node| matches!(node.content, Content::Text(_))) {
        fields.error("history", "training needs all events of lifetime aggregates", "use `history: true`");
        return None;
    }
    fields.checked("aggregates", Layout::new(&group.features)).map(drop)
}

/// The lines of a plan that bound the memory of a key, if the definition has aggregates.
pub(super) fn memory_note(definition: &Definition) -> Option<String> {
    let Definition::Group(group) = definition else { return None };
    let (bytes, mark) = (Layout::new(&group.features).ok()??.bytes_max(), Layout::MARK_BYTES);
    let mut note =
        format!("aggregates take up to {bytes} bytes per key, plus {mark} per Kafka partition (at most {MARKS_MAX})");
    if let Some(EventId { horizon_us, limit, .. }) = Options::of(&group.features).event_id {
        let (horizon, each) = (write_period(horizon_us), EventId::BYTES);
        note += &format!("\n    that includes the newest {limit} event IDs at {each} bytes each (horizon: {horizon})");
    }
    if group.ttl.is_none() {
        note += "\n    keys never expire, because they have lifetime aggregates";
    }
    Some(note)
}

fn aggregate(fields: &mut Fields<'_, '_, '_>, features: &[Feature]) -> Option<(Feature, Aggregate, Option<Variant>)> {
    let (name, description) = (fields.name("name", "the name of an aggregate"), fields.description());
    let (function, of, window_us) = (function(fields), input(fields, features), period(fields, "window"));
    let filter = fields.optional_text("filter", "a condition, such as \"amount > 0\"")?.map(str::to_owned);
    let (function, variant) = function?;
    let mut aggregate = Aggregate { filter, ..Aggregate::new(function, of?, window_us?) };
    if fields.has("hop") {
        if aggregate.is_lifetime() {
            fields.error("hop", "a lifetime aggregate has no hop", "remove this field");
            return None;
        }
        aggregate.hop_us = duration(fields, "hop")?;
    }
    fields.checked("filter", aggregate.compile_filter(features))?;
    let ty = fields.checked("function", aggregate.result_type_as(variant.as_ref(), features))?;
    Some((Feature { description: description?, ..Feature::new(&name?, ty) }, aggregate, variant))
}

fn function(fields: &mut Fields<'_, '_, '_>) -> Option<(Function, Option<Variant>)> {
    let expected = "count, sum, mean, stddev, min, max, last, most_frequent or distinct";
    let name = fields.text("function", expected)?;
    let owners: [(_, &[_]); 3] =
        [("limit", &["last", "most_frequent", "distinct"]), ("among", &["most_frequent"]), ("align", &["last"])];
    let limit = |fields: &mut Fields<'_, '_, '_>| count(fields, "limit", None, VALUES_MAX);
    let parsed = match name {
        "count" => (Function::Count, None),
        "sum" => (Function::Sum, None),
        "mean" => (Function::Mean, None),
        "stddev" => (Function::Mean, Some(Variant::Stddev)),
        "min" => (Function::Min, None),
        "max" => (Function::Max, None),
        "last" => {
            let label = fields.optional_text("align", "a label that the aligned lists share")?;
            (Function::Last(limit(fields)?), label.map(|label| Variant::Aligned(label.into())))
        }
        "most_frequent" => {
            let limit = limit(fields)?;
            let among = count(fields, "among", Some(limit.max(AMONG_DEFAULT)), VALUES_MAX)?;
            (Function::Last(among), Some(Variant::MostFrequent(limit)))
        }
        "distinct" => (Function::Distinct(limit(fields)?), None),
        _ => {
            fields.error("function", format!("found the string {name:?}"), format!("expected {expected}"));
            return None;
        }
    };
    if let Some((field, functions)) = owners.iter().find(|(field, of)| fields.has(field) && !of.contains(&name)) {
        fields.error(field, format!("it applies only to {}", functions.join(", ")), "remove this field");
        return None;
    }
    Some(parsed)
}

fn event_id(fields: &mut Fields<'_, '_, '_>, aggregates: &[Aggregate], features: &[Feature]) -> Option<EventId> {
    let node = fields.value("event_id")?;
    let id = if let Content::Mapping(_) = node.content {
        let fields = &mut Fields::of(fields.diagnostics, node, "event_id".into(), &["columns", "horizon", "limit"])?;
        let mut id = EventId::new(columns(fields, "columns", features)?, aggregates);
        id.limit = count(fields, "limit", Some(id.limit), EVENT_IDS_MAX)?;
        if fields.has("horizon") {
            id.horizon_us = period(fields, "horizon")?;
        }
        id
    } else {
        EventId::new(columns(fields, "event_id", features)?, aggregates)
    };
    fields.checked("event_id", id.check(aggregates, features)).map(|()| id)
}

fn columns(fields: &mut Fields<'_, '_, '_>, field: &str, features: &[Feature]) -> Option<Vec<u16>> {
    let names = match fields.value(field).map(|node| &node.content) {
        Some(Content::Text(name)) => vec![name.clone()],
        _ => fields.texts(field, EVENT_ID_COLUMNS_MAX, |_| Ok(()))?,
    };
    names.iter().map(|name| position(fields, field, name, features)).collect()
}

fn input(fields: &mut Fields<'_, '_, '_>, features: &[Feature]) -> Option<Option<u16>> {
    let Some(name) = fields.optional_text("of", A_FEATURE)? else { return Some(None) };
    position(fields, "of", name, features).map(Some)
}

fn position(fields: &mut Fields<'_, '_, '_>, field: &str, name: &str, features: &[Feature]) -> Option<u16> {
    let found = features.iter().position(|feature| feature.name == name);
    if found.is_none() {
        fields.error(field, format!("found the string {name:?}"), format!("expected {A_FEATURE}"));
    }
    found.map(|at| at as u16)
}

fn count(fields: &mut Fields<'_, '_, '_>, name: &str, default: Option<u16>, max: u16) -> Option<u16> {
    let count = match fields.value(name).map(|node| &node.content) {
        None => default,
        Some(Content::Integer(count)) => u16::try_from(*count).ok().filter(|count| (1..=max).contains(count)),
        Some(_) => None,
    };
    if count.is_none() {
        fields.error(name, "the number of values to keep is missing or invalid", format!("expected 1 to {max}"));
    }
    count
}

fn period(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<i64> {
    match fields.text(name, "a duration such as 1h, or lifetime")? {
        "lifetime" => Some(LIFETIME),
        // `0s` is too short, and does not mean lifetime.
        _ => duration(fields, name).map(|us| us.max(1)),
    }
}

fn duration(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<i64> {
    let expected = "an integer followed by s, m, h or d, such as 1h";
    let text = fields.text(name, expected)?;
    let parsed = parse_duration_us(text);
    if parsed.is_none() {
        fields.error(name, format!("found the string {text:?}"), format!("expected {expected}"));
    }
    parsed
}
