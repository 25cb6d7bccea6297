//! What `personal` marks protect besides values, and where they protect nothing.

use std::collections::BTreeSet;

use stoa_protocol::access::{Access, EVERYBODY};
use stoa_protocol::data_health::{Problem, kind};
use stoa_protocol::encoders::PersonalFeatures;
use stoa_protocol::{FeatureGroup, FeatureView};

use crate::access::permissions::Principal;
use crate::error::name_list;
use crate::state::{Catalog, KnownSource, KnownView, subject_of};

/// The principal of HTTP callers without credentials, on nodes that admit them.
const GUEST: &str = "guest";

impl Catalog {
    /// A notice if the `personal` marks of a feature group do not protect their features.
    pub fn personal_notice(&self, group: &FeatureGroup) -> Option<Problem> {
        let (subject, project) = (subject_of(group), &group.project);
        let mut personal = self.about(&subject)?.personal_features(group);
        personal.retain(|at| !group.features[usize::from(*at)].dropped);
        // The marks of a log are those of its sources, which get the notice.
        if personal.is_empty() || group.is_log() {
            return None;
        }
        let names = |positions: &BTreeSet<u16>| {
            let features = name_list(positions.iter().map(|at| group.features[usize::from(*at)].name.as_str()));
            format!("{features} of {}", group.full_name())
        };
        let notice = |reason, cause, remedy: &str| {
            let mut notice = Problem::new(kind::PERSONAL, reason, Some(subject.clone()), cause).with_remedy(remedy);
            notice.is_warning = true;
            Some(notice)
        };
        let Some(access) = self.access(project) else {
            let cause = format!("`personal` has no effect on {}, because project {project} is open.", names(&personal));
            let remedy =
                format!("Add `access: {{owners: [NAME]}}` to project {project}, with the names of its owners.");
            return notice("open_project", cause, &remedy);
        };
        // The empty name matches only the wildcard.
        for (reason, name, readers) in [
            ("wildcard", "", "anyone with a certificate or token"),
            ("guest", GUEST, "callers without credentials, on nodes with `http.guests`,"),
        ] {
            let exposed = &personal & &self.readable(&Principal::Certificate(name.into()), group.id);
            if !exposed.is_empty() {
                let cause = format!("`personal` has no effect on {}, which {readers} can read.", names(&exposed));
                let remedy = format!("Remove {} in the `access` of project {project}.", entries_for(access, name));
                return notice(reason, cause, &remedy);
            }
        }
        for KnownView { view, on_demand, .. } in self.readers(group.id) {
            let Some(fit) = on_demand.as_ref().and_then(|of| of.fitted_on()) else { continue };
            let read = view.features.iter().filter(|of| of.group == group.id && fit.values_of.contains(&of.name));
            let copied = &personal & &BTreeSet::from_iter(read.map(|of| of.feature));
            if !copied.is_empty() {
                let holder = match view.project == *project {
                    true => format!("view {}", view.full_name()),
                    false => format!("a view of project {}", view.project),
                };
                let cause = format!(
                    "`personal` does not fully protect {}: the definition of {holder} has values of it in its constants.",
                    names(&copied)
                );
                return notice("constants", cause, "Fit the encoders again as a new version, and drop that view.");
            }
        }
        let probed = &personal & &BTreeSet::from_iter(group.event_id()?.columns);
        if probed.is_empty() {
            return None;
        }
        let cause = format!(
            "`personal` does not fully protect {}: it is in the `event_id`, so a writer can test a guess by writing it \
             and reading whether the event was counted.",
            names(&probed)
        );
        notice("event_id", cause, "Identify events by a feature that is not personal, in a new version.")
    }

    /// The personal features among those that a view reads.
    pub fn personal_in_view(&self, view: &FeatureView) -> PersonalFeatures {
        let mut personal = PersonalFeatures::default();
        for group in self.groups_of(view) {
            let positions = self.personal_features(group);
            let read = view.features.iter().filter(|of| of.group == group.id && positions.contains(&of.feature));
            personal.names.extend(read.map(|of| of.name.clone()));
        }
        personal
    }

    /// Whether the caller may learn which events were duplicates. That tells which event IDs are stored.
    pub fn may_see_duplicates(&self, principal: &Principal, group: &FeatureGroup) -> bool {
        let denied = self.denied_personal(principal, group);
        denied.is_empty() || group.event_id().is_none_or(|id| !id.columns.iter().any(|at| denied.contains(at)))
    }

    /// Whether the caller may see the results of a check, which describe the values that it reads.
    pub fn may_see_results(&self, principal: &Principal, group: &FeatureGroup, check: &str) -> bool {
        self.role(principal, &group.project).is_some() && !self.checks_denied_feature(principal, group, check)
    }

    /// Whether a check reads a personal feature that the caller may not. A check that has been removed may have read any
    /// feature.
    pub fn checks_denied_feature(&self, principal: &Principal, group: &FeatureGroup, check: &str) -> bool {
        let denied = self.denied_personal(principal, group);
        let inputs = || self.checks(group).all.iter().find(|of| of.name == check)?.inputs(&group.features);
        !denied.is_empty() && inputs().is_none_or(|inputs| inputs.iter().any(|at| denied.contains(at)))
    }

    /// The columns for which the caller may not see how many of a source's records have a value. Writers see all,
    /// because they run the source.
    pub fn hidden_columns(&self, principal: &Principal, source: &KnownSource) -> BTreeSet<&str> {
        let known = self.group(source.group).filter(|_| self.may_write(principal, source.group).is_err());
        let Some(group) = known.map(|known| &known.group) else { return BTreeSet::new() };
        let denied = self.denied_personal(principal, group);
        denied.iter().filter_map(|at| group.features.get(usize::from(*at))).flat_map(|of| of.names()).collect()
    }
}

/// The entries of the access rules that let a principal read personal features, such as "`*` from `owners`".
fn entries_for(access: &Access, principal: &str) -> String {
    let lists = [("owners", &access.owners), ("personal", &access.personal)];
    let entries = lists.into_iter().flat_map(|(list, entries)| {
        let matching = entries.iter().filter(|entry| *entry == EVERYBODY || *entry == principal);
        matching.map(move |entry| format!("`{entry}` from `{list}`"))
    });
    Vec::from_iter(entries).join(" and ")
}
