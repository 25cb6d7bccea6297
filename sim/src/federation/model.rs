//! The expected content of the federation's feature groups. Every value identifies the writes that it came from.
//!
//! - In [`Table::Items`], write `n` inserts key `n`. Negative keys hold the number of the generation.
//! - In [`Table::Events`], each write adds a different power of 4 to its key's sum, so each base-4 digit counts one
//!   event. The highest digit is an event from the backup.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::checkers::Violation;

/// A response has the rows of one complete generation.
pub const ONE_GENERATION: &str = "no read mixes generations";
/// No value appears under another feature or key.
pub const OWN_NAME: &str = "a value keeps its feature";
/// No event is counted twice, in the primary or in a mirror.
pub const COUNTED_ONCE: &str = "no copy counts an event twice";
/// The primary has every acknowledged write that no restore or rollback has undone.
pub const NOTHING_LOST: &str = "switches and moves lose no write";
/// A mirror gets all of its primary's rows.
pub const CATCHES_UP: &str = "a mirror catches up";

/// The keys that hold the generation number. There are enough for every partition to have some.
const MARKERS: Range<i64> = -16..0;
const EVENT_KEYS: i64 = 24;
/// The number of base-4 digits below that of the backup's event.
const DIGITS: i64 = 30;

/// A key with its two features.
pub(super) type Row = (i64, [i64; 2]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Table {
    Items,
    Events,
}

impl Table {
    pub const ALL: [Self; 2] = [Self::Items, Self::Events];

    /// The name of the feature group, and of its view.
    pub fn name(self) -> &'static str {
        match self {
            Self::Items => "shop/items@1",
            Self::Events => "shop/events@1",
        }
    }

    /// The row of a write.
    pub fn row(self, write: i64) -> Row {
        match self {
            Self::Items => (write, pair(write)),
            Self::Events => (write % EVENT_KEYS, [1 << (2 * (write / EVENT_KEYS)), 1]),
        }
    }

    /// The rows that a generation starts with.
    pub fn initial_rows(self, generation: usize) -> Vec<Row> {
        match self {
            Self::Items => MARKERS.map(|key| (key, pair(generation as i64))).collect(),
            Self::Events => (0..EVENT_KEYS).map(|key| self.row(DIGITS * EVENT_KEYS + key)).collect(),
        }
    }

    /// The keys of the initial rows and of this many writes.
    pub fn keys(self, writes: i64) -> Range<i64> {
        match self {
            Self::Items => MARKERS.start..writes,
            Self::Events => 0..EVENT_KEYS,
        }
    }

    /// Checks a response, and returns the writes that it includes.
    pub fn writes_in(self, rows: &[Row]) -> Result<BTreeSet<i64>, Violation> {
        let describe = |rows: &[Row]| format!("{} has {rows:?}", self.name());
        let mut writes = BTreeSet::new();
        if self == Self::Items {
            let (markers, written) = rows.split_at(rows.partition_point(|(key, _)| *key < 0));
            if let Some(row) =
                rows.iter().find(|(key, values)| *values != pair(if *key < 0 { values[0] / 10 } else { *key }))
            {
                return Err(Violation { checker: OWN_NAME, message: describe(&[*row]) });
            }
            if markers.len() != MARKERS.count() || markers.iter().any(|(_, values)| *values != markers[0].1) {
                return Err(Violation { checker: ONE_GENERATION, message: describe(markers) });
            }
            return Ok(written.iter().map(|(key, _)| *key).collect());
        }
        if rows.iter().filter(|(_, [sum, _])| sum >> (2 * DIGITS) != 0).count() != EVENT_KEYS as usize {
            return Err(Violation { checker: ONE_GENERATION, message: describe(rows) });
        }
        for row @ (key, [sum, count]) in rows {
            let digits = (0..=DIGITS).filter(|digit| sum >> (2 * digit) & 3 == 1);
            if digits.clone().count() as i64 != *count {
                return Err(Violation { checker: COUNTED_ONCE, message: describe(&[*row]) });
            }
            writes.extend(digits.map(|digit| digit * EVENT_KEYS + key));
        }
        Ok(writes)
    }
}

fn pair(number: i64) -> [i64; 2] {
    [10 * number + 1, 10 * number + 2]
}

/// Tracks which writes to one feature group each generation must contain.
pub(super) struct Ledger {
    /// The number of writes that have started.
    pub writes: i64,
    pub current: usize,
    generations: Vec<Generation>,
}

struct Generation {
    required: BTreeSet<i64>,
    /// The generation must get this write and all later ones. `None` once it may have been retired.
    open_from: Option<i64>,
}

impl Ledger {
    pub fn new() -> Self {
        let mut ledger = Self { writes: 0, current: 0, generations: Vec::new() };
        ledger.stage();
        ledger
    }

    /// The number of the next write, unless the digits are used up.
    pub fn start_write(&mut self) -> Option<i64> {
        let write = Some(self.writes).filter(|write| *write < DIGITS * EVENT_KEYS)?;
        self.writes += 1;
        Some(write)
    }

    pub fn acknowledge(&mut self, write: i64) {
        for generation in
            self.generations.iter_mut().filter(|generation| generation.open_from.is_some_and(|first| first <= write))
        {
            generation.required.insert(write);
        }
    }

    /// Returns the number of the new generation.
    pub fn stage(&mut self) -> usize {
        self.generations.push(Generation { required: BTreeSet::new(), open_from: Some(self.writes) });
        self.generations.len() - 1
    }

    pub fn begin_switch(&mut self) {
        self.generations[self.current].open_from = None;
    }

    pub fn end_switch(&mut self, to: usize) {
        self.current = to;
        self.generations[to].open_from.get_or_insert(self.writes);
    }

    /// The writes that the current generation must have.
    pub fn required(&self) -> BTreeSet<i64> {
        self.generations[self.current].required.clone()
    }
}
