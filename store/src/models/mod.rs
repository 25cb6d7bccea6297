//! Loom models of the guarantees that the store gives to readers that run concurrently with the writer. Each model runs
//! under every thread schedule (the larger ones with a bound on preemptions), and with every load result that the
//! memory model allows. `.ci/models` runs them in a separate build.
//!
//! Each object that readers access has an [`AccessCheck`]. The writer marks it as written when it fills or reuses the
//! object. Loom fails unless every read is ordered after the one and before the other. The models therefore check the
//! happens-before relation, not just the resulting values.
//!
//! Limits of loom 0.7.3:
//!
//! - It supports the SeqCst fences that the epochs rely on, and removing either fence fails a model. But it orders a
//!   fence after everything that preceded an earlier fence, whereas C++20 orders only the atomic accesses around them.
//!   It could therefore miss a bug in which both sides run a fence; publishing a row is not such a case. Loom treats
//!   SeqCst loads and stores as AcqRel, but the store has none.
//! - It runs a fence together with the preceding access, so [`crate::memory::sync`] gives each fence its own access.
//! - It does not model load buffering: a load never returns a value that is stored later in the schedule. A relaxed
//!   word that is overwritten too early in only that way is caught by its access check.
//! - It remembers the last seven values of an atomic. No atomic here is stored more often while threads run.
//! - The `Arc`s, a slab's segment pointers and the `Mutex` for orphaned memory come from std, and synchronize in ways
//!   that loom does not see. The models thus show that publishing a row number is enough to make the row readable.
//!
//! In this build, there are two reader slots, a slab starts with two rows, and an index segment is one line of at most
//! seven entries.
#![allow(clippy::unwrap_used)] // test helpers may panic, like the tests themselves

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use loom::sync::atomic::AtomicBool;
use loom::thread::{self, JoinHandle};
use stoa_protocol::FeatureGroupId;

use crate::index::Index;
use crate::index::segment::UNIT_ENTRIES_MAX;
use crate::index::writer::IndexWriter;
use crate::memory::access_check::AccessCheck;
use crate::memory::epoch_cell::EpochCell;
use crate::memory::epochs::{Epochs, OwnedGuard};
use crate::memory::garbage::{Garbage, GarbageQueue, RetiredMemory};
use crate::memory::segment_addr::SegmentAddr;
use crate::memory::slab::Slab;
use crate::memory::sync::{Ordering, prepare_fences};
use crate::table::context::WriteContext;

mod partition;

/// Runs a model under all schedules, or under those with at most `preemptions` preemptions.
fn explore(preemptions: Option<usize>, model: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    // LOOM_MAX_PREEMPTIONS takes precedence.
    builder.preemption_bound = builder.preemption_bound.or(preemptions);
    let runs = Arc::new(AtomicUsize::new(0));
    let counted = runs.clone();
    builder.check(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        prepare_fences();
        model();
    });
    println!("{} runs", runs.load(Ordering::Relaxed));
}

/// The content of a cell.
struct Held {
    number: u32,
    access: AccessCheck,
}

fn held(number: u32) -> Arc<Held> {
    Arc::new(Held { number, access: AccessCheck::new() })
}

/// A cell and its writer, which reuses each value that it reclaims. The memory stays allocated to the end, so that a
/// bug fails the model instead of causing undefined behavior.
struct CellWriter {
    cell: Arc<EpochCell<Held>>,
    garbage: GarbageQueue,
    kept: Vec<Arc<Held>>,
}

impl CellWriter {
    fn new() -> (Arc<Epochs>, Self) {
        let (epochs, garbage) = Epochs::new();
        (epochs, Self { cell: Arc::new(EpochCell::new(held(0))), garbage, kept: Vec::new() })
    }

    fn replace(&mut self, number: u32) {
        self.cell.replace(held(number), size_of::<Held>(), &mut self.garbage);
    }

    fn collect(&mut self) {
        self.garbage.collect(|item| {
            let Garbage::Memory(retired) = item else { unreachable!("the cell retires memory alone") };
            let value = retired.memory.downcast::<Held>().expect("the cell holds values");
            value.access.write();
            self.kept.push(value);
        });
    }

    /// Asserts that everything is reclaimed once all readers have left.
    fn finish(&mut self) {
        self.collect();
        assert_eq!(self.garbage.iter().count(), 0, "nobody is left that it could wait for");
    }
}

