//! The fields of aggregates that a new definition must state, because no default is safe. A document may omit them
//! while the catalog has what they once defaulted to, so that unchanged files still apply.

use stoa_protocol::about::FullName;
use stoa_protocol::aggregate::{Aggregate, Options, VALUES_MAX, Variant, aggregates_of, writable_count};
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::extension::Omission;

use super::node::{Content, Node};

/// What the document of a valid definition omits.
pub(super) fn omissions(document: &Node, definition: &Definition) -> Vec<(FullName, Omission)> {
    let (Definition::Group(group), Some(Content::List(items))) = (definition, field(document, "aggregates")) else {
        return Vec::new();
    };
    let names = group.features[writable_count(&group.features)..].iter().map(|feature| &feature.name);
    let unbounded =
        names.zip(items).filter(|(name, item)| most_frequent(group, name).is_some() && field(item, "among").is_none());
    let event_id = field(document, "event_id").is_none().then_some(Omission::EventId);
    let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
    let all = event_id.into_iter().chain(unbounded.map(|(name, _)| Omission::Among(name.clone())));
    all.map(|omission| (name.clone(), omission)).collect()
}

/// What to write instead of an omission, unless the `stored` definition allows it.
pub(super) fn refusal(omission: &Omission, stored: Option<&GroupDefinition>, new: &GroupDefinition) -> Option<String> {
    match omission {
        Omission::EventId => stored.is_none_or(|old| Options::of(&old.features).event_id.is_some()).then(|| {
            "its aggregates need an `event_id`, or an event that arrives twice counts twice. Add `event_id: COLUMN` \
             with the feature that identifies an event, or `event_id: none` if there is none (in Python, \
             event_id=\"none\")"
                .into()
        }),
        Omission::Among(name) => {
            let among = |group| most_frequent(group, name).map(|aggregate| aggregate.function);
            (stored.and_then(among) != among(new)).then(|| {
                format!(
                    "{name} counts only a key's newest `among` values, which may cover less than its window. Add \
                     `among: N` with the most values that a key can have in the window, up to {VALUES_MAX} (195 for \
                     strings). If keys have more, use a `count` with a `filter` for each value"
                )
            })
        }
    }
}

fn most_frequent(group: &GroupDefinition, name: &str) -> Option<Aggregate> {
    let outputs = &group.features[writable_count(&group.features)..];
    let number = outputs.iter().position(|feature| feature.name == name)?;
    let is_most_frequent = matches!(Options::of(&group.features).variant(number), Some(Variant::MostFrequent(_)));
    aggregates_of(&group.features).into_iter().nth(number).filter(|_| is_most_frequent)
}

fn field<'a>(mapping: &'a Node, name: &str) -> Option<&'a Content> {
    let Content::Mapping(fields) = &mapping.content else { return None };
    let (_, _, value) = fields.iter().find(|(field, _, _)| field == name)?;
    Some(&value.content).filter(|content| **content != Content::Null)
}
