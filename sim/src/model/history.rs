//! The history of client writes and reads: the model that the read checkers consult. It contains only what clients
//! observe, and whether each write was logged under the rule before cluster version 5.
//!
//! A *moment* is a logical timestamp: a counter that orders sends and responses.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_protocol::Value;
use stoa_protocol::read::ReadLevel;
use tokio::time::Instant;

use crate::environment::clock::now;
use crate::model::by_row::ByRow;
use crate::model::rows::{FEATURES, Features, Operation, number_of, value_of};

/// Orders the events of a key: by event time, then by source sequence, which is the write's number.
pub type Event = (i64, u64);

/// What a client knows about the outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteStatus {
    /// The write is in flight, or its outcome is unknown.
    Open,
    /// The write was acknowledged at this moment.
    Acknowledged(u64),
    /// The client was told that the write was not applied and never will be.
    Failed,
}

/// What an acknowledgement reports about the effect of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteEffect {
    /// There is no response, or only the response to a duplicate, which does not report effects.
    Unreported,
    /// The write set or deleted at least one feature.
    Applied,
    /// The write changed nothing, because newer events had already set all its features.
    Older,
}

/// One row of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Write {
    /// The ID of the client.
    pub client: usize,
    /// The entity key.
    pub key: i64,
    /// The event time and write number.
    pub event: Event,
    /// Whether it deletes the row, or which features it sets.
    pub operation: Operation,
    /// The moment at which it was sent.
    pub sent: u64,
    /// What the client knows about the outcome.
    pub status: WriteStatus,
    /// The effect that the response reported.
    pub effect: WriteEffect,
}

impl Write {
    /// Whether it deletes its row.
    pub fn deletes(&self) -> bool {
        self.operation == Operation::Delete
    }

    /// Whether it sets `feature` to a value or null.
    pub fn sets(&self, feature: usize) -> bool {
        matches!(self.operation, Operation::Update(features) if features.has(feature))
    }

    /// Whether it determines `feature`, by setting it or by deleting the row.
    pub fn determines(&self, feature: usize) -> bool {
        self.deletes() || self.sets(feature)
    }

    /// Whether it sets only some of the features.
    pub fn is_partial(&self) -> bool {
        matches!(self.operation, Operation::Update(features) if features != Features::ALL)
    }

    /// The write's number, which is unique in the run.
    pub fn number(&self) -> u64 {
        self.event.1
    }
}

/// The result of reading one key.
#[derive(Debug, Clone, PartialEq)]
pub struct SeenRead {
    /// The ID of the client.
    pub client: usize,
    /// The key.
    pub key: i64,
    /// The moment at which the read was sent.
    pub sent: u64,
    /// The writes that the read was required to see.
    pub required: RequiredWrites,
    /// The requested consistency level.
    pub level: ReadLevel,
    /// The staleness that the response reported.
    pub age: Option<Duration>,
    /// Whether the response was flagged as staler than allowed.
    pub stale: bool,
    /// Event time and values, if a row was found.
    pub row: Option<SeenRow>,
}

/// A row that a read returned. Its `Debug` output is part of the trace.
#[derive(Debug, Clone, PartialEq)]
pub struct SeenRow {
    /// The time of the newest applied event, whichever features it set.
    pub event_time: i64,
    /// A value or null for each of [`FEATURES`].
    pub values: Vec<Value>,
}

/// The writes that a read must see, in addition to what its consistency level promises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredWrites {
    /// None: any state of the replica will do.
    Any,
    /// All writes that were acknowledged to this client.
    OwnWrites,
    /// All acknowledged writes. Used by the audits after healing.
    All,
}

/// Which of two events of a key wins. Runs use `Newest`; `Oldest` exists to test that the checkers can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConflictRule {
    /// The newest event time wins.
    Newest,
    /// The oldest event time wins.
    Oldest,
}

