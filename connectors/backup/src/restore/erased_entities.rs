//! Tells the cluster whose keys the erasure lists of a restore hold, and what the restore cannot remove of them.

use stoa_protocol::Feature;
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::Definition;
use stoa_protocol::erasure::{Erasure, ErasureChange, KeyHash};
use stoa_protocol::erasure_work::Decision;
use stoa_protocol::logging::LOG_ENTITY;
use stoa_protocol::text::timestamp;

use crate::Manifest;
use crate::erasures::{ERASURES, covers};
use crate::manifest::SavedCatalog;

/// A list applies to the backup's entities in every feature group of the cluster. Its other entities are not decided.
/// `filled` has the feature groups whose rows are restored.
pub(super) fn decision(
    change: &ErasureChange,
    (manifest, saved): (&Manifest, &SavedCatalog),
    filled: &[CatalogEntry],
) -> Decision {
    let mut decision = Decision::new(change.list.salt);
    decision.is_merge = true;
    decision.included.extend(saved.entries.iter().filter_map(|entry| match &entry.definition {
        Definition::Entity(entity) if change.list.scope.positions(entity).is_some() || entity.name == LOG_ENTITY => {
            Some(entity.name.clone())
        }
        _ => None,
    }));
    let has_aggregates = |entry: &&CatalogEntry| {
        matches!(&entry.definition, Definition::Group(group) if group.features.iter().any(Feature::is_aggregate_state))
            && covers(&change.list, std::slice::from_ref(*entry), &saved.entries)
    };
    if filled.iter().any(|entry| has_aggregates(&entry)) {
        let own = saved.fields.value(ERASURES).ok().flatten().unwrap_or_default().lists;
        let own = own.iter().find(|of| of.list == change.list).map_or(&[][..], |of| &of.erased);
        decision.problems.extend(lacked(change, own, manifest.started_us));
    }
    decision
}

/// A cluster that had lost an erasure can have added later events to the erased ones. In the hop of the erasure, the
/// aggregates cannot tell them apart.
fn lacked(change: &ErasureChange, own: &[(KeyHash, Erasure)], started_us: i64) -> Option<String> {
    let erased_us = |hash| own.binary_search_by_key(hash, |of| of.0).ok().map(|at| own[at].1.erased_us);
    let keys = change.erased.iter().filter(|(hash, of)| !hash.is_exclusion(of));
    let lacked = keys.filter(|(hash, of)| of.erased_us < started_us && erased_us(hash) < Some(of.erased_us));
    let times = lacked.map(|(_, erasure)| erasure.erased_us);
    let (first, last) = (timestamp(times.clone().min()?), timestamp(times.max()?));
    Some(format!(
        "the backup lacks earlier erasures, so its aggregates may still count erased events of keys that have later \
         ones; repeat the erasures from {first} to {last}"
    ))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::erasure::{ErasureScope, ListId, Salt};

    use super::*;

    #[test]
    fn only_an_erasure_from_before_the_backup_that_it_lacks_is_a_problem() {
        let erased = |us| vec![(KeyHash::default(), Erasure { erased_us: us, until_us: us, lifted: false })];
        let list = ListId { salt: Salt { bits: 1 }, scope: ErasureScope { columns: vec![], excluded: vec![] } };
        let change = ErasureChange { list, erased: erased(10), lifted: vec![] };
        let cases = [(vec![], 20), (erased(5), 20), (erased(10), 20), (vec![], 9)];
        let problems = cases.map(|(own, started_us)| lacked(&change, &own, started_us).is_some());
        assert_eq!(problems, [true, true, false, false]);
    }
}
