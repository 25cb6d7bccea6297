//! `stoa-bench store`: measures one in-memory partition, without a network or a log.
//!
//! The JSON output has these fields, among others:
//!
//! - `apply_rows_per_s`, `apply_overwrite_rows_per_s`: new and overwritten rows applied by one thread, 1,000 per
//!   command.
//! - `bytes_per_row`: the highest memory per row, by the store's accounting, while the partition grows from 0.8 to 1.6
//!   times `--rows`.
//! - `gather_ns_per_row`: reads of 100 random rows, for each of the [`layouts`] and several numbers of columns. `whole`
//!   is a complete read, with hashing, probe, gather, validity, event time and reader synchronization. `bare` copies
//!   from plain arrays.
//! - `copy_ns_per_row`: copying whole rows from one plain array after touching them, as a simple program could.
//!   `copy_asked_ns_per_row` uses L2 prefetches instead, as the store does; no target uses it.
//! - `restart_ms`: the time from snapshot files in the page cache to 1,000 verified random keys. `thaw_ms` is the time
//!   to then hydrate all rows without pausing.
//! - `snapshot_bytes`: the size of a full snapshot. `_unchanged` is that of an immediate second one, and
//!   `_after_1_percent` that after updating a random 1% of the rows.
//! - `cost_ratio`: the read cost per row at twice `--rows`, relative to that at a tenth. It is repeated as
//!   `cost_ratio_20m_to_1m` at those sizes.
//! - `read_us_p99_*`: the latency of a 100-row read, alone and while another thread applies writes continuously at
//!   `apply_rows_per_s_beside_reads`.
//!
//! Compared timings are [interleaved](interleave), so that a temporary slowdown affects all of them, and their memory
//! is [touched](touch_pages) just before. Some reads of each timing are verified, and one wrong value fails the run.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

pub mod layouts;
mod snapshots;

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use stoa_protocol::LogIndex;
use stoa_protocol::read::RowStatus;
use stoa_store::{Command, Outcome, Partition, PartitionReader, StoreOptions};

use crate::data::rows::{FloatGroup, PartitionRead, RandomIds, value};
use crate::host::machine::Cores;
use crate::loadgen::histogram;
use crate::store::layouts::{LAYOUTS, Layout, PlainArrays, Prefetch};
use crate::store::snapshots::SnapshotResults;

/// Features per row.
pub const FEATURES: usize = 48;
/// Rows per read.
pub const READ_ROWS: usize = 100;
/// Rows per command.
pub const BATCH_ROWS: u64 = 1_000;
/// The maximum values per command, which keeps batches of wide rows within the size limit.
const BATCH_VALUES_MAX: u64 = 100_000;
/// The size of a row's values and key.
pub const RAW_BYTES: usize = FEATURES * 4 + 8;
/// The number of batches that are applied repeatedly during reads. Their half a million random rows exceed the CPU
/// caches.
const BATCHES: usize = 512;
/// The default of `--rows`. A tenth and twice this number are the two sizes of P9.
const MILLIONS_10: u64 = 10_000_000;
/// The numbers of features that are read, out of 48.
const WIDTHS: [usize; 3] = [3, 24, 48];

/// Measures one partition in memory.
#[derive(Debug, Args)]
pub struct StoreBench {
    /// Rows in the partition, each with an integer key and 48 Float32 values. The run doubles the partition, and also
    /// allocates a partition with a tenth as many rows and an array with twice as many. The default takes 9 GB and
    /// several minutes.
    #[arg(long, default_value_t = MILLIONS_10, value_parser = clap::value_parser!(u64).range(10_000..=100_000_000))]
    pub rows: u64,
    /// Reads of 100 rows in each repetition.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(10..=1_000_000))]
    pub reads: u64,
    /// Repetitions; medians are printed.
    #[arg(long, default_value_t = 21, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub repetitions: u64,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    pub json: bool,
}

