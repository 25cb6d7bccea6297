//! Reads the rows of a backup, and checks that all of them can be restored.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_protocol::Feature;
use stoa_protocol::about::FullName;
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::Definition;
use stoa_protocol::codec::put_bytes;
use stoa_protocol::stored_rows::StoredRows;

use crate::manifest::{GroupData, Manifest, Masks, SavedCatalog, UsedFile, catalog_name};
use crate::{Error, Phase, Repository, compute, concurrency};

/// A data file, and which of its rows are live if not all.
pub(crate) type Part = (UsedFile, Option<Vec<u8>>);

/// A feature group's rows in a backup, and its schema.
pub(crate) struct SavedGroup<'a> {
    pub data: &'a GroupData,
    /// Its name differs from that of `data` if it is restored under another one.
    pub entry: &'a CatalogEntry,
    pub name: FullName,
    pub features: &'a [Feature],
    /// The uncompressed size of its rows, once they have been verified.
    pub bytes: AtomicU64,
}

impl Repository {
    /// Reads and decodes every file of a backup. Returns an [`Error::Damaged`] for each one that is damaged or missing.
    ///
    /// # Errors
    /// The storage fails or the key is wrong.
    pub async fn verify(&self, manifest: &Manifest) -> Result<Vec<Error>, Error> {
        match self.catalog(manifest).await {
            Ok(saved) => self.verify_groups(manifest, &self.groups(manifest, &saved.entries)?).await,
            Err(error @ Error::Damaged { .. }) => Ok(vec![error]),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn catalog(&self, manifest: &Manifest) -> Result<SavedCatalog, Error> {
        self.read(&catalog_name(manifest.number)).await
    }

    /// The feature groups among `entries`.
    pub(crate) fn groups<'a>(
        &self,
        manifest: &'a Manifest,
        entries: &'a [CatalogEntry],
    ) -> Result<Vec<SavedGroup<'a>>, Error> {
        let by_id: std::collections::BTreeMap<_, _> =
            manifest.groups.iter().map(|of| (of.position.group, of)).collect();
        let saved = |entry: &'a CatalogEntry| {
            let Definition::Group(group) = &entry.definition else { return None };
            let data = entry.group.and_then(|id| by_id.get(&id));
            let foreign = || self.damaged(&catalog_name(manifest.number), "it belongs to another backup");
            let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
            Some(
                data.map(|data| SavedGroup { data, entry, name, features: &group.features, bytes: 0.into() })
                    .ok_or_else(foreign),
            )
        };
        entries.iter().filter_map(saved).collect()
    }

    pub(crate) async fn verify_groups(
        &self,
        manifest: &Manifest,
        groups: &[SavedGroup<'_>],
    ) -> Result<Vec<Error>, Error> {
        self.progress.start(Phase::Verifying, Some(groups.iter().map(|group| group.data.files.len() as u64).sum()));
        let masks = stream::iter(groups).map(async |group| self.parts(manifest, group.data).await.map(drop));
        let files = groups.iter().flat_map(|group| group.data.files.iter().map(move |used| (group, used)));
        let files = stream::iter(files).map(async |(group, UsedFile { file, live, .. })| {
            self.progress.advance(1);
            let rows = self.read_rows(file).await?;
            group.bytes.fetch_add(rows.bytes().len() as u64 * u64::from(*live) / u64::from(file.rows.max(1)), Relaxed);
            let checked = rows.layout().check_evolves_to(group.features);
            let checked = checked.and(compute(move || rows.check(|_| true)).await);
            checked.map_err(|error| self.damaged(&file.name(), error))
        });
        let damage = async |checked| match checked {
            Ok(()) => None,
            Err(error @ Error::Damaged { .. }) => Some(Ok(error)),
            Err(error) => Some(Err(error)),
        };
        masks.buffered(concurrency()).chain(files.buffered(concurrency())).filter_map(damage).try_collect().await
    }

    pub(crate) async fn parts(&self, manifest: &Manifest, group: &GroupData) -> Result<Vec<Part>, Error> {
        let Some(name) = group.masks_name(manifest.number) else {
            return Ok(group.files.iter().map(|used| (*used, None)).collect());
        };
        let mut bitmaps = self.read::<Masks>(&name).await?.bitmaps.into_iter();
        let part = |used: &UsedFile| {
            if !used.is_partial() {
                return Ok((*used, None));
            }
            let fits = |mask: &Vec<u8>| {
                mask.len() == used.file.rows.div_ceil(8) as usize
                    && mask.iter().map(|bits| bits.count_ones()).sum::<u32>() == used.live
            };
            let mask =
                bitmaps.next().filter(fits).ok_or_else(|| self.damaged(&name, "it belongs to another backup"))?;
            Ok((*used, Some(mask)))
        };
        group.files.iter().map(part).collect()
    }

    pub(crate) async fn live_rows(&self, (used, mask): &Part) -> Result<StoredRows, Error> {
        let rows = self.read_rows(&used.file).await?;
        let Some(mask) = mask else { return Ok(rows) };
        let mut bytes = Vec::with_capacity(rows.bytes().len());
        for (_, row) in rows.iter().enumerate().filter(|(at, _)| mask[at / 8] >> (at % 8) & 1 == 1) {
            put_bytes(row, &mut bytes);
        }
        Ok(StoredRows::new(rows.layout().clone(), bytes.into()).expect("each row was given its length"))
    }
}
