//! Counts the found, missing and expired rows per view and feature group, and compares each miss rate with its
//! baseline.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, Opts, Registry};
use stoa_catalog::Catalog;
use stoa_env::Sharded;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::codec::{Reader, get_list, put_list};
use stoa_protocol::data_health::{Coverage, NodeFindings, Problem, RowCounts, kind};
use stoa_protocol::traffic::INTERVAL_US;

use super::baseline::Baseline;
use super::metrics::{OTHER, register};
use super::tasks::lock;
use super::{NodeContext, verify_checksum};

/// The most (view, feature group) pairs that a node tracks. The report on all of them must fit in one frame.
const WATCHED_MAX: usize = 20_000;
/// The most pairs that get their own Prometheus labels. A rise in any other pair's miss rate is still reported by name.
const NAMED_MAX: usize = 1_000;
/// A window stays open until it has this many rows.
const WINDOW_ROWS_MIN: u64 = 200;
/// A pair is left out of reports after this long without a read.
const IDLE_US_MAX: i64 = 3_600_000_000;
/// How often changed baselines are saved. They are saved at once when one is established, or a miss rate rises above
/// its baseline or recovers.
const SAVE_EVERY_US: i64 = 600_000_000;

/// The number of found, missing and expired rows that were read for one pair.
#[derive(Debug, Default)]
pub struct RowCounters(Sharded<[AtomicU64; 3]>);