struct Figures {
    apply_new: f64,
    apply_over: f64,
    bytes_per_row: f64,
    /// Nanoseconds per row from plain arrays and from the store, by layout and number of features.
    gather: Vec<[(f64, f64); WIDTHS.len()]>,
    copy: f64,
    copy_prefetched: f64,
    copy_large: f64,
    small: f64,
    large: f64,
    files: SnapshotResults,
    p99: ReadP99,
}

/// The p99 latency of a 100-row read, in microseconds.
#[derive(Debug, Clone, Copy)]
pub struct ReadP99 {
    /// Without concurrent writes.
    pub alone: f64,
    /// While another thread applies writes continuously.
    pub writes: f64,
    /// The rows per second that this thread applied.
    pub applied_rows_per_s: f64,
}

impl Figures {
    fn whole(&self) -> f64 {
        self.gather[LAYOUTS.len() - 1][WIDTHS.len() - 1].1
    }
}

impl StoreBench {
    /// Prints the results.
    pub fn run(&self) -> Result<(), String> {
        let floats = FloatGroup::new(FEATURES);
        let text = |error: std::io::Error| error.to_string();
        let (own, others) = LAYOUTS.split_last().expect("there is the store's own");
        let mut gather = Vec::new();
        for layout in others {
            let (mut partition, reader) = self.partition(&floats, layout);
            fill(&floats, &mut partition, 0..self.rows, 1);
            let plain = layout.plain(self.rows, FEATURES).map_err(text)?;
            gather.push(self.gather_and_copy(&floats, &reader, &plain, self.rows)?.0);
        }
        let tenth = self.rows / 10;
        let (mut small, small_reader) = self.partition(&floats, own);
        fill(&floats, &mut small, 0..tenth, 1);
        let (mut partition, reader) = self.partition(&floats, own);
        let (mut bytes_per_row, mut seconds) = (0_f64, 0.0);
        for at in 0..10 {
            // Average over the whole growth, because the number of index segment splits varies from step to step.
            seconds += tenth as f64 / fill(&floats, &mut partition, tenth * at..tenth * (at + 1), 1);
            if at >= 7 {
                bytes_per_row = bytes_per_row.max(memory_per_row(&partition));
            }
        }
        let all = self.of_rows(tenth * 10);
        let apply_new = all.rows as f64 / seconds;
        let apply_over = fill(&floats, &mut partition, 0..tenth, 1);
        let plain = own.plain(all.rows, FEATURES).map_err(text)?;
        let (figures, copy_prefetched) = all.gather_and_copy(&floats, &reader, &plain, all.rows)?;
        drop(plain);
        let copy = figures[WIDTHS.len() - 1].0;
        gather.push(figures);
        let files =
            SnapshotResults::measure(&floats, &mut partition, all.rows).map_err(|error| format!("{error:#}"))?;
        let cores = Cores::of_this_process().map_err(|error| error.to_string())?;
        let p99 = all.read_p99(&floats, &mut partition, &reader, &cores)?;
        for at in 10..20 {
            fill(&floats, &mut partition, tenth * at..tenth * (at + 1), 1);
            if at < 16 {
                bytes_per_row = bytes_per_row.max(memory_per_row(&partition));
            }
        }
        let twice = self.of_rows(tenth * 20);
        let plain = own.plain(twice.rows, FEATURES).map_err(text)?;
        let touch_all = || {
            touch_pages(&floats, &small_reader, tenth);
            touch_pages(&floats, &reader, twice.rows);
            plain.touch_pages();
        };
        let [small, large, copy_large] = interleave(
            self.repetitions,
            touch_all,
            [
                &mut |seed| self.of_rows(tenth).time(&floats, &small_reader, FEATURES, seed),
                &mut |seed| twice.time(&floats, &reader, FEATURES, seed),
                &mut |seed| Ok(plain.time(FEATURES, Prefetch::Touched, self.reads, seed)),
            ],
        )?;
        let figures = Figures {
            apply_new,
            apply_over,
            bytes_per_row,
            gather,
            copy,
            copy_prefetched,
            copy_large,
            small,
            large,
            files,
            p99,
        };
        match self.json {
            true => println!("{}", self.to_json(&figures)),
            false => println!("{}", self.table(&figures)),
        }
        Ok(())
    }

