//! `store::Command`: decodes log entries and applies them to two partitions, which must stay equal.

use std::sync::Arc;

use bytes::Bytes;
use stoa_protocol::limits::SWEEP_ROWS_MAX;
use stoa_protocol::message::{SessionSequence, WriteAnswer};
use stoa_protocol::{FeatureGroup, FeatureGroupId, LogIndex, PartitionId, RowBatch};
use stoa_store::{
    Command, ExportPart, ColumnOrders, Outcome, Pack, Partition, PartitionReader, SnapshotPart, SnapshotSource,
    StoreOptions, RepartitionStep,
};

use super::Seed;
use crate::input::put_piece;
use crate::sample::{self, Row, TYPES};
use crate::{Input, round_trip};

/// The maximum number of commands per input.
const COMMANDS_MAX: usize = 40;

/// The input is a list of commands. Each has a selector byte, followed by an encoded command or the choices to build
/// one.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let mut pair = Pair::new();
    for _ in 0..COMMANDS_MAX {
        if input.is_empty() {
            break;
        }
        match input.below(8) {
            0 | 1 => {
                let bytes = Bytes::copy_from_slice(input.piece());
                if let Some(mut command) = round_trip::taken(Command::decode(&bytes)) {
                    assert_eq!(command.encode(), bytes, "{command:?} has two forms");
                    whole(&mut command);
                    pair.apply(&command);
                }
            }
            2 => pair.snapshot = input.flag().then(|| pair.other.snapshot()),
            3 => {
                let group = pair.group(&mut input);
                pair.apply(&Command::Define(sample::grown(&group, TYPES[input.below(TYPES.len())])));
            }
            7 => {
                let mut pack = Pack::default();
                for _ in 0..4 {
                    if let Some(write) = write(&pair.group(&mut input), &mut input).filter(|write| pack.accepts(write))
                    {
                        pack.push(write);
                    }
                }
                pair.apply(&Command::decode(&pack.finish().encode()).expect("it was just encoded"));
            }
            _ => {
                let group = pair.group(&mut input);
                if let Some(command) = write(&group, &mut input) {
                    pair.apply(&command);
                }
            }
        }
    }
    pair.finish();
}

/// Makes a sweep cover a whole feature group. The two partitions have different hash seeds, so a partial hash range
/// would select different rows.
fn whole(command: &mut Command) {
    if let Command::Sweep(sweep) | Command::GuardedSweep { sweep, .. } = command {
        (sweep.first_hash, sweep.last_hash, sweep.rows_max) = (0, u64::MAX, SWEEP_ROWS_MAX);
    }
}

/// Builds a write of up to four rows. Keys, event times and sequences come from small ranges, so that they collide.
fn write(group: &FeatureGroup, input: &mut Input<'_>) -> Option<Command> {
    let stamp_us = i64::from(input.byte());
    let step = input.flag().then(|| SessionSequence { session: input.below(3) as u128, sequence: input.below(5) as u64 });
    let chosen = input.u32();
    let features: Vec<u16> = (0..group.features.len() as u16).filter(|at| chosen >> (at % 32) & 1 == 1).collect();
    let rows: Vec<Row> = (0..1 + input.below(4))
        .map(|_| Row {
            key: input.byte() % 8,
            time: i64::from(input.byte() % 8),
            sequence: u64::from(input.byte() % 3),
            values: (!input.flag()).then(|| input.byte()),
        })
        .collect();
    let batch = sample::batch(group, &features, &rows)?;
    let command = Command::Write { stamp_us, step, batch };
    Some(if input.flag() { command.by_row() } else { command })
}

/// Two partitions with the same log, but different hash seeds and column groups. One may have an open snapshot.
struct Pair {
    one: Partition,
    other: Partition,
    reader: PartitionReader,
    other_reader: PartitionReader,
    snapshot: Option<SnapshotSource>,
    index: u64,
}

impl Pair {
    fn new() -> Self {
        let options = StoreOptions { incarnation: 3, logical_bytes_max: Some(1 << 20), ..StoreOptions::default() };
        let (one, reader) = Partition::new(options.clone());
        let views =
            [vec![2], vec![1, 2]].into_iter().flat_map(|view| [7, 9].map(|id| (FeatureGroupId(id), view.clone())));
        let column_orders = Arc::new(ColumnOrders::by_views(views));
        let options = StoreOptions { index_seed: u64::MAX, column_orders, ..options };
        let (other, other_reader) =
            Partition::new(StoreOptions { column_group_bytes_max: 64, compaction_bytes_min: 1, ..options });
        let mut pair = Self { one, other, reader, other_reader, snapshot: None, index: 0 };
        [sample::product(), sample::visitor()].into_iter().for_each(|group| pair.apply(&Command::Define(group)));
        pair
    }

    fn group(&self, input: &mut Input<'_>) -> FeatureGroup {
        let id = FeatureGroupId([7, 9][input.below(2)]);
        self.one.group(id).expect("it was defined at the beginning").clone()
    }

    fn apply(&mut self, command: &Command) {
        self.index += 1;
        let index = LogIndex(self.index);
        if let Some(batch) = command.batch() {
            assert_eq!(self.reader.admits(batch), self.other_reader.admits(batch), "equal state admits equally");
        }
        let outcome = self.one.apply(index, command);
        assert_eq!(self.other.apply(index, command), outcome, "equal commands have equal outcomes");
        check_outcome(&outcome, command, index);
        assert_eq!((self.one.applied(), self.reader.applied()), (index, index));
    }