/// All writes of a run, and what linearizable reads have returned.
#[derive(Debug)]
pub struct History {
    /// Which event the checkers expect to win.
    pub rule: ConflictRule,
    /// The events that may have been applied with one event time per row. For all others, each value has its own time.
    pub by_row: ByRow,
    /// The last moment before a feature may have been added to the feature group. `None` if none was.
    feature_added_after: Option<u64>,
    writes: Vec<Write>,
    by_key: BTreeMap<i64, Vec<usize>>,
    /// Write numbers, sorted by key and event.
    by_event: BTreeMap<(i64, Event), usize>,
    /// The true time of each moment.
    times: Vec<Instant>,
    /// For each key: the moments at which linearizable reads completed, with the event that the key had certainly
    /// reached by then. Both ascend.
    linearizable_reads: BTreeMap<i64, Vec<(u64, Event)>>,
}

impl History {
    /// An empty history.
    pub fn new(rule: ConflictRule) -> Self {
        let (by_key, by_event) = (BTreeMap::new(), BTreeMap::new());
        let (writes, times) = (Vec::new(), Vec::new());
        Self {
            rule,
            by_row: ByRow::default(),
            feature_added_after: None,
            writes,
            by_key,
            by_event,
            times,
            linearizable_reads: BTreeMap::new(),
        }
    }

    /// Advances the logical clock and returns the new moment.
    pub fn tick(&mut self) -> u64 {
        self.times.push(now());
        self.times.len() as u64
    }

    /// The first moment after the true time `time`.
    pub fn moment_at(&self, time: Instant) -> u64 {
        self.times.partition_point(|at| *at <= time) as u64 + 1
    }

    /// The true time of a past moment.
    pub fn time_of(&self, moment: u64) -> Instant {
        self.times[moment as usize - 1]
    }

    /// Records that a feature may be added to the feature group from now on.
    pub fn note_added_feature(&mut self) {
        self.feature_added_after.get_or_insert(self.times.len() as u64);
    }

    /// Whether a feature may have been added before `write` was applied.
    pub fn had_added_features(&self, write: &Write) -> bool {
        self.feature_added_after
            .is_some_and(|moment| !matches!(write.status, WriteStatus::Acknowledged(at) if at <= moment))
    }

    /// Records a linearizable read that has just completed. No later linearizable read may return an older event.
    pub fn note_linearizable(&mut self, seen: &SeenRead) {
        let oldest = self.oldest_explaining_event(seen);
        let ended = self.tick();
        let Some(event) = oldest else { return };
        let known = self.linearizable_reads.get(&seen.key).and_then(|all| all.last()).map(|(_, event)| *event);
        if known.is_none_or(|known| self.beats(event, known)) {
            self.linearizable_reads.entry(seen.key).or_default().push((ended, event));
        }
    }

    /// The newest event of `key` that linearizable reads completed before `moment` have returned.
    pub fn newest_read_before(&self, key: i64, moment: u64) -> Option<Event> {
        let all = self.linearizable_reads.get(&key)?;
        let ended = all.partition_point(|(at, _)| *at < moment);
        Some(all[ended.checked_sub(1)?].1)
    }

    /// The oldest event that explains the result of a read.
    fn oldest_explaining_event(&self, seen: &SeenRead) -> Option<Event> {
        if let Some(row) = &seen.row {
            return self.newest_write(seen.key, row).map(|write| write.event);
        }
        // A missing row means that nothing was applied yet, or else the oldest delete that is not ruled out.
        let acknowledged = self.winner(seen.key, seen.sent, |_| true).map(|write| write.event);
        let visible = self.newest_read_before(seen.key, seen.sent);
        let oldest =
            [acknowledged, visible].into_iter().flatten().reduce(|a, b| if self.beats(a, b) { a } else { b })?;
        let deletes = self.writes_of(seen.key).filter(|write| write.deletes() && write.status != WriteStatus::Failed);
        let may_be = deletes.map(|write| write.event).filter(|event| *event == oldest || self.beats(*event, oldest));
        may_be.reduce(|a, b| if self.beats(a, b) { b } else { a })
    }

