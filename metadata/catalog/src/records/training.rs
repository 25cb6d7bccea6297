//! The status of histories, and the records of training sets and exports.
//!
//! They change often or are large, so they are not part of the versioned [`Catalog`]. Only the replicas of the metadata
//! group have them. A copy takes constant time. A change that fails leaves them as they were.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use stoa_protocol::about::FullName;
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list};
use stoa_protocol::erasure_status::destination_of;
use stoa_protocol::history::{HistoryReport, HistoryStatus};
use stoa_protocol::training::{EXPORTS_MAX, ExportKey, TrainingChange, TrainingExport, TrainingRecords, TrainingSet};
use stoa_protocol::versions::ISOLATION_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};

use super::relocation::{Relocation, destination_of_set};
use crate::error::reject;
use crate::shared_limit::SharedLimit;
use crate::state::{Catalog, KnownHistory, chunks};

/// The records of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Records {
    histories: OrdMap<FeatureGroupId, Arc<Progress>>,
    sets: OrdMap<String, Arc<SavedSet>>,
    /// The size of the profiles in `sets`.
    profile_bytes: usize,
    exports: OrdMap<ExportKey, Arc<TrainingExport>>,
    exports_dropped: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Progress {
    report: HistoryReport,
    reported_us: Option<i64>,
    flush_requested: u64,
}
stoa_protocol::wire_struct!(Progress { report, reported_us, flush_requested });

#[derive(Debug, PartialEq, Eq)]
struct SavedSet {
    set: TrainingSet,
    /// The request that saved it. A retry of that request is not a conflict.
    request: Option<u128>,
}
stoa_protocol::wire_struct!(SavedSet { set, request });

impl Records {
    /// The status of a history, with `may_archive` unset.
    pub fn status(&self, history: &KnownHistory, now_us: i64) -> HistoryStatus {
        let progress = self.histories.get(&history.group).map(|known| Progress::clone(known)).unwrap_or_default();
        HistoryStatus {
            group: history.definition.group.clone(),
            group_id: history.group,
            retention_us: history.definition.setting.retention_us(),
            from_creation: history.from_creation,
            may_archive: false,
            report: progress.report,
            report_age_us: progress.reported_us.map(|reported_us| now_us.saturating_sub(reported_us).max(0)),
            flush_requested: progress.flush_requested,
        }
    }

    /// Stores an archiver's report.
    pub fn report(&mut self, group: FeatureGroupId, report: &HistoryReport, now_us: i64) {
        let progress = Arc::make_mut(self.histories.entry(group).or_default());
        let (mut report, last) = (report.clone(), std::mem::take(&mut progress.report));
        report.flush_done = report.flush_done.min(progress.flush_requested).max(last.flush_done);
        if report.location.is_empty() {
            (report.location, report.rows, report.open_gaps) = (last.location, last.rows, last.open_gaps);
        }
        (progress.report, progress.reported_us) = (report, Some(now_us));
    }

    /// Transfers the status of a history to the next generation of its feature group.
    pub fn move_history(&mut self, from: FeatureGroupId, to: FeatureGroupId) {
        if let Some(progress) = self.histories.remove(&from) {
            self.histories.insert(to, progress);
        }
    }

    /// Issues a flush ticket. Tickets follow the clock, so that a report from before the status was discarded (by a
    /// recovery, or by turning history off and on) cannot complete a later flush.
    pub fn request_flush(&mut self, group: FeatureGroupId, now_us: i64) -> u64 {
        let progress = Arc::make_mut(self.histories.entry(group).or_default());
        progress.flush_requested = (progress.flush_requested + 1).max(now_us.try_into().unwrap_or(0));
        progress.flush_requested
    }

    /// The training set with this name.
    pub fn training_set(&self, name: &str) -> Option<&TrainingSet> {
        self.sets.get(name).map(|saved| &saved.set)
    }

    /// The training sets after a name, sorted.
    pub fn training_sets(&self, after: Option<String>) -> impl Iterator<Item = &TrainingSet> {
        self.sets.range(following(after)).map(|(_, saved)| &saved.set)
    }

