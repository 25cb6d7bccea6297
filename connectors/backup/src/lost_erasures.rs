//! Erasures that are recorded outside a cluster, but that it has lost, as in a volume rollback.

use std::collections::BTreeSet;
use std::fmt;

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::catalog::Definition;
use stoa_protocol::erasure::{Erasure, ErasureChange, KeyHash, ListId};
use stoa_protocol::{ClusterId, ErrorClass};

use crate::erasures::{ERASURES, coverage, merge};
use crate::error::first_few;
use crate::{Error, Repository};

/// One cluster's erasure lists, as backup and history destinations have them.
#[derive(Debug, Default)]
pub struct RecordedErasures {
    pub(crate) lists: Vec<ErasureChange>,
    /// A message for each file that could not be read.
    pub damage: Vec<String>,
}

/// The recorded erasures and lifts that a cluster lacks.
#[derive(Debug, Default)]
pub struct LostErasures {
    /// Each with the feature groups that can hold its rows.
    changes: Vec<(ErasureChange, Vec<String>)>,
    /// The number of keys whose erasure is missing.
    pub erased: u64,
    /// The number of keys that the cluster still blocks although their erasure was lifted.
    pub lifted: u64,
}

impl RecordedErasures {
    /// Adds the lists that `stoa forget` has recorded at a destination. Returns whether there are any.
    ///
    /// # Errors
    /// The storage fails.
    pub async fn add_records(&mut self, destination: &Repository, cluster: ClusterId) -> Result<bool, Error> {
        let found = destination.recorded_erasures(Some(cluster)).await?;
        self.damage.extend(found.damage.iter().map(|error| format!("{error}; its erasures are not applied")));
        let has_lists = !found.lists.is_empty();
        self.lists = merge(self.lists.drain(..).chain(found.lists));
        Ok(has_lists)
    }

    /// Adds those lists and the newest backup's, which has the erasures that `stoa forget` could not record.
    ///
    /// # Errors
    /// The storage fails.
    pub async fn add_backups(&mut self, backups: &Repository, cluster: ClusterId) -> Result<(), Error> {
        self.add_records(backups, cluster).await?;
        if let Some((_, catalog)) = backups.newest_after(0).await?.filter(|(of, _)| of.cluster == cluster) {
            let saved = catalog.fields.value(ERASURES).ok().flatten().unwrap_or_default();
            self.lists = merge(self.lists.drain(..).chain(saved.lists));
        }
        Ok(())
    }

    /// Compares the lists that `is_wanted` accepts with the cluster's. The caller must be allowed to read those.
    ///
    /// # Errors
    /// A request fails.
    pub async fn lost<T: Transport>(
        &self,
        client: &Client<T>,
        is_wanted: impl Fn(&ListId) -> bool,
    ) -> Result<LostErasures, Error> {
        let mut lost = LostErasures::default();
        if self.lists.is_empty() {
            return Ok(lost);
        }
        let live = client.export_erasures(&is_wanted).await?;
        for recorded in &self.lists {
            if !is_wanted(&recorded.list) {
                continue;
            }
            let known = live.iter().find(|of| of.list == recorded.list).map_or(&[][..], |of| &of.erased);
            let (list, before) = (recorded.list.clone(), lost.erased);
            let erased = lost.count_missing(&recorded.erased, known);
            let groups = if lost.erased > before { covered_groups(client, &list).await? } else { Vec::new() };
            if !erased.is_empty() {
                lost.changes.push((ErasureChange { list, erased, lifted: Vec::new() }, groups));
            }
        }
        Ok(lost)
    }
}

impl LostErasures {
    /// Whether the cluster lacks nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The feature groups that [`Self::reapply`] deletes rows from.
    pub fn groups(&self) -> Vec<String> {
        Vec::from_iter(BTreeSet::from_iter(self.changes.iter().flat_map(|(_, groups)| groups.clone())))
    }

    /// Blocks the keys again and deletes their old rows.
    ///
    /// # Errors
    /// A request fails, or the caller may not erase. The unfinished erasures then still count as lost.
    pub async fn reapply<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        for (change, groups) in &self.changes {
            // Until the rows are gone, the cluster's records have the right cutoffs but are a microsecond too old.
            let mut provisional = change.clone();
            let keys = provisional.erased.iter_mut().filter(|(hash, of)| !hash.is_exclusion(of));
            keys.for_each(|(_, of)| of.erased_us = of.erased_us.saturating_sub(1));
            client.change_erasures(&provisional).await?;
            for group in groups {
                let purged = client.purge_missed(&provisional, group).await;
                purged.map_err(|source| Error::Group { group: group.clone(), source })?;
            }
            client.change_erasures(change).await?;
            if !groups.is_empty() {
                client.confirm_erasures(change.list.salt).await?;
            }
        }
        Ok(())
    }

    /// Reapplies them for a command that is about to copy rows, and returns a warning if there were any. `option` names
    /// their destination for `stoa forget`.
    ///
    /// # Errors
    /// Erased rows may remain. A lost lift exposes no data, so it is only a warning if the caller may not repeat it.
    pub async fn reapply_before_copy<T: Transport>(
        &self,
        client: &Client<T>,
        option: &str,
    ) -> Result<Option<String>, Error> {
        match self.reapply(client).await {
            Ok(()) => Ok((!self.is_empty()).then(|| format!("{self}; they have been applied again"))),
            Err(Error::Catalog(error)) if error.class() == ErrorClass::Reject => {
                let problem = format!("{self}. As admin, run `stoa forget reapply {option}` ({error})");
                if self.erased > 0 { Err(Error::Refused(problem)) } else { Ok(Some(problem)) }
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the records that would change `known`, which is sorted by hash.
    fn count_missing(
        &mut self,
        recorded: &[(KeyHash, Erasure)],
        known: &[(KeyHash, Erasure)],
    ) -> Vec<(KeyHash, Erasure)> {
        let mut missing = Vec::new();
        for &(hash, erasure) in recorded {
            match known.binary_search_by_key(&hash, |of| of.0).map(|at| known[at].1) {
                Ok(live) if live.merge(erasure) == live => continue,
                _ if hash.is_exclusion(&erasure) => {}
                Ok(live) if live.merge(erasure) == (Erasure { lifted: true, ..live }) => self.lifted += 1,
                _ => self.erased += 1,
            }
            missing.push((hash, erasure));
        }
        missing
    }
}

impl fmt::Display for LostErasures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the cluster has lost erasure records (erased keys: {}, lifted keys: {})", self.erased, self.lifted)?;
        match &self.groups()[..] {
            [] => Ok(()),
            groups => write!(f, " that cover {}", first_few(groups, ", ")),
        }
    }
}

/// Whoever may erase a list's keys sees all of these.
async fn covered_groups<T: Transport>(client: &Client<T>, list: &ListId) -> Result<Vec<String>, Error> {
    let definitions = client.definitions(&[]).await?;
    let is_covered = coverage(list, definitions.iter());
    Ok(Vec::from_iter(definitions.iter().filter_map(|definition| match definition {
        Definition::Group(of) if is_covered(of) => Some(format!("{}/{}@{}", of.project, of.name, of.version)),
        _ => None,
    })))
}