/// Spawns a reader that loads the cell `times` times, each under a new guard.
fn spawn_reader(epochs: &Arc<Epochs>, cell: &Arc<EpochCell<Held>>, times: usize) -> JoinHandle<()> {
    let (epochs, cell) = (epochs.clone(), cell.clone());
    thread::spawn(move || {
        let mut last = 0;
        for _ in 0..times {
            let guard = epochs.pin(0);
            let value = cell.load(&guard);
            value.access.read();
            assert!(value.number >= last, "a cell went back from {last} to {}", value.number);
            last = value.number;
        }
    })
}

#[test]
fn a_cell_value_is_not_reused_while_a_reader_holds_it() {
    explore(None, || {
        let (epochs, mut writer) = CellWriter::new();
        let reader = spawn_reader(&epochs, &writer.cell, 2);
        writer.replace(1);
        writer.collect();
        writer.replace(2);
        writer.collect();
        reader.join().unwrap();
        writer.finish();
    });
}

#[test]
fn two_readers_contending_for_a_slot_both_keep_their_values() {
    explore(Some(3), || {
        let (epochs, mut writer) = CellWriter::new();
        let readers = [spawn_reader(&epochs, &writer.cell, 1), spawn_reader(&epochs, &writer.cell, 1)];
        writer.replace(1);
        writer.collect();
        writer.replace(2);
        writer.collect();
        readers.into_iter().for_each(|reader| reader.join().unwrap());
        writer.finish();
    });
}

/// Memory that counts as reused as soon as it is dropped.
struct Dropped(Arc<AccessCheck>);

impl Drop for Dropped {
    fn drop(&mut self) {
        self.0.write();
    }
}

#[test]
fn retired_memory_is_not_dropped_with_the_writer_while_a_reader_holds_it() {
    explore(None, || {
        let (epochs, mut garbage) = Epochs::new();
        let (access, linked) = (Arc::new(AccessCheck::new()), Arc::new(AtomicBool::new(true)));
        let reader = thread::spawn({
            let (epochs, access, linked) = (epochs.clone(), access.clone(), linked.clone());
            move || {
                let _guard = epochs.pin(0);
                if linked.load(Ordering::Acquire) {
                    access.read();
                }
            }
        });
        linked.store(false, Ordering::Release);
        garbage.push(Garbage::Memory(Box::new(RetiredMemory { memory: Arc::new(Dropped(access)), bytes: 0 })));
        drop(garbage);
        reader.join().unwrap();
        drop(epochs);
    });
}

#[test]
fn a_snapshot_has_finished_reading_when_the_writer_sees_its_end() {
    explore(None, || {
        let mut context = WriteContext::new(0, Epochs::new().1);
        let (token, segment) = (context.begin_snapshot(), Arc::new(AccessCheck::new()));
        let snapshot = thread::spawn({
            let segment = segment.clone();
            move || {
                segment.read();
                drop(token);
            }
        });
        context.refresh_snapshots();
        if !context.has_snapshots() {
            segment.write();
        }
        snapshot.join().unwrap();
    });
}

/// An invalid row number. Empty slots contain it, and reclaimed segments are poisoned with it.
const NO_ROW: u32 = 0;
const ROWS: usize = 9;
const GROUP: FeatureGroupId = FeatureGroupId(1);

/// A minimal table as readers see it: self-identifying rows and an index over them.
struct Table {
    epochs: Arc<Epochs>,
    index: Arc<Index>,
    /// Each row has two words, both `entity * 100 + version`.
    rows: Slab,
    accesses: [AccessCheck; ROWS],
}

/// Entities with the same parity have the same hash, so that readers encounter the rows of other entities.
fn hash(entity: u64) -> u64 {
    entity << 63
}

impl Table {
    fn is(&self, row: u32, entity: u64) -> bool {
        assert_ne!(row, NO_ROW, "an entry before its row, or of a segment that is used again");
        self.accesses[row as usize].read();
        self.rows.slot(row).word(0) / 100 == entity
    }

    /// Reads a whole row and checks that it is not torn.
    fn word(&self, row: u32) -> u64 {
        assert_ne!(row, NO_ROW, "an entry before its row, or of a segment that is used again");
        let mut out = [0; 16];
        self.rows.read(row, &mut out);
        let words = out.as_chunks::<8>().0;
        let [first, second] = [0, 1].map(|at| u64::from_le_bytes(words[at]));
        assert_eq!(first, second, "one row is of one version");
        self.accesses[row as usize].read();
        first
    }

    /// The version of an entity that a row holds.
    fn version(&self, row: u32, entity: u64) -> u64 {
        let word = self.word(row);
        assert_eq!(word / 100, entity, "the row is of the entity that was asked for");
        word % 100
    }

