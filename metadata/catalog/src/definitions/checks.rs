//! The [checks](stoa_protocol::checks) of feature groups.

use stoa_protocol::catalog::Definition;
use stoa_protocol::checks::Checks;
use stoa_protocol::extension::{ExtensionMap, Extensions};
use stoa_protocol::{ErrorBody, FeatureGroup};

use crate::access::permissions::{Principal, Visibility};
use crate::state::{Catalog, subject_of};

impl Catalog {
    /// The checks of a feature group, which apply to all of its generations.
    pub fn checks(&self, group: &FeatureGroup) -> Checks {
        self.extensions(&subject_of(group)).and_then(|of| of.value().ok()?).unwrap_or_default()
    }

    /// The checks, if the caller may see the whole feature group. They can name features that a grant does not include.
    pub fn visible_checks(&self, principal: &Principal, group: &FeatureGroup) -> Checks {
        if self.visibility(principal, group) == Visibility::All { self.checks(group) } else { Checks::default() }
    }

    /// As [`Self::set_extensions`], for a restored or rolled back definition. Checks of features that it lacks are
    /// removed.
    ///
    /// # Errors
    /// If another extension does not fit.
    pub fn set_restored_extensions(
        &mut self,
        definition: &Definition,
        wanted: &ExtensionMap,
    ) -> Result<bool, ErrorBody> {
        if let (Definition::Group(group), Some(subject)) = (definition, definition.subject())
            && let Some(mut options) = wanted.get(&subject).or(self.extensions(&subject)).cloned()
            && let Some(mut checks) = options.value::<Checks>()?
        {
            checks.all.retain(|check| check.fits(&group.features).is_ok());
            set_checks(&mut options, &checks);
            return self.set_extensions(definition, &[(subject, options)].into());
        }
        self.set_extensions(definition, wanted)
    }
}

pub(crate) fn set_checks(options: &mut Extensions, checks: &Checks) {
    if checks.all.is_empty() { options.remove::<Checks>() } else { options.set(checks) }
}