    fn partition(&self, floats: &FloatGroup, layout: &Layout) -> (Partition, PartitionReader) {
        let options =
            StoreOptions { index_seed: 7, column_group_bytes_max: layout.lane_bytes, ..StoreOptions::default() };
        let (mut partition, reader) = Partition::new(options);
        partition.apply(LogIndex(1), &Command::Define(floats.group.clone()));
        (partition, reader)
    }

    fn of_rows(&self, rows: u64) -> Self {
        Self { rows, reads: self.reads, repetitions: self.repetitions, json: self.json }
    }

    fn prepared_reads(&self, floats: &FloatGroup, width: usize, seed: u64) -> Vec<(Vec<u64>, PartitionRead)> {
        let mut random_ids = RandomIds::new(seed, self.rows);
        let read = |_| {
            let ids = random_ids.distinct(READ_ROWS);
            let read = floats.read(&ids, width);
            (ids, read)
        };
        (0..self.reads).map(read).collect()
    }

    /// Returns the nanoseconds per row from the arrays and from the partition for each number of features, and those of
    /// a prefetched copy of whole rows. The partition's rows must be in version 1.
    fn gather_and_copy(
        &self,
        floats: &FloatGroup,
        reader: &PartitionReader,
        plain: &PlainArrays,
        rows: u64,
    ) -> Result<([(f64, f64); WIDTHS.len()], f64), String> {
        let touch_both = || {
            touch_pages(floats, reader, rows);
            plain.touch_pages();
        };
        let [w0, w1, w2] = WIDTHS;
        let bare = |width| move |seed| Ok(plain.time(width, Prefetch::Touched, self.reads, seed));
        let whole = |width| move |seed| self.time(floats, reader, width, seed);
        let [b0, b1, b2, g0, g1, g2, prefetched] = interleave(
            self.repetitions,
            touch_both,
            [
                &mut bare(w0),
                &mut bare(w1),
                &mut bare(w2),
                &mut whole(w0),
                &mut whole(w1),
                &mut whole(w2),
                &mut |seed| Ok(plain.time(FEATURES, Prefetch::Hinted, self.reads, seed)),
            ],
        )?;
        Ok(([(b0, g0), (b1, g1), (b2, g2)], prefetched))
    }

    /// Returns the nanoseconds per row of reads of `width` features, and verifies some of them.
    pub fn time(&self, floats: &FloatGroup, reader: &PartitionReader, width: usize, seed: u64) -> Result<f64, String> {
        time_reads(reader, &self.prepared_reads(floats, width, seed))
    }

