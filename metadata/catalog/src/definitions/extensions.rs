//! The [extensions](stoa_protocol::extension) of definitions, such as the [checks](stoa_protocol::checks) of a feature
//! group. They are stored by name, and removed with their definition.

use std::sync::Arc;

use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::checks::Checks;
use stoa_protocol::codec::{DecodeError, Reader, get_list};
use stoa_protocol::extension::{ExtensionMap, Extensions};
use stoa_protocol::memory_quota::MemoryQuota;
use stoa_protocol::{ErrorBody, FeatureGroup};

use crate::access::permissions::{Principal, Visibility};
use crate::error::bad_request;
use crate::state::{Catalog, chunks, subject_of};

impl Catalog {
    /// The extensions of a definition, if it has any.
    pub fn extensions(&self, subject: &Subject) -> Option<&Extensions> {
        self.extensions.get(subject).map(|entry| &entry.1)
    }

    /// The extensions of a definition, as an entry of an [`ExtensionMap`].
    pub fn extension_entry(&self, definition: &Definition) -> Option<(Subject, Extensions)> {
        self.extensions.get(&definition.subject()?).map(|entry| entry.as_ref().clone())
    }

    /// A project's memory quota in bytes.
    pub fn memory_quota(&self, project: &str) -> Option<u64> {
        MemoryQuota::bytes_of(self.extensions(&Subject::Project(project.to_owned()))?)
    }

    /// The projects that have a memory quota, each with its bytes.
    pub fn memory_quotas(&self) -> impl Iterator<Item = (&str, u64)> {
        self.extensions.values().filter_map(|entry| entry.0.project().zip(MemoryQuota::bytes_of(&entry.1)))
    }

    /// The catalog for a release that predates memory quotas. That release would skip projects that have one, and
    /// everything that depends on them.
    #[must_use]
    pub fn without_memory_quotas(mut self) -> Self {
        for mut entry in Vec::from_iter(self.extensions.values().filter(|of| of.1.has::<MemoryQuota>()).cloned()) {
            Arc::make_mut(&mut entry).1.remove::<MemoryQuota>();
            self.put_extensions(entry);
        }
        self
    }

    /// Whether any definition has extensions.
    pub fn has_extensions(&self) -> bool {
        !self.extensions.is_empty()
    }

    /// The catalog for a release that predates extensions.
    #[must_use]
    pub fn without_extensions(mut self) -> Self {
        // That release would run these sources without their options.
        let shaped = self.sources().map(|known| &known.definition).filter(|source| !self.worker_can_run(source, None));
        for name in Vec::from_iter(shaped.map(|source| source.full_name())) {
            self.detach_source(&name);
            self.annotations.remove(&Subject::Source(name));
        }
        self.extensions.clear();
        self
    }

    /// Stores the extensions in `wanted` for a definition that was just stored. Returns whether anything changed.
    ///
    /// # Errors
    /// If they are invalid for the definition. If `wanted` has no entry for it, the current extensions are checked
    /// instead.
    pub fn set_extensions(&mut self, definition: &Definition, wanted: &ExtensionMap) -> Result<bool, ErrorBody> {
        let Some(subject) = definition.subject() else { return Ok(false) };
        let current = self.extensions(&subject);
        if let Definition::Source(source) = definition {
            self.check_shape(source, wanted.get(&subject).or(current))?;
        }
        let Some(wanted) = wanted.get(&subject).or(current).cloned() else { return Ok(false) };
        wanted.check(definition).or_else(|error| bad_request(format!("{subject}: {error}")))?;
        let differs = current.map_or(!wanted.is_empty(), |current| *current != wanted);
        if differs {
            self.put_extensions(Arc::new((subject, wanted)));
        }
        Ok(differs)
    }

    /// The encoding of the extensions, which [`Self::chunks`] omits.
    pub fn extension_chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.extensions.into_iter().map(|(_, entry)| entry))
    }

    /// Adds the contents of [`Self::extension_chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read_extensions(&mut self, input: &mut Reader<'_>) -> Result<(), DecodeError> {
        get_list(input, "extensions")?.into_iter().for_each(|entry| self.put_extensions(entry));
        Ok(())
    }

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

    pub(crate) fn put_extensions(&mut self, entry: Arc<(Subject, Extensions)>) {
        match entry.1.is_empty() {
            true => self.extensions.remove(&entry.0),
            false => self.extensions.insert(entry.0.clone(), entry),
        };
    }

    pub(crate) fn has_same_extensions(&self, other: &Self, id: &DefinitionId) -> bool {
        !matches!(id, DefinitionId::Of(subject) if self.extensions(subject) != other.extensions(subject))
    }
}

pub(crate) fn set_checks(options: &mut Extensions, checks: &Checks) {
    if checks.all.is_empty() { options.remove::<Checks>() } else { options.set(checks) }
}
