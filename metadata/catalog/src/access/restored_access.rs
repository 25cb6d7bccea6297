//! Keeps restored access within the revocation list: in restores from older clients, which do not apply it themselves,
//! and for the grants that a generation switch removed together with their features.

use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::GrantDefinition;
use stoa_protocol::revocation::{Rule, RuleKind};

use crate::state::Catalog;

impl Catalog {
    /// Removes revoked access from backup entries, along with the views that need it, and adds the restrictions that
    /// were made after the backup.
    pub fn without_revoked(&self, entries: &[CatalogEntry]) -> Vec<CatalogEntry> {
        let is_revoked = |(project, name, version): (&String, &String, u32), feature: &str, to: &str| {
            let group = FullName { project: project.clone(), name: name.clone(), version };
            let subject = Some(Subject::Group(group.clone()));
            let saved = entries.iter().find(|of| of.definition.subject() == subject).and_then(|of| of.feature(feature));
            let live =
                || self.group_named(project, name, version)?.group.features.iter().find(|of| of.is_called(feature));
            self.is_grant_revoked(group, saved.or_else(live).map_or(feature, |of| &of.name), to)
        };
        let mut allowed = entries.to_vec();
        allowed.retain(|entry| {
            !entry.definition.view().is_some_and(|view| {
                let mut granted = view.features.iter().filter(|of| of.project != view.project);
                granted.any(|of| is_revoked((&of.project, &of.group, of.version), &of.feature, &view.project))
            })
        });
        for entry in &mut allowed {
            self.restrict(entry);
            // The entry of a project can have the grants that it has received.
            entry.grants.retain_mut(|of| {
                of.features.retain(|feature| !is_revoked((&of.project, &of.group, of.version), feature, &of.to));
                !of.features.is_empty()
            });
        }
        allowed
    }

    /// Replaces the remainder of a grant in `before`, the catalog before a rollback, with the whole grant. Nothing
    /// changes if the owner has revoked one of its features in the meantime.
    pub fn restore_grant(&mut self, grant: &GrantDefinition, before: &Self) {
        let GrantDefinition { project, group: name, version, to, .. } = grant;
        let [Some(old), Some(new)] = [before, &*self].map(|of| of.group_named(project, name, *version)) else { return };
        let mut rest = grant.clone();
        rest.features.retain(|name| old.group.features.iter().any(|feature| feature.is_called(name)));
        let is_granted = |name| before.grants_of(&old.group).any(|of| of.to == *to && of.features.contains(name));
        let group = FullName { project: project.clone(), name: name.clone(), version: *version };
        let mut features = new.group.features.iter().filter(|of| grant.features.iter().any(|name| of.is_called(name)));
        if rest.features.iter().all(is_granted)
            && !features.any(|of| self.is_grant_revoked(group.clone(), &of.name, to))
        {
            self.remove_grant(&rest);
            self.put_grant(grant.clone());
        }
    }

    fn restrict(&self, entry: &mut CatalogEntry) {
        let Some(subject) = entry.definition.subject() else { return };
        // An entry without access rules keeps the current ones.
        let is_closed = self.about(&subject).is_some_and(|about| about.access.is_some());
        let records = self.revocations.range(Rule::first(subject.clone())..);
        for (rule, record) in records.take_while(|(rule, _)| rule.subject == subject) {
            if record.is_in_force() && !(is_closed && rule.kind == RuleKind::Closed) {
                record.apply(entry);
            }
        }
    }
}