    /// Measures read latency without and with concurrent writes, alternating in each repetition. Reads run on the
    /// second core. This thread applies the writes on the first core, and stays pinned there afterward.
    pub fn read_p99(
        &self,
        floats: &FloatGroup,
        partition: &mut Partition,
        reader: &PartitionReader,
        cores: &Cores,
    ) -> Result<ReadP99, String> {
        // Build the batches first, so that building them does not count as apply time.
        let mut random_ids = RandomIds::new(3 << 50, self.rows);
        let batches: Vec<_> =
            (0..BATCHES).map(|_| floats.batch(random_ids.distinct(BATCH_ROWS as usize).into_iter(), 2)).collect();
        let (mut alone, mut with_writes) = (histogram(), histogram());
        let (mut applied, mut spent) = (0, Duration::ZERO);
        for repetition in 0..self.repetitions {
            touch_pages(floats, reader, self.rows);
            let mut runs = [(&mut alone, false), (&mut with_writes, true)];
            // Alternate the order, because the first run benefits from the caches that `touch_pages` has filled.
            runs.rotate_left(repetition as usize % 2);
            for (times, writes) in runs {
                let seed = (repetition * 2 + u64::from(writes)) << 40 | 1 << 39;
                let done = AtomicBool::new(false);
                let prepared_reads = self.prepared_reads(floats, FEATURES, seed);
                std::thread::scope(|scope| {
                    let reads = scope.spawn(|| {
                        let to_load = cores.pin_to_load_core().map_err(|error| error.to_string());
                        for (_, read) in &prepared_reads {
                            let start = Instant::now();
                            black_box(read.answer(reader));
                            times.saturating_record(start.elapsed().as_nanos() as u64);
                        }
                        done.store(true, Ordering::Relaxed);
                        // Whether or not writes are still running, each row must be entirely in one version.
                        to_load.and_then(|()| check_some(reader, &prepared_reads))
                    });
                    cores.pin_to_server_core().map_err(|error| error.to_string())?;
                    let start = Instant::now();
                    while writes && !done.load(Ordering::Relaxed) && !reads.is_finished() {
                        let batch = batches[applied % batches.len()].clone();
                        let index = LogIndex(partition.applied().0 + 1);
                        partition.apply(index, &Command::Write { stamp_us: 2, step: None, batch });
                        applied += 1;
                    }
                    if writes {
                        spent += start.elapsed();
                    }
                    reads.join().map_err(|_| "the reading thread panicked".to_owned())?
                })?;
            }
        }
        let of = |times: &hdrhistogram::Histogram<u64>| times.value_at_quantile(0.99) as f64 / 1_000.0;
        let applied_rows_per_s = (applied * BATCH_ROWS as usize) as f64 / spent.as_secs_f64();
        Ok(ReadP99 { alone: of(&alone), writes: of(&with_writes), applied_rows_per_s })
    }

    fn to_json(&self, figures: &Figures) -> serde_json::Value {
        let of_widths = |figures: &[(f64, f64); WIDTHS.len()]| -> serde_json::Map<_, _> {
            let both = |(bare, whole): &(f64, f64)| serde_json::json!({ "bare": bare, "whole": whole });
            WIDTHS.iter().zip(figures).map(|(width, figure)| (width.to_string(), both(figure))).collect()
        };
        let gather: serde_json::Map<_, _> =
            LAYOUTS.iter().zip(&figures.gather).map(|(l, f)| (l.name.to_owned(), of_widths(f).into())).collect();
        let cost_ratio = figures.large / figures.small;
        serde_json::json!({
            "rows": self.rows,
            "features": FEATURES,
            "reads": self.reads,
            "repetitions": self.repetitions,
            "apply_rows_per_s": figures.apply_new.round(),
            "apply_overwrite_rows_per_s": figures.apply_over.round(),
            "bytes_per_row": figures.bytes_per_row,
            "raw_bytes_per_row": RAW_BYTES,
            "gather_ns_per_row": gather,
            "copy_ns_per_row": figures.copy,
            "copy_asked_ns_per_row": figures.copy_prefetched,
            "gather_to_copy": figures.whole() / figures.copy,
            "gather_to_copy_asked": figures.whole() / figures.copy_prefetched,
            "small_rows": self.rows / 10,
            "small_gather_ns_per_row": figures.small,
            "large_rows": self.rows / 10 * 20,
            "large_gather_ns_per_row": figures.large,
            "large_copy_ns_per_row": figures.copy_large,
            "cost_ratio": cost_ratio,
            "cost_ratio_20m_to_1m": (self.rows == MILLIONS_10).then_some(cost_ratio),
            "restart_ms": figures.files.restart.as_secs_f64() * 1e3,
            "thaw_ms": figures.files.hydration.as_secs_f64() * 1e3,
            "snapshot_bytes": figures.files.full,
            "snapshot_bytes_unchanged": figures.files.unchanged,
            "snapshot_bytes_after_1_percent": figures.files.after_one_percent,
            "read_us_p99_idle": figures.p99.alone,
            "read_us_p99_under_writes": figures.p99.writes,
            "read_p99_under_writes_to_idle": figures.p99.writes / figures.p99.alone,
            "apply_rows_per_s_beside_reads": figures.p99.applied_rows_per_s.round(),
        })
    }

