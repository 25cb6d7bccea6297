//! The [load records](stoa_protocol::loads) of feature groups. Like [`crate::Records`], they are not versioned, a copy
//! takes constant time, and a change that fails leaves them as they were.

use std::sync::Arc;

use imbl::OrdMap;
use stoa_protocol::about::FullName;
use stoa_protocol::codec::{DecodeError, Reader, get_list};
use stoa_protocol::generation::SWITCHES_MAX;
use stoa_protocol::loads::{
    INTERRUPTED_AFTER_US, LOADS_MAX, Load, LoadMode, LoadOutcome, Loads, TABLES_MAX, TablePosition,
};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};

use crate::error::reject;
use crate::state::{Catalog, chunks, name_of};

/// The load records of a cluster, by the name of the feature group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoadRecords(OrdMap<FullName, Arc<Stored>>);

/// The records of one feature group, newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Stored {
    loads: Vec<Load>,
    tables: Vec<TablePosition>,
}
stoa_protocol::wire_struct!(Stored { loads: list, tables: list });

impl LoadRecords {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The records of a feature group, with the outcomes that follow from the time and from its switches.
    pub fn list(&self, group: &FeatureGroup, catalog: &Catalog, now_us: i64) -> Loads {
        let Stored { mut loads, tables } = self.0.get(&name_of(group)).map(|of| Stored::clone(of)).unwrap_or_default();
        let generations = catalog.generations(group.id);
        // The outcome of a load is unknown once a later switch has been dropped from the list.
        if let Some(of) = generations.filter(|of| of.switches.len() == SWITCHES_MAX) {
            loads.retain(|load| load.updated_us >= of.switches[0].at_us);
        }
        for load in &mut loads {
            let is_kept = generations.is_none_or(|of| of.keeps(load.generation, load.updated_us));
            load.outcome = match load.outcome {
                LoadOutcome::Running if !is_running(load, now_us) => LoadOutcome::Interrupted,
                LoadOutcome::Finished if !is_kept && load.mode != LoadMode::Backfill => LoadOutcome::RolledBack,
                other => other,
            };
        }
        let mut found = Loads::default();
        (found.generation, found.loads, found.tables) = (group.id, loads, tables);
        found
    }

    /// Adds or updates a load. One that has ended only changes between finished and rolled back.
    ///
    /// # Errors
    /// If the feature group is missing, or the load is running for another principal.
    pub fn record(&mut self, load: &Load, catalog: &Catalog) -> Result<(), ErrorBody> {
        use LoadOutcome::{Finished, RolledBack, Running};
        let group = catalog.find_group(&load.group.project, &load.group.name, load.group.version)?;
        let stored = Arc::make_mut(self.0.entry(load.group.clone()).or_default());
        // Replacing an offline-only feature group does not change its generation, so invalidate the positions
        // explicitly.
        if catalog.is_offline(group)
            && (load.mode, load.outcome) == (LoadMode::Replace, Finished)
            && stored.loads.iter().all(|known| known.id != load.id || known.outcome == Running)
        {
            stored.invalidate_tables();
        }
        let Some(known) = stored.loads.iter_mut().find(|known| known.id == load.id) else {
            stored.add(load);
            return Ok(());
        };
        match (known.outcome, load.outcome) {
            (Running, _) if known.principal != load.principal => {
                return reject(ErrorCode::Forbidden, format!("this load belongs to {}", known.principal));
            }
            (Running, _) => {
                let started_us = known.started_us;
                known.clone_from(load);
                known.started_us = started_us;
            }
            (Finished, RolledBack) | (RolledBack, Finished) => {
                known.outcome = load.outcome;
                stored.invalidate_tables();
            }
            _ => {}
        }
        Ok(())
    }

    /// Replaces the position with the same generation and location.
    ///
    /// # Errors
    /// If the generation is neither current nor staged, because some of the rows then went to another one.
    pub fn set_table(&mut self, position: &TablePosition, catalog: &Catalog) -> Result<(), ErrorBody> {
        let id = position.generation;
        let Some(known) = catalog.stored_group(id).filter(|_| !catalog.is_retired(id)) else {
            return reject(ErrorCode::Conflict, "the feature group was replaced during the load; run it again");
        };
        catalog.check_primary(&known.group.project)?;
        let tables = &mut Arc::make_mut(self.0.entry(name_of(&known.group)).or_default()).tables;
        let is_of_other = |of: &TablePosition| of.generation != id && catalog.stored_group(of.generation).is_some();
        tables.retain(|of| of.location != position.location || is_of_other(of));
        tables.insert(0, position.clone());
        tables.truncate(TABLES_MAX);
        Ok(())
    }

    /// Transfers the table positions of a generation to a successor that continues its history.
    pub fn move_tables(&mut self, from: &FeatureGroup, to: FeatureGroupId) {
        let tables = self.0.get_mut(&name_of(from)).into_iter().flat_map(|stored| &mut Arc::make_mut(stored).tables);
        tables.filter(|of| of.generation == from.id).for_each(|of| of.generation = to);
    }

    /// Invalidates the table positions of some feature groups.
    pub fn invalidate_tables(&mut self, is_affected: impl Fn(&FullName) -> bool) {
        for name in Vec::from_iter(self.0.keys().filter(|name| is_affected(name)).cloned()) {
            Arc::make_mut(&mut self.0[&name]).invalidate_tables();
        }
    }

    /// Discards the records of dropped feature groups. Those that have moved away keep only invalid positions.
    pub fn prune(&mut self, catalog: &Catalog) {
        let dropped = self.0.keys().filter(|of| catalog.group_named(&of.project, &of.name, of.version).is_none());
        for name in Vec::from_iter(dropped.cloned()) {
            self.0.remove(&name);
        }
        // If the project moved back, a stale load would be mistaken for the latest one.
        for name in Vec::from_iter(self.0.keys().filter(|name| !catalog.is_primary(&name.project)).cloned()) {
            let stored = Arc::make_mut(&mut self.0[&name]);
            stored.loads.clear();
            stored.invalidate_tables();
        }
    }

    pub(super) fn stored(&self, group: &FullName) -> Option<Arc<Stored>> {
        self.0.get(group).cloned()
    }

    pub(super) fn set_stored(&mut self, group: &FullName, stored: Option<Arc<Stored>>) {
        self.0.remove(group);
        self.0.extend(stored.map(|stored| (group.clone(), stored)));
    }

    /// The encoding, one feature group at a time.
    pub fn chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.0.into_iter().map(Arc::new))
    }

    /// Decodes [`Self::chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self(get_list::<(FullName, Arc<Stored>)>(input, "load records")?.into_iter().collect()))
    }
}

impl Stored {
    fn add(&mut self, load: &Load) {
        if self.loads.len() >= LOADS_MAX {
            let oldest_ended = self.loads.iter().rposition(|known| !is_running(known, load.updated_us));
            self.loads.remove(oldest_ended.unwrap_or(LOADS_MAX - 1));
        }
        let at = self.loads.partition_point(|known| known.started_us > load.started_us);
        self.loads.insert(at, load.clone());
    }

    pub(super) fn invalidate_tables(&mut self) {
        self.tables.iter_mut().for_each(|position| position.generation = FeatureGroupId(0));
    }
}

fn is_running(load: &Load, now_us: i64) -> bool {
    load.outcome == LoadOutcome::Running && now_us.saturating_sub(load.updated_us) < INTERRUPTED_AFTER_US
}