    /// Records a write that is about to be sent, and returns its number.
    pub fn send(&mut self, client: usize, key: i64, event_time: i64, operation: Operation) -> u64 {
        let sent = self.tick();
        let number = self.writes.len();
        let event = (event_time, number as u64);
        self.writes.push(Write {
            client,
            key,
            event,
            operation,
            sent,
            status: WriteStatus::Open,
            effect: WriteEffect::Unreported,
        });
        self.by_key.entry(key).or_default().push(number);
        self.by_event.insert((key, event), number);
        number as u64
    }

    /// Records the acknowledgement of a write and its reported effect.
    pub fn acknowledge(&mut self, number: u64, effect: WriteEffect) {
        let moment = self.tick();
        let write = &mut self.writes[number as usize];
        (write.status, write.effect) = (WriteStatus::Acknowledged(moment), effect);
    }

    /// Records that a write was not applied and never will be.
    pub fn fail(&mut self, number: u64) {
        self.tick();
        self.writes[number as usize].status = WriteStatus::Failed;
    }

    /// The write whose event time a row has. If several updates have that time, it is the newest one whose values are
    /// all in the row, or else the newest.
    pub fn newest_write(&self, key: i64, row: &SeenRow) -> Option<&Write> {
        let (first, last) = ((row.event_time, 0), (row.event_time, u64::MAX));
        let at_time = self.by_event.range((key, first)..=(key, last)).rev().map(|(_, at)| &self.writes[*at]);
        let updates = || at_time.clone().filter(|write| !write.deletes());
        let is_intact = |write: &&Write| {
            let own = |feature: &usize| write.sets(*feature);
            let value = |feature: usize| value_of(write.number(), feature) == row.values[feature];
            (0..FEATURES.len()).filter(own).all(value)
        };
        updates().find(is_intact).or_else(|| updates().next())
    }

    /// The writes that are visible in a row: those that its values identify, and the [newest](Self::newest_write) one.
    pub fn visible_writes(&self, key: i64, row: &SeenRow) -> Vec<&Write> {
        let identified = row.values.iter().enumerate().filter_map(|(feature, value)| {
            let write = self.write(number_of(value)?)?;
            (write.key == key && write.sets(feature)).then_some(write)
        });
        identified.chain(self.newest_write(key, row)).collect()
    }

    /// Whether the replica that served a read has certainly applied `write`. It has if the row shows that write, if the
    /// row shows a write that was sent after its acknowledgement, or if the read was required to see it.
    pub fn is_applied_for(&self, seen: &SeenRead, visible: &[&Write], write: &Write) -> bool {
        if visible.iter().any(|visible| visible.event == write.event) {
            return true;
        }
        let WriteStatus::Acknowledged(at) = write.status else { return false };
        let covers = match seen.required {
            RequiredWrites::Any => matches!(seen.level, ReadLevel::Linearizable { .. }),
            RequiredWrites::OwnWrites => write.client == seen.client,
            RequiredWrites::All => true,
        };
        let is_applied = (covers && at < seen.sent) || visible.iter().any(|visible| at < visible.sent);
        // Any write that this replica applied before it is no newer than the row.
        is_applied && !self.may_be_dropped(write, |other| visible.iter().any(|visible| other.event <= visible.event))
    }

    /// Whether a write may have changed none of [`FEATURES`] only because its row had a single event time. That can
    /// happen if it was logged under that rule and arrived after a newer event, or if it arrived after a newer update
    /// that was logged under that rule. `counts` selects the writes that may have been applied.
    pub fn may_be_dropped(&self, write: &Write, counts: impl Fn(&Write) -> bool) -> bool {
        let came_after = |other: &Write| {
            let is_in_time = !matches!(write.status, WriteStatus::Acknowledged(at) if at < other.sent);
            is_in_time && other.status != WriteStatus::Failed && self.beats(other.event, write.event) && counts(other)
        };
        let gave_one_time =
            |other: &Write| !other.deletes() && other.effect != WriteEffect::Older && self.by_row.has(other.event);
        let is_behind = || self.writes_of(write.key).any(|other| came_after(other) && gave_one_time(other));
        match write.effect {
            // The delete may have applied only to features that were added since.
            WriteEffect::Applied => write.deletes() && self.had_added_features(write) && is_behind(),
            WriteEffect::Older | WriteEffect::Unreported => {
                is_behind() || (self.by_row.has(write.event) && self.writes_of(write.key).any(came_after))
            }
        }
    }