    fn table(&self, figures: &Figures) -> String {
        let Figures { apply_new, apply_over, bytes_per_row, copy, p99, small, large, .. } = figures;
        let mut out = format!("{} rows x {FEATURES} Float32, medians of {} repetitions\n", self.rows, self.repetitions);
        out += &format!("apply               {apply_new:>10.0} rows/s new, {apply_over:.0} rows/s overwritten\n");
        out += &format!(
            "memory              {bytes_per_row:>10.1} bytes a row at the most, {:.2} x the {RAW_BYTES} of values and key\n",
            bytes_per_row / RAW_BYTES as f64
        );
        for (layout, figures) in LAYOUTS.iter().zip(&figures.gather) {
            for (width, (bare, whole)) in WIDTHS.iter().zip(figures) {
                let name = layout.name;
                out += &format!(
                    "{name:<8} {width:>2} features {whole:>10.1} ns a row whole, {bare:.1} bare, 100 rows a read\n"
                );
            }
        }
        out +=
            &format!("touched copy        {copy:>10.1} ns a row: a whole read costs {:.2} x\n", figures.whole() / copy);
        let prefetched = figures.copy_prefetched;
        out += &format!("copy that asks      {prefetched:>10.1} ns a row: {:.2} x\n", figures.whole() / prefetched);
        let (tenth, twice) = (self.rows / 10, self.rows / 10 * 20);
        out += &format!(
            "growth              {large:>10.1} ns a row of {twice} rows, {small:.1} of {tenth}: {:.2} x; copy {:.1}\n",
            large / small,
            figures.copy_large
        );
        let files = &figures.files;
        out += &format!(
            "restart             {:>10.1} ms until 1,000 random keys were right; all rows in memory {:.0} ms later\n",
            files.restart.as_secs_f64() * 1e3,
            files.hydration.as_secs_f64() * 1e3
        );
        out += &format!(
            "snapshot            {:>10} bytes; {} of another one at once, {} after 1 % of the rows were updated\n",
            files.full, files.unchanged, files.after_one_percent
        );
        out += &format!(
            "p99 of a read       {:>10.1} us alone, {:.1} us beside writes of {:.0} rows/s: {:.2} x",
            p99.alone,
            p99.writes,
            p99.applied_rows_per_s,
            p99.writes / p99.alone
        );
        out
    }
}

/// Takes one timing, given a unique seed.
pub type Timing<'a> = &'a mut dyn FnMut(u64) -> Result<f64, String>;

