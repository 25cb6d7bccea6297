//! Estimates the memory that a load needs on each node. The sizes follow the store's row layout, and
//! `tests/platform/test_memory_quotas.py` compares them with measured usage.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_client::Group;
use stoa_env::Transport;
use stoa_protocol::aggregate::Layout;
use stoa_protocol::generation::EVICT_AT_PERCENT;
use stoa_protocol::memory_quota::mib;
use stoa_protocol::{FeatureGroup, FixedSet, RowColumns, ValueColumn, Width};
use xxhash_rust::xxh3::xxh3_64;

use super::run::partitions_of;
use super::{InputStats, OpenLoad, Silent};

const DEADLINE: Duration = Duration::from_secs(3);
/// A row's event time, sequence and flags.
const HEADER_BYTES: usize = 17;
/// A row's share of the index at its average load factor.
const INDEX_BYTES: usize = 10;
/// What a row holds in place of a variable-length key or value.
const REFERENCE_BYTES: usize = 8;
/// Nodes store equal values up to this length once, if at least half of a window of values are repeats.
const SHARED_BYTES_MAX: usize = 128;
const SHARED_WINDOW: usize = 1_024;
/// Hashing every chunk would slow down loads, so a column is tested for repeats once in this many rows.
const ROWS_PER_WINDOW: usize = 64 * SHARED_WINDOW;

/// The memory that a load needs, on the node with the least headroom.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct MemoryEstimate {
    /// That node.
    pub node: u64,
    /// The bytes of the input's rows there.
    pub needed_bytes: u64,
    /// What is free, unless there is no limit.
    pub free_bytes: Option<u64>,
    /// `quota` or `node`.
    pub limited_by: &'static str,
    /// `None` if the load fits only if it overwrites existing rows.
    pub fits: Option<bool>,
}

impl MemoryEstimate {
    /// Reads the inputs of one load. Returns `None` if one cannot be read, or as [`Self::new`] does.
    pub async fn of_inputs<T: Transport>(mut inputs: Vec<OpenLoad<T>>, replaces: bool) -> Option<Self> {
        let mut stats = InputStats::default();
        for input in &mut inputs {
            stats.merge(&input.scan(Arc::new(Silent)).await.ok()?);
        }
        Self::new(&inputs.first()?.group, &stats, replaces).await
    }

    /// Returns `None` if the input has no rows, or no node reports its usage.
    pub async fn new<T: Transport>(group: &Group<T>, input: &InputStats, replaces: bool) -> Option<Self> {
        let (client, definition, set) = (group.client(), group.definition(), partitions_of(group).ok()?);
        let bytes = input.keys() as f64 * row_bytes(definition, input)?;
        let nodes = Vec::from_iter(client.map().nodes.iter().map(|of| of.id).filter(|node| set.share_of(*node) > 0.0));
        let responses = join_all(Vec::from_iter(nodes.iter().map(|node| client.project_memory_on(*node, DEADLINE))));
        let each = nodes.into_iter().zip(responses.await).filter_map(|(node, response)| {
            let (usage, projects) = response.ok()?;
            let project = projects?.into_iter().find(|of| of.project == definition.project).unwrap_or_default();
            let own = project.groups.iter().find(|of| of.id == definition.id).cloned().unwrap_or_default();
            let previous: u64 = project.groups.iter().map(|of| of.hidden_bytes - of.staged_bytes).sum();
            let (of_node, of_quota, overwritten) = match replaces {
                false => (usage.max.saturating_sub(usage.used), project.free(), own.bytes - own.hidden_bytes),
                // It reuses the staged generation. Previous generations give way to it.
                true => (
                    (usage.max / 100 * EVICT_AT_PERCENT + own.hidden_bytes).saturating_sub(usage.used),
                    project.limit.map(|limit| (limit + own.staged_bytes + previous).saturating_sub(project.used)),
                    0,
                ),
            };
            let free_bytes = of_quota.into_iter().chain((usage.max > 0).then_some(of_node)).min();
            let needed_bytes = (bytes * set.share_of(node)) as u64;
            let fits = match free_bytes {
                Some(free) if free == 0 || needed_bytes > free + overwritten => Some(false),
                Some(free) if needed_bytes > free => None,
                _ => Some(true),
            };
            let limited_by = if of_quota.is_some() && of_quota == free_bytes { "quota" } else { "node" };
            Some(Self { node: node.0, needed_bytes, free_bytes, limited_by, fits })
        });
        each.min_by_key(|of| i128::from(of.free_bytes.unwrap_or(u64::MAX)) - i128::from(of.needed_bytes))
    }
}

