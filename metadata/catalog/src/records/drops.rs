//! The unversioned part of [kept drops](stoa_protocol::kept_drop): their times, training sets and load records.

use std::sync::Arc;

use imbl::OrdMap;
use stoa_protocol::ErrorBody;
use stoa_protocol::about::Subject;
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list};
use stoa_protocol::kept_drop::DropId;
use stoa_protocol::training::{TrainingChange, TrainingSet};

use super::loads::{LoadRecords, Stored};
use super::relocation::Relocation;
use super::training::Records;
use crate::state::{Catalog, Dropped, chunks};

/// One record for each kept drop of the catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DropRecords(OrdMap<DropId, Arc<DropRecord>>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct DropRecord {
    /// Commands that change definitions carry no time, so the leader adds it afterwards.
    dropped_us: Option<i64>,
    /// The encoded size of all that is kept in the metadata.
    bytes: u64,
    sets: Vec<TrainingSet>,
    loads: Option<Arc<Stored>>,
}
stoa_protocol::wire_struct!(DropRecord { dropped_us, bytes, sets: list, loads });

impl DropRecords {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// When something was dropped, once that is [recorded](Self::date).
    pub fn dropped_us(&self, id: DropId) -> Option<i64> {
        self.0.get(&id)?.dropped_us
    }

    /// The encoded size of a kept drop.
    pub fn bytes(&self, id: DropId) -> u64 {
        self.0.get(&id).map_or(0, |record| record.bytes)
    }

    /// The named training sets of a dropped view.
    pub fn training_sets(&self, id: DropId) -> &[TrainingSet] {
        self.0.get(&id).map_or(&[], |record| &record.sets)
    }

    /// Copies the records of what has just been dropped, from before the drop.
    pub fn keep(&mut self, dropped: &Dropped, records: &Records, loads: &LoadRecords) {
        let mut record = DropRecord::default();
        match &dropped.subject {
            Subject::View(view) => {
                record.sets.extend(records.training_sets(None).filter(|of| of.view == *view).cloned())
            }
            Subject::Group(group) => record.loads = loads.stored(group),
            _ => {}
        }
        record.bytes = (record.to_bytes().len() + dropped.to_bytes().len()) as u64;
        self.0.insert(dropped.id, record.into());
    }

    /// Puts back the records of a drop that has just been undone in `catalog`.
    ///
    /// # Errors
    /// If its training sets exceed a limit, or are no longer protected.
    pub fn put_back(
        &self,
        dropped: &Dropped,
        (records, loads): (&mut Records, &mut LoadRecords),
        catalog: &Catalog,
        cluster_version: u32,
    ) -> Result<(), ErrorBody> {
        if let Subject::Group(group) = &dropped.subject {
            loads.set_stored(group, self.0.get(&dropped.id).and_then(|record| record.loads.clone()));
        }
        let sets = self.training_sets(dropped.id);
        if !sets.is_empty() {
            catalog.check_still_personal(dropped)?;
        }
        for set in sets {
            if records.training_set(&set.name).is_none() {
                records.change(&TrainingChange::Save(set.clone()), None, catalog, cluster_version)?;
            }
        }
        Ok(())
    }

    /// Gives a time to the drops that have none.
    pub fn date(&mut self, now_us: i64) {
        self.update(|record| record.dropped_us.is_none(), |record| record.dropped_us = Some(now_us));
    }

    /// Forgets the training sets with the name of a new one, which has overwritten their files.
    pub fn forget_set(&mut self, name: &str) {
        self.update(|of| of.sets.iter().any(|set| set.name == name), |of| of.sets.retain(|set| set.name != name));
    }

    /// Invalidates the table positions, because the rows may lack some of what was loaded.
    pub fn invalidate_tables(&mut self) {
        self.update(|_| true, |record| record.loads.iter_mut().for_each(|of| Arc::make_mut(of).invalidate_tables()));
    }

    /// Changes the locations of the training sets.
    pub fn relocate(&mut self, relocation: &Relocation) {
        let moved = |set: &TrainingSet| Some(TrainingSet { location: relocation.training_set(set)?, ..set.clone() });
        self.update(|_| true, |record| record.sets = record.sets.iter().filter_map(moved).collect());
    }

    /// Discards the records of drops that are no longer kept.
    pub fn prune(&mut self, catalog: &Catalog) {
        for id in Vec::from_iter(self.0.keys().copied().filter(|id| catalog.kept_drop(*id).is_none())) {
            self.0.remove(&id);
        }
    }

    /// The encoding, one drop at a time.
    pub fn chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.0.into_iter().map(Arc::new))
    }

    /// Decodes [`Self::chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self(get_list::<(DropId, Arc<DropRecord>)>(input, "records of drops")?.into_iter().collect()))
    }

    fn update(&mut self, is_affected: impl Fn(&DropRecord) -> bool, update: impl Fn(&mut DropRecord)) {
        for id in Vec::from_iter(self.0.iter().filter(|(_, record)| is_affected(record)).map(|(id, _)| *id)) {
            update(Arc::make_mut(&mut self.0[&id]));
        }
    }
}