/// Runs each timing `repetitions` times in rotating order, and returns their medians or the first error. `touch_pages`
/// runs before each repetition.
pub fn interleave<const N: usize>(
    repetitions: u64,
    touch_pages: impl Fn(),
    timings: [Timing<'_>; N],
) -> Result<[f64; N], String> {
    let mut times = [const { Vec::new() }; N];
    for repetition in 0..repetitions {
        touch_pages();
        for at in 0..N {
            let which = (at + repetition as usize) % N;
            times[which].push(timings[which]((repetition * N as u64 + at as u64) << 40)?);
        }
    }
    Ok(times.map(median))
}

/// Reads rows from every page of a partition.
///
/// A hypervisor may reclaim guest memory that was not touched for a few seconds. Each 4 KiB page then returns through a
/// fault that takes microseconds and that a prefetch does not trigger. Touching all compared memory at the same time
/// removes the effect of which was filled first.
pub fn touch_pages(floats: &FloatGroup, reader: &PartitionReader, rows: u64) {
    // A column group is at most 512 bytes wide, so a page holds at least this many rows.
    const ROWS_OF_A_PAGE: usize = 8;
    let mut ids = (0..rows).step_by(ROWS_OF_A_PAGE).peekable();
    while ids.peek().is_some() {
        let ids: Vec<u64> = ids.by_ref().take(READ_ROWS).collect();
        black_box(floats.read(&ids, floats.features()).answer(reader));
    }
}

/// The partition's total memory divided by its rows.
pub fn memory_per_row(partition: &Partition) -> f64 {
    let memory = partition.memory();
    memory.total as f64 / memory.rows as f64
}

/// Writes rows in the given version, in batches of the maximum size. Returns rows per second, excluding the time to
/// build the batches. Panics if a write is rejected, which valid generated rows never are.
pub fn fill(floats: &FloatGroup, partition: &mut Partition, rows: std::ops::Range<u64>, version: i64) -> f64 {
    let (count, mut spent) = (rows.end - rows.start, Duration::ZERO);
    let at_once = BATCH_ROWS.min(BATCH_VALUES_MAX / floats.features() as u64);
    for first in rows.clone().step_by(at_once as usize) {
        let ids = first..(first + at_once).min(rows.end);
        let command = Command::Write { stamp_us: version, step: None, batch: floats.batch(ids, version) };
        let index = LogIndex(partition.applied().0 + 1);
        let start = Instant::now();
        let outcome = black_box(partition.apply(index, &command));
        spent += start.elapsed();
        assert!(matches!(outcome, Outcome::Wrote(_)), "rows of the group's own types are refused: {outcome:?}");
    }
    count as f64 / spent.as_secs_f64()
}

/// Returns the nanoseconds per row of these 100-row reads, and verifies some of them.
pub fn time_reads(reader: &PartitionReader, prepared_reads: &[(Vec<u64>, PartitionRead)]) -> Result<f64, String> {
    let start = Instant::now();
    for (_, read) in prepared_reads {
        black_box(read.answer(reader));
    }
    let time = start.elapsed().as_nanos() as f64 / (prepared_reads.len() * READ_ROWS) as f64;
    check_some(reader, prepared_reads)?;
    Ok(time)
}

/// Verifies the first two reads.
fn check_some(reader: &PartitionReader, prepared_reads: &[(Vec<u64>, PartitionRead)]) -> Result<(), String> {
    prepared_reads.iter().take(2).try_for_each(|(ids, read)| check(reader, ids, read))
}

/// Verifies one read. Each row's event time is its version, which must be 1 or 2.
fn check(reader: &PartitionReader, ids: &[u64], read: &PartitionRead) -> Result<(), String> {
    let answer = read.rows(reader)?;
    for (row, &id) in ids.iter().enumerate() {
        if answer.status(row) != RowStatus::Found {
            return Err(format!("row {id} was written and is not found"));
        }
        let version = answer.event_time(row);
        if !(1..=2).contains(&version) {
            return Err(format!("row {id} was never written in version {version}"));
        }
        for (column, &feature) in read.projection.features.iter().enumerate() {
            let wanted = value(id, feature, version).to_le_bytes();
            if answer.value(column, row) != Some(&wanted[..]) {
                return Err(format!("feature {feature} of row {id} is not what was written"));
            }
        }
    }
    Ok(())
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timings_are_interleaved_with_unique_seeds_and_medians_ignore_a_burst() {
        let order = std::cell::RefCell::new(Vec::new());
        let note = |which: usize, number: u64, time: f64| {
            order.borrow_mut().push((which, number));
            Ok(time)
        };
        let mut calls = 0;
        let visits = std::cell::Cell::new(0);
        let [first, second] = interleave(
            5,
            || visits.set(visits.get() + 1),
            [&mut |number| note(0, number, 1.0), &mut |number| {
                calls += 1;
                note(1, number, if calls < 3 { 1_000.0 } else { f64::from(calls) })
            }],
        )
        .expect("no timing fails");
        assert_eq!((first, second, visits.get()), (1.0, 5.0, 5));
        let order = order.into_inner();
        assert!(order.iter().map(|(which, _)| *which).eq([0, 1, 1, 0, 0, 1, 1, 0, 0, 1]));
        let numbers: std::collections::BTreeSet<u64> = order.iter().map(|(_, number)| *number).collect();
        assert_eq!(numbers.len(), 10);
    }
}