impl fmt::Display for MemoryEstimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "memory: the rows need about {} on node {}", mib(self.needed_bytes), self.node)?;
        let Some(free) = self.free_bytes else { return Ok(()) };
        let limit = if self.limited_by == "quota" { "the project's quota" } else { "the node's limit" };
        let suffix = match self.fits {
            Some(true) => "",
            Some(false) => "; they do not fit",
            None => "; they fit only if they overwrite existing rows",
        };
        write!(f, ", and {} of {limit} are free{suffix}", mib(free))
    }
}

/// Sums the memory of variable-length values.
#[derive(Debug, Clone, Default)]
pub(super) struct ValueSizer {
    is_shared: Vec<bool>,
    rows_until_test: usize,
}

impl ValueSizer {
    pub fn bytes(&mut self, rows: &RowColumns) -> u64 {
        if self.rows_until_test == 0 {
            self.is_shared = rows.columns.iter().map(has_repeats).collect();
            self.rows_until_test = if rows.len() < SHARED_WINDOW { 0 } else { ROWS_PER_WINDOW };
        }
        self.rows_until_test = self.rows_until_test.saturating_sub(rows.len());
        let mut bytes = 0;
        for (column, is_shared) in rows.columns.iter().zip(&self.is_shared) {
            let Some(slices) = column.slices() else { continue };
            let free_up_to = if *is_shared { SHARED_BYTES_MAX } else { 0 };
            let stored =
                slices.lengths().enumerate().filter(|(row, length)| *length > free_up_to && column.is_valid(*row));
            bytes += stored.map(|(_, length)| slot_bytes(length) as u64).sum::<u64>();
        }
        bytes
    }
}

/// Slots have 8, 16, 24, 32, 48, 64, 96 bytes, and so on.
pub(super) fn slot_bytes(length: usize) -> usize {
    let mask = (length.next_power_of_two() / 4).max(8) - 1;
    (length + mask) & !mask
}

/// The average memory of a key's row, unless the input is empty.
pub(super) fn row_bytes(group: &FeatureGroup, input: &InputStats) -> Option<f64> {
    let events = input.rows.checked_div(input.keys())? as usize;
    let has_variable_key = group.entity.keys.iter().any(|column| column.ty.canonical_width().is_none());
    let variable = input.value_memory + if has_variable_key { input.key_memory } else { 0 };
    Some(fixed_row_bytes(group, events) as f64 + variable as f64 / input.rows as f64)
}

/// The memory of a key with this many events, apart from keys and values of variable length.
pub(super) fn fixed_row_bytes(group: &FeatureGroup, events: usize) -> usize {
    let key: Option<usize> = group.entity.keys.iter().map(|column| column.ty.canonical_width()).sum();
    let widths = group.features.iter().map(|of| match of.stored_width() {
        Width::Fixed(bytes) => bytes,
        Width::Variable => REFERENCE_BYTES,
    });
    let fixed =
        HEADER_BYTES + group.features.len().div_ceil(8) + key.unwrap_or(REFERENCE_BYTES) + widths.sum::<usize>();
    // At worst, each event of a key falls into another hop.
    let layout = Layout::new(&group.features).ok().flatten();
    let state = layout.map_or(0, |of| slot_bytes(of.bytes_max().min(of.event_bytes_max().saturating_mul(events))));
    fixed.next_multiple_of(8) + INDEX_BYTES + state
}

fn has_repeats(column: &ValueColumn) -> bool {
    let values = (0..column.slices().map_or(0, |slices| slices.len())).filter_map(|row| column.get(row));
    let short = values.filter(|value| (1..=SHARED_BYTES_MAX).contains(&value.len()));
    let hashes = Vec::from_iter(short.take(SHARED_WINDOW).map(xxh3_64));
    hashes.iter().collect::<FixedSet<_>>().len() * 2 < hashes.len()
}
