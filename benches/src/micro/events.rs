//! Applies events of eight features to a feature group with twelve aggregates whose windows are full.

use std::hint::black_box;

use stoa_protocol::aggregate::Origin;
use stoa_protocol::{FeatureGroup, RowBatchBuilder, Value};
use stoa_store::{Command, Partition};

use super::apply::assert_applied;
use super::case::{Case, Work};
use super::table::{BATCH_ROWS, apply, options};
use crate::data::rows::{FloatGroup, key, value};
use crate::scenarios::aggregates::{add_aggregates, times_of_all_tiles};

const FIELDS: u16 = 8;
const NOW_US: i64 = 1_800_000_000_000_000;

/// One operation is a batch with one event for each key.
pub fn cases() -> Vec<Case> {
    vec![Case::new("apply/events", BATCH_ROWS, |_| Events::boxed()).counted(8).prepare_at_most(64)]
}

struct Events {
    group: FeatureGroup,
    partition: Partition,
    offset: u64,
    commands: Vec<Command>,
}

impl Events {
    fn boxed() -> Box<dyn Work> {
        let (mut group, (mut partition, _)) = (FloatGroup::new(FIELDS.into()).group, Partition::new(options()));
        group.ttl = add_aggregates(&mut group.features).expect("the aggregates are valid");
        apply(&mut partition, &Command::Define(group.clone()));
        let mut events = Self { group, partition, offset: 0, commands: Vec::new() };
        events.commands = times_of_all_tiles(NOW_US).into_iter().map(|time_us| events.write(time_us)).collect();
        events.run(events.commands.len() as u64);
        Box::new(events)
    }

    fn write(&mut self, time_us: i64) -> Command {
        let features = Vec::from_iter((0..FIELDS).chain([self.group.features.len() as u16 - 1]));
        let mut builder = RowBatchBuilder::new(&self.group, &features);
        for id in 0..BATCH_ROWS {
            self.offset += 1;
            let origin = Value::Binary(Origin { stream: 1, offset: self.offset }.encode().into());
            let values = Vec::from_iter((0..FIELDS).map(|at| Value::Float32(value(id, at, 0))).chain([origin]));
            builder.upsert(&key(id), time_us, self.offset, &values).expect("the values have the group's types");
        }
        Command::Write { stamp_us: NOW_US, step: None, batch: builder.finish().expect("the batch has rows") }
    }
}

impl Work for Events {
    fn prepare(&mut self, count: u64) {
        self.commands = (0..count).map(|_| self.write(NOW_US)).collect();
    }

    fn run(&mut self, count: u64) {
        for command in &self.commands[..count as usize] {
            assert_applied(&apply(&mut self.partition, black_box(command)));
        }
    }
}