    /// The exports after a [key](TrainingExport::key), sorted.
    pub fn exports(&self, after: Option<ExportKey>) -> impl Iterator<Item = &TrainingExport> {
        self.exports.range(following(after)).map(|(_, export)| export.as_ref())
    }

    /// How many export records were discarded to stay within the limit.
    pub fn exports_dropped(&self) -> u64 {
        self.exports_dropped
    }

    /// Applies a change that the request with this ID asked for.
    ///
    /// # Errors
    /// A training set's name is taken, its view is missing, or it exceeds a limit.
    pub fn change(
        &mut self,
        change: &TrainingChange,
        request: Option<u128>,
        catalog: &Catalog,
        cluster_version: u32,
    ) -> Result<(), ErrorBody> {
        match change {
            TrainingChange::Save(set) => {
                self.check_share(set, cluster_version)?;
                self.save(set, request, catalog, cluster_version)?;
            }
            TrainingChange::Drop((name, created_us)) => {
                if self.training_set(name).is_some_and(|set| set.created_us == *created_us) {
                    self.remove_set(name);
                }
            }
            TrainingChange::Export(export) => self.add_export(export),
            TrainingChange::Restore(records) => *self = self.restored(records, catalog, cluster_version)?,
        }
        Ok(())
    }

    /// Discards the status of histories and the training sets of views that no longer exist.
    pub fn prune(&mut self, catalog: &Catalog) {
        let has_ended =
            |group: &FeatureGroupId| catalog.history(*group).is_none() && catalog.kept_group(*group).is_none();
        let ended = self.histories.keys().copied().filter(has_ended);
        for group in ended.collect::<Vec<_>>() {
            self.histories.remove(&group);
        }
        self.drop_sets_of(|view| !has_view(catalog, view));
    }

    /// Discards the training sets of some views.
    pub fn drop_sets_of(&mut self, is_dropped: impl Fn(&FullName) -> bool) {
        let dropped = self.training_sets(None).filter(|set| is_dropped(&set.view)).map(|set| set.name.clone());
        for name in dropped.collect::<Vec<_>>() {
            self.remove_set(&name);
        }
    }

    /// The destinations of the reported tables and of the training sets, with repetitions.
    pub fn destinations(&self) -> impl Iterator<Item = &str> {
        let tables = self.histories.values().filter_map(|progress| destination_of(&progress.report.location));
        tables.chain(self.training_sets(None).map(destination_of_set))
    }

    /// Changes the locations. A history at a forgotten destination counts as not archived yet.
    pub fn relocate(&mut self, relocation: &Relocation) {
        for (group, mut progress) in std::mem::take(&mut self.histories) {
            let report = &mut Arc::make_mut(&mut progress).report;
            match relocation.table(&report.location) {
                Some(location) => report.location = location,
                None => *report = HistoryReport { flush_done: report.flush_done, ..HistoryReport::default() },
            }
            self.histories.insert(group, progress);
        }
        for (name, saved) in self.sets.clone() {
            self.remove_set(&name);
            if let Some(location) = relocation.training_set(&saved.set) {
                self.put_set(SavedSet { set: TrainingSet { location, ..saved.set.clone() }, request: saved.request });
            }
        }
        for (_, export) in std::mem::take(&mut self.exports) {
            let path = relocation.path(&export.path).unwrap_or(&export.path).to_owned();
            self.add_export(&TrainingExport { path, ..TrainingExport::clone(&export) });
        }
    }