    /// Looks up an entity as a multi-get does.
    fn read(&self, entity: u64) -> Option<u64> {
        let guard = self.epochs.pin(0);
        let segment = self.index.view(&guard).segment(hash(entity));
        let (_, row) = segment.find(hash(entity), |row| self.is(row, entity))?;
        Some(self.version(row, entity))
    }
}

/// A minimal version of the real table writer.
struct TableWriter {
    table: Arc<Table>,
    index: IndexWriter,
    garbage: GarbageQueue,
    next_row: u32,
    free_rows: Vec<u32>,
    /// The number of snapshots started.
    snapshots: u64,
    /// Reclaimed directories. They stay allocated, so that a bug fails the model instead of causing undefined behavior.
    kept: Vec<Arc<dyn Any + Send + Sync>>,
}

impl TableWriter {
    fn new() -> Self {
        let (epochs, garbage) = Epochs::new();
        let index = IndexWriter::new(GROUP, UNIT_ENTRIES_MAX);
        let accesses = std::array::from_fn(|_| AccessCheck::new());
        let table = Arc::new(Table { epochs, index: index.shared().clone(), rows: Slab::new(16), accesses });
        Self { table, index, garbage, next_row: NO_ROW + 1, free_rows: Vec::new(), snapshots: 0, kept: Vec::new() }
    }

    /// Writes a version of an entity into a free row and publishes that.
    fn write(&mut self, entity: u64, version: u64) {
        let table = self.table.clone();
        let found = self.index.find(hash(entity), |row| table.rows.slot(row).word(0) / 100 == entity);
        let row = self.free_rows.pop().unwrap_or_else(|| {
            let row = self.next_row;
            table.rows.reserve(row);
            self.next_row += 1;
            row
        });
        table.accesses[row as usize].write();
        table.rows.write(row, &[entity * 100 + version; 2].map(u64::to_le_bytes).concat());
        let Some(found) = found else {
            let rehash = |row| hash(table.rows.slot(row).word(0) / 100);
            self.index.insert(hash(entity), row, rehash, self.snapshots, self.snapshots, &mut self.garbage);
            return;
        };
        self.index.replace(hash(entity), found, row, self.snapshots, self.snapshots, &mut self.garbage);
        self.garbage.push(Garbage::Row(GROUP, found.row));
    }

    /// Reclaims rows and segments. Segments are poisoned before they are reused.
    fn collect(&mut self) {
        self.garbage.collect(|item| match item {
            Garbage::Row(_, row) => self.free_rows.push(row),
            Garbage::Value(_) => unreachable!("there are no values of variable width"),
            Garbage::Segment(_, addr) => {
                self.index.poison(addr, NO_ROW);
                self.index.free(addr);
            }
            Garbage::Memory(retired) => self.kept.push(retired.memory),
        });
    }

    fn read(&self, times: usize, entity: u64) -> JoinHandle<()> {
        let table = self.table.clone();
        thread::spawn(move || {
            let mut last = None;
            for _ in 0..times {
                let seen = table.read(entity);
                assert!(seen >= last, "an entity went back from {last:?} to {seen:?}");
                last = seen;
            }
        })
    }

    fn finish(&mut self, readers: impl IntoIterator<Item = JoinHandle<()>>) {
        readers.into_iter().for_each(|reader| reader.join().unwrap());
        self.collect();
        assert_eq!(self.garbage.iter().count(), 0, "nobody is left that it could wait for");
    }
}

#[test]
fn a_reader_that_finds_an_inserted_row_sees_all_of_it() {
    explore(Some(3), || {
        let mut writer = TableWriter::new();
        writer.write(2, 0);
        let readers = [writer.read(2, 4), writer.read(2, 6)];
        writer.write(4, 0);
        writer.write(6, 0);
        writer.finish(readers);
    });
}

#[test]
fn reads_are_untorn_and_monotonic_while_rows_are_replaced_and_reused() {
    explore(None, || {
        let mut writer = TableWriter::new();
        writer.write(2, 0);
        let reader = writer.read(2, 2);
        writer.write(2, 1);
        writer.collect();
        writer.write(2, 2);
        writer.finish([reader]);
    });
}

#[test]
fn a_reused_row_is_never_read_for_its_previous_entity() {
    explore(None, || {
        let mut writer = TableWriter::new();
        writer.write(2, 0);
        let reader = writer.read(2, 2);
        writer.write(2, 1);
        writer.collect();
        writer.write(4, 0);
        writer.collect();
        writer.write(2, 2);
        writer.finish([reader]);
    });
}

