//! What two joining clusters learn from each other about the locations of their projects.

use std::collections::BTreeSet;

use stoa_protocol::failover::UNKNOWN_CLUSTER;
use stoa_protocol::federation::Location;

use super::JoinSide;

/// The locations to assign before a join. A disagreement that terms cannot resolve remains a conflict of the join.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Relocations {
    /// The locations that the home cluster adopts from the member.
    pub home: Vec<Location>,
    /// The locations that the member adopts from the home cluster.
    pub member: Vec<Location>,
}

impl Relocations {
    /// Compares the catalogs.
    pub fn new(home: JoinSide<'_>, member: JoinSide<'_>) -> Self {
        let is_listed = home.catalog.federation().is_some_and(|federation| federation.cluster(member.name).is_some());
        let was_member = member.catalog.federation().is_some_and(|federation| !federation.is_home());
        let mut found = Self::default();
        for project in member.catalog.projects.keys() {
            let [mut at_home, at_member] = [home, member].map(|side| side.catalog.location_as(side.name, project));
            let is_located = |side: JoinSide<'_>| side.catalog.locations.contains_key(project);
            let is_defined = home.catalog.project(project).is_some();
            if at_member.definition.cluster == UNKNOWN_CLUSTER || !(is_defined || was_member) {
                continue;
            }
            let is_forgotten = !is_located(home) && (!is_defined || !(is_listed || home.with_rows.contains(project)));
            if at_member.term > at_home.term
                || at_home.definition.cluster == UNKNOWN_CLUSTER
                || (was_member && is_forgotten)
            {
                found.home.push(at_member);
            } else if at_home.definition.cluster != at_member.definition.cluster {
                let is_related = is_located(member) || (is_listed && member.with_rows.contains(project));
                found.member.extend((is_related && at_home.term > at_member.term).then_some(at_home));
            } else if was_member && !is_listed && at_home.term == at_member.term {
                // Mirrors that were added after the home cluster's backup keep their rows.
                let known = std::mem::take(&mut at_home.definition.mirrors);
                let all = BTreeSet::from_iter(known.iter().cloned().chain(at_member.definition.mirrors));
                at_home.definition.mirrors = Vec::from_iter(all);
                found.home.extend((at_home.definition.mirrors != known).then_some(at_home));
            }
        }
        found
    }
}
