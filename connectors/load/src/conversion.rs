//! Converts a file or a frame into row batches in input order, without sending them. Backfills store these as history.

use std::sync::{Arc, OnceLock};

use stoa_env::{Clock, RealClock};
use stoa_files::{OrderCheck, Remote, TableRead};
use stoa_protocol::checks::Checker;
use stoa_protocol::limits::BATCH_ROWS_MAX;
use stoa_protocol::map::{PartitionInfo, PartitionSet};
use stoa_protocol::table_state::TableState;
use stoa_protocol::{FeatureGroup, PartitionId, RowBatch, Wire};
use xxhash_rust::xxh3::xxh3_128;

use super::identity::format_options;
use super::removals::MissingFeatures;
use super::sync::{TableSync, with_table_results};
use super::{
    Batcher, Frame, LoadError, LoadFailure, LoadOptions, LoadReport, LoadRequest, OnBad, Progress, ReadyBatch,
    SourceFile, TableInput,
};

/// An input whose columns fit a feature group. All methods block.
pub struct Conversion<'a> {
    source: SourceFile,
    group: &'a FeatureGroup,
    request: &'a LoadRequest,
    table: Option<TableInput>,
    checker: Arc<Checker>,
    table_state: OnceLock<TableState>,
    is_sequence: bool,
}

impl<'a> Conversion<'a> {
    /// Opens the file of a request. With `remote`, it is a URL in that storage.
    ///
    /// # Errors
    /// If the file cannot be read or does not fit the feature group.
    pub fn of_file(
        remote: Option<&Remote>,
        group: &'a FeatureGroup,
        request: &'a LoadRequest,
    ) -> Result<Self, LoadError> {
        Ok(Self::new(SourceFile::open_from(remote, &request.file, group, options_of(request))?, group, request))
    }

    /// Like [`Self::of_file`], for a frame.
    ///
    /// # Errors
    /// If the frame does not fit the feature group.
    pub fn of_frame(frame: Frame, group: &'a FeatureGroup, request: &'a LoadRequest) -> Result<Self, LoadError> {
        Ok(Self::new(SourceFile::of_frame(frame, &request.file, group, options_of(request))?, group, request))
    }

    /// Like [`Self::of_file`], for a table.
    ///
    /// # Errors
    /// As [`Self::of_file`].
    pub fn of_table(table: &TableInput, group: &'a FeatureGroup, request: &'a LoadRequest) -> Result<Self, LoadError> {
        let mut source = table.open(request, group, options_of(request))?;
        // A refused version must not be recorded as pending.
        source.order_check()?;
        if MissingFeatures::of(table, &source, group).is_some_and(|missing| missing.are_all_lost()) {
            source.delete_removed_keys();
        }
        Ok(Self { table: Some(table.clone()), ..Self::new(source, group, request) })
    }

    fn new(source: SourceFile, group: &'a FeatureGroup, request: &'a LoadRequest) -> Self {
        let (checker, table_state) = Default::default();
        Self { source, group, request, table: None, checker, table_state, is_sequence: false }
    }

    /// Declares that the rows are successive writes, so that a key may have different ones without an event time.
    pub fn set_sequence(&mut self) {
        self.is_sequence = true;
    }

    /// After [`Self::run`], the state of a table once its rows are stored.
    pub fn table_state(&self) -> Option<&TableState> {
        self.table_state.get()
    }

    /// Applies [checks](super::load_checker) to each row. The results go to the caller's [`Progress`], and the caller
    /// evaluates them.
    pub fn set_checker(&mut self, checker: Arc<Checker>) {
        self.source.set_checker(checker.clone());
        self.checker = checker;
    }

    /// What is read of a table, if the input is one.
    pub fn table(&self) -> Option<TableRead> {
        self.source.table()
    }

    /// The number of rows, if it is known without reading them.
    pub fn rows_total(&self) -> Option<u64> {
        self.source.rows_total()
    }

    /// Two hashes, in hexadecimal, of the content and of the options that determine the rows. The second leaves out the
    /// load time, for a caller that has chosen it for its user. History tables store them.
    ///
    /// # Errors
    /// If the input cannot be read.
    pub fn fingerprints(&self) -> Result<[String; 2], LoadError> {
        let (digest, features) = (self.source.digest()?, self.source.features());
        Ok([self.request.at_us.filter(|_| self.group.event_time.is_none()), None].map(|at_us| {
            let mut bytes = Vec::new();
            digest.put(&mut bytes);
            at_us.put(&mut bytes);
            (features.len() as u32).put(&mut bytes);
            features.iter().for_each(|feature| feature.put(&mut bytes));
            format_options(&self.request.map, &self.request.text).iter().for_each(|option| option.put(&mut bytes));
            format!("{:032x}", xxh3_128(&bytes))
        }))
    }

    /// Passes each batch to `emit`, and stops if that returns false. Under [`OnBad::Abort`], the rows after the first
    /// invalid one are only checked.
    ///
    /// # Errors
    /// [`LoadFailure::File`] or [`LoadFailure::BadRows`]. The caller must then discard the batches.
    pub fn run(
        &self,
        progress: &dyn Progress,
        mut emit: impl FnMut(&RowBatch) -> bool,
    ) -> Result<LoadReport, LoadFailure> {
        // A single partition keeps the rows in input order.
        let partitions = vec![PartitionInfo { id: PartitionId(0), first_hash: 0, replicas: Vec::new() }];
        let set = PartitionSet { id: self.group.set, name: String::new(), incarnation: 0, partitions };
        let mut batcher = Batcher::new(self.group, &self.source.features(), &set, BATCH_ROWS_MAX)?;
        let mut emit_all = |batches: Vec<ReadyBatch>| batches.iter().all(|ready| emit(&ready.batch));
        let has_failed = |report: &LoadReport| report.rows_bad > 0 && self.request.on_bad == OnBad::Abort;
        let mut report = LoadReport::of(&self.source);
        let mut order = (!self.is_sequence).then(|| self.source.order_check()).transpose()?;
        let mut chunks = self.source.column_chunks()?;
        while let Some(mut chunk) = chunks.next().transpose()? {
            if let Some(order) = &mut order {
                order.add(&chunk);
            }
            progress.bad_rows(&chunk.bad);
            report.add_rows(chunk.len() as u64, chunk.bad.len() as u64, std::mem::take(&mut chunk.bad));
            if !has_failed(&report) && !emit_all(batcher.push_as(&chunk, chunks.op())) {
                return Ok(report);
            }
        }
        let Self { source, group, request, checker, .. } = self;
        let table = self.table.as_ref().map(|input| TableSync { input, source, group, request, checker });
        let of_table = table.as_ref().map(|table| table.table_results(Some(report.rows_bad))).transpose()?;
        let results = with_table_results(source.check_results(), &of_table.unwrap_or_default());
        progress.check_results(&results);
        if has_failed(&report) {
            return Err(LoadFailure::BadRows(Box::new(report)));
        }
        order.map(OrderCheck::finish).transpose()?;
        if let Some((Some(state), notes)) = table.map(|table| table.outcome(report.rows_bad, results)).transpose()? {
            _ = self.table_state.set(state);
            report.notes.extend(notes);
        }
        emit_all(batcher.finish());
        report.fates.written = report.rows_read - report.rows_bad;
        Ok(report)
    }
}

fn options_of(request: &LoadRequest) -> LoadOptions {
    request.options(request.at_us.unwrap_or_else(|| RealClock.wall().0))
}