    fn finish(self) {
        self.one.check();
        self.other.check();
        assert_eq!(self.one.digest(), self.other.digest(), "equal commands give equal state");
        assert_eq!(self.reader.digest().rows, self.one.memory().rows);
        let parts: Result<Vec<_>, _> = self.one.snapshot().collect();
        let parts = parts.expect("nothing of it is cold");
        let options = StoreOptions { incarnation: 3, ..StoreOptions::default() };
        let chunks = parts.iter().cloned().filter_map(SnapshotPart::into_chunk);
        let (mut restored, _) = Partition::restore(options, chunks).expect("what was just written");
        restored.check();
        assert_eq!(restored.hydrate(usize::MAX), Ok(false));
        restored.check();
        assert_eq!(restored.digest(), self.one.digest());
        assert!(restored.snapshot().eq(parts.into_iter().map(Ok)), "equal state gives equal bytes");
    }
}

fn check_outcome(outcome: &Outcome, command: &Command, index: LogIndex) {
    match (outcome, command) {
        (Outcome::Packed(outcomes), Command::Packed(pack)) => {
            assert_eq!(outcomes.len(), pack.writes().len());
            outcomes.iter().zip(pack.writes()).for_each(|(outcome, write)| check_outcome(outcome, write, index));
        }
        (
            Outcome::Noop,
            Command::Noop
            | Command::SeparateSessions
            | Command::Stamp { .. }
            | Command::Rewind { .. }
            | Command::RewindClock { .. }
            | Command::Purge { .. },
        )
        | (Outcome::Defined, _) => {}
        (
            Outcome::Wrote(answer),
            Command::Write { batch, .. } | Command::WriteByRow { batch, .. } | Command::WriteCopied { batch, .. } | Command::Append { batch, .. },
        ) => {
            check_answer(answer, batch, index);
        }
        (Outcome::Wrote(answer), Command::WriteRemainder { batch, .. }) => {
            batch.iter().for_each(|batch| check_answer(answer, batch, index));
        }
        (Outcome::Swept(removed), Command::Sweep(sweep) | Command::GuardedSweep { sweep, .. }) => {
            assert!(*removed <= sweep.rows_max)
        }
        (Outcome::Repartitioned(_), Command::Repartition { .. })
        | (Outcome::Restored(_), Command::Restore { .. } | Command::Replace { .. } | Command::Insert { .. }) => {}
        (Outcome::Refused(error), _) => assert!(!error.message.is_empty()),
        other => panic!("{other:?}"),
    }
}

fn check_answer(answer: &WriteAnswer, batch: &RowBatch, index: LogIndex) {
    assert_eq!(answer.incarnation, 3);
    if answer.repeated {
        assert!(answer.index < index && answer.applied == 0 && answer.older.is_empty());
        return;
    }
    assert_eq!((answer.index, answer.applied as usize + answer.older.len()), (index, batch.rows()));
    assert!(answer.older.windows(2).all(|pair| pair[0] < pair[1]));
    assert!(answer.older.last().is_none_or(|row| (*row as usize) < batch.rows()));
}

/// Each sample command alone, all of them together, and some generated sequences.
pub fn seeds() -> Vec<Seed> {
    let bytes = |command: &Command| {
        let mut out = vec![0];
        put_piece(&command.encode(), &mut out);
        out
    };
    let each: Vec<Vec<u8>> = sample::commands().iter().map(bytes).collect();
    let names = ["product", "visitor", "write", "write_all", "noop", "partial", "grown", "appended", "deletes", "step"];
    let made = |key, value| {
        [&[4, 0, 20, 1, 1, 1, 0xff, 0xff, 0xff, 0xff, 1][..], &[key, 3, 1, 0, value, key, 4, 0, 1]].concat()
    };
    let made = [made(1, 3), made(2, 4), vec![2, 1], made(1, 9), vec![3, 0, 10], made(1, 11)].concat();
    let all = each.concat();
    let copied = copied().iter().flat_map(bytes).collect();
    let rows = super::stored_rows::page(9).rows;
    let restored =
        [each[3].clone(), bytes(&Command::Restore { stamp_us: 105, group: FeatureGroupId(9), rows })].concat();
    names
        .into_iter()
        .zip(each)
        .chain([("all", all), ("made", made), ("copied", copied), ("restored", restored)])
        .collect()
}

/// The commands that copy the sample's rows to another partition, and then seal that partition.
fn copied() -> Vec<Command> {
    let (mut source, _) = Partition::new(StoreOptions::default());
    (1..).zip(sample::commands()).for_each(|(index, command)| drop(source.apply(LogIndex(index), &command)));
    let export = source.export(PartitionId(2), LogIndex(0), vec![0..=u64::MAX], |_| true);
    let last = [RepartitionStep::Finish(export.finish(1)), RepartitionStep::Begin(1), RepartitionStep::Seal(1), RepartitionStep::Abort(1)];
    let command = |transfer| Command::Repartition { stamp_us: 1, transfer };
    let rows = export.filter_map(|part| match part.expect("nothing of it is cold") {
        ExportPart::Group(group) => Some(Command::Define(group)),
        ExportPart::Rows(_, import) => Some(command(RepartitionStep::Rows(import))),
        ExportPart::Pause => None,
    });
    rows.chain(last.map(command)).collect()
}
