//! The erasure lists in a backup.

use std::collections::BTreeSet;

use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::Definition;
use stoa_protocol::erasure::{ErasureChange, ListId};
use stoa_protocol::tagged::Tag;

use crate::manifest::SavedCatalog;
use crate::{Error, Manifest, Repository};

/// The field of [`SavedCatalog::fields`].
pub(crate) const ERASURES: Tag<SavedErasures> = Tag::new(2);

#[derive(Debug, Default)]
pub(crate) struct SavedErasures {
    pub lists: Vec<ErasureChange>,
}
stoa_protocol::wire_struct!(SavedErasures { lists: list });

/// Whether a list covers one of the feature groups among `groups`, whose entities are in `catalog`.
pub(crate) fn covers(list: &ListId, groups: &[CatalogEntry], catalog: &[CatalogEntry]) -> bool {
    let entities = catalog.iter().filter_map(|entry| match &entry.definition {
        Definition::Entity(entity) if list.scope.positions(entity).is_some() => Some(&entity.name),
        _ => None,
    });
    let entities: BTreeSet<&String> = entities.collect();
    groups.iter().any(|entry| matches!(&entry.definition, Definition::Group(group) if entities.contains(&group.entity)))
}

impl Repository {
    /// The lists of a backup and of the newest one, so that restoring an old backup does not undo later erasures.
    pub(crate) async fn erasures(
        &self,
        manifest: &Manifest,
        saved: &SavedCatalog,
    ) -> Result<Vec<ErasureChange>, Error> {
        let lists_of = |saved: &SavedCatalog| saved.fields.value(ERASURES).ok().flatten().unwrap_or_default().lists;
        let mut lists = lists_of(saved);
        let Some(&newest) = self.contents().await?.complete.last().filter(|newest| **newest > manifest.number) else {
            return Ok(lists);
        };
        match async { self.catalog(&self.manifest(newest).await?).await }.await {
            Ok(catalog) => lists.extend(lists_of(&catalog)),
            Err(error @ (Error::Damaged { .. } | Error::Unreadable { .. })) => self.progress.warn(&format!(
                "{error}; if keys were erased after backup {}, run `stoa forget` for them again",
                manifest.number
            )),
            Err(error) => return Err(error),
        }
        Ok(lists)
    }
}