    /// The values that a feature may have on a replica whose newest event of `key` is `newest`.
    ///
    /// For each feature, the newest event that determines it wins, regardless of arrival order. This walks back from
    /// `newest` to the newest such event that is certainly applied (`reached`). Every event on the way may have been
    /// applied too.
    pub fn possible_values(
        &self,
        key: i64,
        feature: usize,
        newest: Event,
        reached: impl Fn(&Write) -> bool,
    ) -> Vec<Value> {
        let mut values = Vec::new();
        for (_, &at) in self.by_event.range((key, (i64::MIN, 0))..=(key, newest)).rev() {
            let write = &self.writes[at];
            let is_certain = write.event == newest || reached(write);
            if !write.determines(feature) || (write.status == WriteStatus::Failed && !is_certain) {
                continue;
            }
            if write.effect == WriteEffect::Older {
                // A newer event that was applied earlier determines the feature, and its value is already in the list.
                if is_certain {
                    return values;
                }
                continue;
            }
            values.push(match write.operation {
                Operation::Delete => Value::Null,
                Operation::Update(_) => value_of(write.number(), feature),
            });
            if is_certain {
                return values;
            }
        }
        values.push(Value::Null);
        values
    }

    /// Whether every feature that `write` determines is also determined by a newer write of its key that `counts`
    /// selects.
    pub fn is_covered(&self, write: &Write, counts: impl Fn(&Write) -> bool) -> bool {
        let newer: Vec<_> =
            self.writes_of(write.key).filter(|other| self.beats(other.event, write.event) && counts(other)).collect();
        let mut determined = (0..FEATURES.len()).filter(|feature| write.determines(*feature));
        determined.all(|feature| newer.iter().any(|other| other.determines(feature)))
    }

    /// Looks a write up by its number.
    pub fn write(&self, number: u64) -> Option<&Write> {
        self.writes.get(usize::try_from(number).ok()?)
    }

    /// All writes of a key.
    pub fn writes_of(&self, key: i64) -> impl Iterator<Item = &Write> {
        self.by_key.get(&key).into_iter().flatten().map(|at| &self.writes[*at])
    }

    /// The number of rows that `client` wrote and whose outcome is unknown.
    pub fn unresolved_rows_of(&self, client: usize) -> u64 {
        self.writes.iter().filter(|write| write.client == client && write.status == WriteStatus::Open).count() as u64
    }

    /// Every key that was ever written.
    pub fn keys(&self) -> Vec<i64> {
        self.by_key.keys().copied().collect()
    }

    /// The number of acknowledged rows.
    pub fn acknowledged(&self) -> u64 {
        self.writes.iter().filter(|write| matches!(write.status, WriteStatus::Acknowledged(_))).count() as u64
    }

    /// Whether event `a` supersedes event `b`.
    pub fn beats(&self, a: Event, b: Event) -> bool {
        match self.rule {
            ConflictRule::Newest => a > b,
            ConflictRule::Oldest => a < b,
        }
    }

    /// The winning write of `key` among those that were acknowledged before `moment` and that `counts` selects.
    pub fn winner(&self, key: i64, moment: u64, counts: impl Fn(&Write) -> bool) -> Option<&Write> {
        let known = self.writes_of(key).filter(|write| match write.status {
            WriteStatus::Acknowledged(at) => at < moment && counts(write),
            _ => false,
        });
        known.reduce(|best, write| if self.beats(write.event, best.event) { write } else { best })
    }
}
