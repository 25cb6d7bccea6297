//! The `aggregates` of a feature group.

use stoa_protocol::aggregate::{AGGREGATES_MAX, Aggregate, Function, Layout, MARKS_MAX, VALUES_MAX, state_feature};
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::{Feature, OnExpired, Ttl};

use super::about::OF_FEATURES;
use super::fields::Fields;
use super::kinds::parse_duration_us;
use super::node::Content;

const KNOWN: [&str; 8] = ["name", "function", "of", "limit", "window", "hop", "filter", "description"];

/// Appends the aggregates to a group's features, and sets its default TTL. `None` if there are errors.
pub(super) fn add_aggregates(fields: &mut Fields<'_, '_, '_>, group: &mut GroupDefinition) -> Option<()> {
    if !fields.has("aggregates") {
        return Some(());
    }
    let known = [&KNOWN[..], &OF_FEATURES].concat();
    let items = fields.list("aggregates", AGGREGATES_MAX)?.iter().enumerate();
    let parsed = Vec::from_iter(items.map(|(at, item)| {
        aggregate(&mut Fields::of(fields.notes, item, format!("aggregates[{at}]"), &known)?, &group.features)
    }));
    let (features, aggregates): (Vec<_>, Vec<_>) = parsed.into_iter().collect::<Option<_>>()?;
    group.features.extend(features.into_iter().chain([state_feature(&aggregates)]));
    group.ttl.get_or_insert(Ttl {
        after_us: aggregates.iter().map(Aggregate::span_us).max()?,
        on_expired: OnExpired::Expire,
    });
    fields.checked("aggregates", Layout::new(&group.features)).map(drop)
}

/// The line of a plan that bounds the memory of a key, if the definition has aggregates.
pub(super) fn memory_note(definition: &Definition) -> Option<String> {
    let Definition::Group(group) = definition else { return None };
    let (bytes, mark) = (Layout::new(&group.features).ok()??.bytes_max(), Layout::MARK_BYTES);
    Some(format!("aggregates take up to {bytes} bytes per key, plus {mark} per Kafka partition (at most {MARKS_MAX})"))
}

fn aggregate(fields: &mut Fields<'_, '_, '_>, features: &[Feature]) -> Option<(Feature, Aggregate)> {
    let (name, description) = (fields.name("name", "the name of an aggregate"), fields.description());
    let (function, of, window_us) = (function(fields), input(fields, features), duration(fields, "window"));
    let filter = fields.optional_text("filter", "a condition, such as \"amount > 0\"")?.map(str::to_owned);
    let mut aggregate = Aggregate { filter, ..Aggregate::new(function?, of?, window_us?) };
    if fields.has("hop") {
        aggregate.hop_us = duration(fields, "hop")?;
    }
    fields.checked("filter", aggregate.compile_filter(features))?;
    let ty = fields.checked("function", aggregate.result_type(features))?;
    Some((Feature { description: description?, ..Feature::new(&name?, ty) }, aggregate))
}

fn function(fields: &mut Fields<'_, '_, '_>) -> Option<Function> {
    use Function::{Count, Distinct, Last, Max, Mean, Min, Sum};
    let right = "count, sum, mean, min, max, last or distinct";
    let name = fields.text("function", right)?;
    let limit = match fields.value("limit").map(|node| &node.content) {
        Some(Content::Integer(limit)) => u16::try_from(*limit).unwrap_or(0),
        _ => 0,
    };
    match [Count, Sum, Mean, Min, Max, Last(limit), Distinct(limit)].into_iter().find(|one| one.name() == name) {
        None => fields.wrong("function", format!("found the string {name:?}"), format!("expected {right}")),
        Some(Last(0) | Distinct(0)) => fields.wrong(
            "limit",
            format!("{name} needs the number of values to keep"),
            format!("expected 1 to {VALUES_MAX}"),
        ),
        Some(function) if function.n().is_none() && fields.has("limit") => {
            fields.wrong("limit", "only last and distinct have a limit", "remove this field")
        }
        function => return function,
    }
    None
}

fn input(fields: &mut Fields<'_, '_, '_>, features: &[Feature]) -> Option<Option<u16>> {
    let right = "the name of one of the `features`";
    let Some(name) = fields.optional_text("of", right)? else { return Some(None) };
    let found = features.iter().position(|feature| feature.name == name);
    if found.is_none() {
        fields.wrong("of", format!("found the string {name:?}"), format!("expected {right}"));
    }
    found.map(|at| Some(at as u16))
}

fn duration(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<i64> {
    let right = "an integer followed by s, m, h or d, such as 1h";
    let text = fields.text(name, right)?;
    let parsed = parse_duration_us(text);
    if parsed.is_none() {
        fields.wrong(name, format!("found the string {text:?}"), format!("expected {right}"));
    }
    parsed
}