impl RowCounters {
    /// Counts the rows of one response.
    #[inline]
    pub fn add(&self, counts: RowCounts) {
        for (counter, count) in self.0.local().iter().zip([counts.found, counts.missing, counts.expired]) {
            if count > 0 {
                counter.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    fn get(&self) -> [u64; 3] {
        std::array::from_fn(|at| self.0.iter().map(|counters| counters[at].load(Ordering::Relaxed)).sum())
    }
}

/// A view and a feature group. Names, unlike IDs, outlast a replacement or rollback.
type Pair = (String, String);

#[derive(Default)]
pub(crate) struct CoverageTable(Mutex<Table>);

#[derive(Default)]
struct Table {
    watched: BTreeMap<Pair, Watch>,
    /// The number of pairs with their own Prometheus labels.
    named: usize,
    /// Reads without a view, and of pairs that are not or no longer watched.
    other: Arc<RowCounters>,
    /// The age of the oldest unsaved change to a baseline. It is set to `SAVE_EVERY_US` to force a save.
    unsaved_us: Option<i64>,
}

#[derive(Default)]
struct Watch {
    counters: Arc<RowCounters>,
    is_named: bool,
    /// The counters at the end of the last interval.
    last_counts: [u64; 3],
    idle_us: i64,
    /// The row counts and duration in microseconds of the current window, and of the previous one.
    open: (RowCounts, i64),
    closed: (RowCounts, i64),
    baseline: Baseline,
}

impl Table {
    fn watch(&mut self, pair: Pair) -> Option<&mut Watch> {
        if pair.0.is_empty() || (self.watched.len() >= WATCHED_MAX && !self.watched.contains_key(&pair)) {
            return None;
        }
        Some(self.watched.entry(pair).or_insert_with(|| {
            let is_named = self.named < NAMED_MAX;
            self.named += usize::from(is_named);
            Watch { is_named, ..Watch::default() }
        }))
    }

    fn remove_dropped(&mut self, catalog: &Catalog) {
        let exists = |view: &str| {
            FullName::parse("a view", view)
                .is_ok_and(|of| catalog.view_named(&of.project, &of.name, of.version).is_some())
        };
        for (_, watch) in self.watched.extract_if(.., |(view, _), _| !exists(view)) {
            match watch.is_named {
                true => self.named -= 1,
                false => self.other.add(watch.counters.get().into()),
            }
        }
    }
}

impl Watch {
    /// Adds the last interval's rows to the open window, and updates the baseline once that has enough rows.
    fn end_interval(&mut self) {
        let before = std::mem::replace(&mut self.last_counts, self.counters.get());
        self.idle_us = if self.last_counts == before { self.idle_us + INTERVAL_US } else { 0 };
        self.open.0 += std::array::from_fn(|at| self.last_counts[at] - before[at]).into();
        self.open.1 += INTERVAL_US;
        if self.open.0.total() >= WINDOW_ROWS_MIN {
            self.closed = std::mem::take(&mut self.open);
            self.baseline.observe(self.closed.0.miss_share(), self.closed.0.total(), self.closed.1);
        }
    }
}

impl CoverageTable {
    /// Where to count the rows that a view reads from a feature group. `view` is empty for reads without one.
    pub fn counters(&self, view: &str, group: Option<String>) -> Arc<RowCounters> {
        let mut table = lock(&self.0);
        let own = group.and_then(|group| Some(table.watch((view.into(), group))?.counters.clone()));
        own.unwrap_or_else(|| table.other.clone())
    }

    pub(crate) fn report(&self, subject: Option<&Subject>, findings: &mut NodeFindings) {
        let (view, group) = match subject {
            Some(Subject::View(name)) => (Some(name.to_string()), None),
            Some(Subject::Group(name)) => (None, Some(name.to_string())),
            _ => (None, None),
        };
        let table = lock(&self.0);
        for (pair, watch) in &table.watched {
            let is_wanted = view.iter().all(|view| *view == pair.0) && group.iter().all(|group| *group == pair.1);
            if is_wanted && watch.closed.1 > 0 && watch.idle_us < IDLE_US_MAX {
                let mut coverage = Coverage::default();
                (coverage.view, coverage.group) = pair.clone();
                (coverage.recent, coverage.age_us) = (watch.closed.0, watch.closed.1 + watch.open.1);
                (coverage.usual_share, coverage.has_risen) = (watch.baseline.usual(), watch.baseline.has_risen());
                coverage.observed_us = watch.baseline.observed_us();
                findings.coverage.push(coverage);
            }
        }
        if table.watched.len() >= WATCHED_MAX {
            let cause = format!("A node watches only the first {WATCHED_MAX} pairs of a view and a feature group.");
            findings.unknown.push(Problem::new(kind::MISSING_ROWS, "", None, cause));
        }
    }

    pub fn gather(&self) -> Vec<MetricFamily> {
        let (registry, table) = (Registry::new(), lock(&self.0));
        let options = Opts::new(
            "stoa_read_rows_total",
            "Number of rows read on this node, by status: `found`, `missing` or `expired`. Reads without a view, and \
             pairs of a view and a feature group beyond the first 1,000, are summed as `other`.",
        );
        let rows = register(&registry, IntCounterVec::new(options, &["view", "group", "status"]));
        let watched = table.watched.iter().map(|((view, group), watch)| match watch.is_named {
            true => (view.as_str(), group.as_str(), &watch.counters),
            false => (OTHER, OTHER, &watch.counters),
        });
        for (view, group, counters) in watched.chain([(OTHER, OTHER, &table.other)]) {
            for (status, count) in ["found", "missing", "expired"].into_iter().zip(counters.get()) {
                rows.with_label_values(&[view, group, status]).inc_by(count);
            }
        }
        registry.gather()
    }
}

impl NodeContext {
    /// Ends an interval of reads. Returns the encoded baselines if they should be saved.
    pub(crate) fn end_coverage_interval(&self) -> Option<Vec<u8>> {
        let table = &mut *lock(&self.coverage.0);
        table.remove_dropped(&self.state().catalog);
        let status = |baseline: Baseline| (baseline.usual().is_some(), baseline.has_risen());
        for watch in table.watched.values_mut() {
            let before = watch.baseline;
            watch.end_interval();
            if watch.baseline != before {
                let age_floor_us = if status(watch.baseline) == status(before) { 0 } else { SAVE_EVERY_US };
                table.unsaved_us = table.unsaved_us.max(Some(age_floor_us));
            }
        }
        *table.unsaved_us.as_mut()? += INTERVAL_US;
        table.unsaved_us.take_if(|us| *us >= SAVE_EVERY_US)?;
        let mut bytes = Vec::new();
        put_list(&Vec::from_iter(table.watched.iter().map(|(pair, of)| (pair.clone(), of.baseline))), &mut bytes);
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        Some(bytes)
    }

    /// Loads saved baselines. Returns `None` if they are corrupt.
    pub(crate) fn restore_coverage(&self, saved: &[u8]) -> Option<()> {
        let bytes = verify_checksum(saved)?;
        let baselines: Vec<(Pair, Baseline)> = get_list(&mut Reader::new(bytes), "baselines").ok()?;
        let mut table = lock(&self.coverage.0);
        for (pair, baseline) in baselines {
            table.watch(pair).into_iter().for_each(|watch| watch.baseline = baseline);
        }
        Some(())
    }
}