    /// The encoding, one record at a time.
    pub fn chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        chunks(self.histories.into_iter().map(Arc::new))
            .chain(chunks(self.sets.into_iter().map(|(_, saved)| saved)))
            .chain(chunks(self.exports.into_iter().map(|(_, export)| export)))
            .chain([self.exports_dropped.to_bytes()])
    }

    /// Decodes [`Self::chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let histories = get_list::<(FeatureGroupId, Arc<Progress>)>(input, "history reports")?.into_iter().collect();
        let mut records = Self { histories, ..Self::default() };
        get_list(input, "training sets")?.into_iter().for_each(|saved| records.put_set(saved));
        for export in get_list::<TrainingExport>(input, "exports")? {
            records.exports.insert(export.key(), Arc::new(export));
        }
        records.exports_dropped = Wire::get(input)?;
        Ok(records)
    }

    /// Checks that a training set fits into its project's share, unless its name is taken.
    fn check_share(&self, set: &TrainingSet, cluster_version: u32) -> Result<(), ErrorBody> {
        if self.sets.contains_key(&set.name) || cluster_version < ISOLATION_VERSION {
            return Ok(());
        }
        let own = || self.training_sets(None).filter(|of| of.view.project == set.view.project).chain([set]);
        let project = format!("project {}", set.view.project);
        SharedLimit::TRAINING_SETS.check(&project, (|| own().count(), self.sets.len() + 1), cluster_version)?;
        let bytes = (|| own().map(|of| of.profile.len()).sum(), self.profile_bytes + set.profile.len());
        SharedLimit::PROFILE_BYTES.check(&project, bytes, cluster_version)
    }

    fn save(
        &mut self,
        set: &TrainingSet,
        request: Option<u128>,
        catalog: &Catalog,
        cluster_version: u32,
    ) -> Result<(), ErrorBody> {
        if let Some(saved) = self.sets.get(&set.name) {
            if request.is_some() && saved.request == request {
                return Ok(());
            }
            let name = &set.name;
            let message =
                format!("training set {name} already exists; use another name, or `stoa drop training-set {name}`");
            return reject(ErrorCode::Conflict, message);
        }
        if !has_view(catalog, &set.view) {
            return reject(ErrorCode::NotFound, format!("there is no feature view {}", set.view));
        }
        SharedLimit::TRAINING_SETS.check_total(self.sets.len() + 1, cluster_version)?;
        SharedLimit::PROFILE_BYTES.check_total(self.profile_bytes + set.profile.len(), cluster_version)?;
        self.put_set(SavedSet { set: set.clone(), request });
        Ok(())
    }

    fn put_set(&mut self, saved: SavedSet) {
        self.profile_bytes += saved.set.profile.len();
        self.sets.insert(saved.set.name.clone(), Arc::new(saved));
    }

    fn remove_set(&mut self, name: &str) {
        self.profile_bytes -= self.sets.remove(name).map_or(0, |saved| saved.set.profile.len());
    }

    fn add_export(&mut self, export: &TrainingExport) {
        self.exports.insert(export.key(), Arc::new(export.clone()));
        if self.exports.len() > EXPORTS_MAX
            && let Some(oldest) = self.export_to_discard()
        {
            self.exports.remove(&oldest);
            self.exports_dropped = self.exports_dropped.saturating_add(1);
        }
    }

    /// The oldest export of the project that has the most, so that one project cannot evict the records of all others.
    fn export_to_discard(&self) -> Option<ExportKey> {
        let all: Vec<_> = self.exports(None).collect();
        let most = all.chunk_by(|one, next| one.view.project == next.view.project).max_by_key(|of| of.len())?;
        most.iter().min_by_key(|export| export.created_us).map(|export| export.key())
    }

    fn restored(&self, saved: &TrainingRecords, catalog: &Catalog, cluster_version: u32) -> Result<Self, ErrorBody> {
        let mut records = self.clone();
        for set in &saved.sets {
            if !records.sets.contains_key(&set.name) && has_view(catalog, &set.view) {
                records.save(set, None, catalog, cluster_version)?;
            }
        }
        records.exports_dropped = records.exports_dropped.max(saved.exports_dropped);
        for export in &saved.exports {
            if records.exports.get(&export.key()).is_none_or(|known| known.created_us < export.created_us) {
                records.add_export(export);
            }
        }
        Ok(records)
    }
}

fn has_view(catalog: &Catalog, view: &FullName) -> bool {
    catalog.view_named(&view.project, &view.name, view.version).is_some()
}

fn following<K>(after: Option<K>) -> (Bound<K>, Bound<K>) {
    (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}
