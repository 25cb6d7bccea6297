//! Restores the grants that a generation switch removed together with their features.

use stoa_protocol::about::FullName;
use stoa_protocol::catalog::GrantDefinition;

use crate::state::catalog::Catalog;

impl Catalog {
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
}
