//! Finds the changes that need a rebuild, and the models whose inputs it would change.

use std::collections::{BTreeMap, BTreeSet};

use stoa_catalog::needs_rebuild;
use stoa_client::{AdminError, Client};
use stoa_env::Transport;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::aggregate::{Aggregate, Options, aggregates_of, writable_count};
use stoa_protocol::catalog::GroupDefinition;
use stoa_protocol::consequence::{Consequence, ConsequenceKind};
use stoa_protocol::escape;
use stoa_protocol::search::LineageRequest;

use crate::Changes;

/// Adds the rebuilds and their consequences to `changes`, whose request then leaves out what must wait for them.
pub async fn plan_rebuilds(client: &Client<impl Transport>, changes: &mut Changes) -> Result<(), AdminError> {
    let mut found = Vec::new();
    for (old, new) in changes.changed_groups().filter(|(old, new)| needs_rebuild(old, new)) {
        // The catalog explains how to rebuild a feature group of another cluster.
        if client.for_project(&old.project).await?.map().cluster != client.map().cluster {
            continue;
        }
        let name = FullName { project: old.project.clone(), name: old.name.clone(), version: old.version };
        let consequence = |kind, count, message| Consequence { kind, subject: format!("group {name}"), count, message };
        let message = format!("rebuilds its aggregates, as `stoa rebuild {name} -f FILE` does");
        let mut consequences = vec![consequence(ConsequenceKind::Rebuild, None, message)];
        for aggregate in redefined_aggregates(old, new) {
            let models = Vec::from_iter(models_of(client, &name, aggregate).await?);
            let message = format!("changes {aggregate}, an input of {}", escape::line(&models.join(", ")));
            consequences.push(consequence(ConsequenceKind::ChangeModelInputs, Some(models.len() as u64), message));
        }
        found.push((name, consequences));
    }
    found.into_iter().for_each(|(name, consequences)| changes.add_rebuild(name, consequences));
    Ok(())
}

async fn models_of(
    client: &Client<impl Transport>,
    group: &FullName,
    feature: &str,
) -> Result<BTreeSet<String>, AdminError> {
    let request = LineageRequest { of: Subject::Group(group.clone()), feature: Some(feature.into()) };
    let links = client.lineage(&request).await?.below.into_iter();
    Ok(links.filter(|link| link.to.starts_with("model ")).map(|link| format!("{} ({})", link.to, link.from)).collect())
}

/// The aggregates that keep their names, and can get other values.
fn redefined_aggregates<'a>(old: &'a GroupDefinition, new: &'a GroupDefinition) -> Vec<&'a str> {
    let (old, new) = (meanings(old), meanings(new));
    let changed = old.iter().filter(|(name, meaning)| new.get(*name).is_some_and(|other| other != *meaning));
    changed.map(|(name, _)| *name).collect()
}

/// What decides the value of each aggregate, with names in place of positions.
fn meanings(group: &GroupDefinition) -> BTreeMap<&str, impl PartialEq> {
    let (features, options) = (&group.features, Options::of(&group.features));
    let name = |at: &u16| features[usize::from(*at)].name.as_str();
    let event_id = Vec::from_iter(options.event_id.iter().flat_map(|id| id.columns.iter().map(name)));
    let outputs = aggregates_of(features).into_iter().zip(&features[writable_count(features)..]).enumerate();
    BTreeMap::from_iter(outputs.map(|(number, (aggregate, output))| {
        let (input, variant) = (aggregate.of.as_ref().map(name), options.variant(number).cloned());
        (output.name.as_str(), (Aggregate { of: None, ..aggregate }, input, variant, event_id.clone()))
    }))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::catalog::Definition;

    use super::*;
    use crate::parse_definitions;

    const TOTAL: &str = "{name: total, function: sum, of: amount, window: 7d}";

    fn group(features: &str, aggregates: &str) -> GroupDefinition {
        let head = "kind: feature_group, project: shop, name: orders, version: 1, entity: buyer";
        let text = format!("{{{head}, features: [{features}], aggregates: [{aggregates}]}}");
        let Definition::Group(group) = parse_definitions("", &text).unwrap().remove(0) else { panic!() };
        group
    }

    #[test]
    fn an_aggregate_is_redefined_by_its_own_changes_but_not_by_moving() {
        let (amount, tax) = ("{name: amount, type: Float64}", "{name: tax, type: Float64}");
        let old = group(amount, TOTAL);
        let moved = group(&format!("{tax}, {amount}"), &format!("{{name: n, function: count, window: 1d}}, {TOTAL}"));
        assert!(needs_rebuild(&old, &moved) && redefined_aggregates(&old, &moved).is_empty());
        for (from, to) in [("7d", "1d"), ("sum", "max"), ("of: amount", "of: tax"), ("}", ", filter: amount > 1}")] {
            let new = group(&format!("{amount}, {tax}"), &TOTAL.replace(from, to));
            assert_eq!(redefined_aggregates(&old, &new), ["total"], "{to}");
        }
    }
}