#[test]
fn a_late_reader_and_a_slow_reader_both_keep_their_rows() {
    explore(Some(3), || {
        let mut writer = TableWriter::new();
        writer.write(2, 0);
        let readers = [writer.read(1, 2), writer.read(1, 2)];
        writer.write(2, 1);
        writer.collect();
        writer.write(2, 2);
        writer.collect();
        writer.write(4, 0);
        writer.finish(readers);
    });
}

/// Reads the segments of a snapshot, which must contain only entity 2 in version 0, and then ends the snapshot.
fn read_snapshot(table: Arc<Table>, guard: OwnedGuard, segments: Vec<SegmentAddr>) -> JoinHandle<()> {
    thread::spawn(move || {
        let rows: Vec<_> = segments.iter().flat_map(|addr| table.index.rows(*addr)).collect();
        let versions: Vec<_> = rows.into_iter().map(|row| table.is(row, 2).then(|| table.version(row, 2))).collect();
        assert_eq!(versions, [Some(0)], "the rows of the moment when the snapshot began");
        drop(guard);
    })
}

#[test]
fn a_snapshot_keeps_its_segment_while_readers_switch_to_the_copy() {
    explore(None, || {
        let mut writer = TableWriter::new();
        writer.write(2, 0);
        let segments = writer.index.addrs().collect();
        let snapshot = read_snapshot(writer.table.clone(), writer.table.epochs.pin_owned(), segments);
        writer.snapshots += 1;
        let reader = writer.read(1, 2);
        writer.write(2, 1);
        writer.collect();
        writer.write(4, 0);
        writer.write(2, 2);
        writer.finish([snapshot, reader]);
    });
}

#[test]
fn a_segment_copied_for_a_snapshot_is_not_reused_under_a_reader() {
    explore(None, || {
        let mut writer = TableWriter::new();
        writer.write(2, 0);
        writer.snapshots += 1;
        let reader = writer.read(2, 2);
        writer.write(2, 1);
        writer.collect();
        // The copy for the next snapshot would reuse the memory of the first segment.
        writer.snapshots += 1;
        writer.write(2, 2);
        writer.finish([reader]);
    });
}

#[test]
fn a_row_is_always_found_while_its_segment_splits_and_the_directory_doubles() {
    explore(None, || {
        let mut writer = TableWriter::new();
        // Seven entries fill a segment. Each entity gets the row with its own number.
        (1..8).for_each(|entity| writer.write(entity, 0));
        let table = writer.table.clone();
        let reader = thread::spawn(move || {
            (0..2).for_each(|_| assert_eq!(table.read(2), Some(0), "the entity was there all the time"));
        });
        writer.write(8, 0);
        writer.collect();
        writer.finish([reader]);
    });
}

#[test]
fn a_row_is_always_found_while_segments_merge_and_are_reused() {
    explore(None, || {
        let mut writer = TableWriter::new();
        (1..9).for_each(|entity| writer.write(entity, 0));
        writer.collect();
        // Leave one entry in each of the two segments.
        let table = writer.table.clone();
        let rehash = |row| hash(table.rows.slot(row).word(0) / 100);
        let mut gone: Vec<_> = (3..9).map(|row| (rehash(row), row)).collect();
        gone.sort_unstable();
        writer.index.remove(&gone, rehash, 0, &mut writer.garbage);
        writer.collect();
        let reader = thread::spawn({
            let table = table.clone();
            move || (0..2).for_each(|_| assert_eq!(table.read(2), Some(0), "the entity was there all the time"))
        });
        writer.index.compact(0, rehash, 0, &mut writer.garbage);
        writer.collect();
        assert_eq!(writer.index.addrs().count(), 1);
        writer.finish([reader]);
    });
}

#[test]
fn a_segment_scan_sees_untorn_rows_during_inserts_and_replacements() {
    explore(Some(3), || {
        let mut writer = TableWriter::new();
        writer.write(2, 0);
        let table = writer.table.clone();
        let walk = thread::spawn(move || {
            let guard = table.epochs.pin(0);
            let (segment, last_hash) = table.index.view(&guard).segment_with_end(0);
            assert_eq!(last_hash, u64::MAX, "there is one segment");
            let seen: Vec<u64> = segment.rows().map(|row| table.word(row) / 100).collect();
            assert!(seen.contains(&2), "the entity was there all the time: {seen:?}");
        });
        writer.write(4, 0);
        writer.write(2, 1);
        writer.collect();
        writer.write(6, 0);
        writer.finish([walk]);
    });
}
