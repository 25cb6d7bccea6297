//! `protocol::aggregate`: definitions, filters and the state of a key.

use stoa_protocol::aggregate::{Aggregate, EventBatch, Function, Layout, State, WINDOW_US_MIN, state_feature};
use stoa_protocol::{Feature, FeatureGroup, KeyType, RowBatchBuilder, Wire};

use super::Seed;
use crate::input::put_piece;
use crate::{Input, sample};

/// An aggregate over a field of each type, the time of an event, the partition time, then a state.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let Ok(aggregate) = Aggregate::from_bytes(input.piece()) else { return };
    let (event_us, now_us, stored) = (input.u64() as i64, input.u64() as i64, input.rest());
    let mut group = FeatureGroup::simple(1, "events", &[("id", KeyType::Int64)], &[]);
    group.features.extend(sample::TYPES.iter().enumerate().map(|(at, ty)| Feature::new(&format!("f{at}"), *ty)));
    let Ok(ty) = aggregate.result_type(&group.features) else { return };
    group.features.extend([Feature::new("result", ty), state_feature(&[aggregate])]);
    let Ok(Some(layout)) = Layout::new(&group.features) else { return };

    let mut batch = RowBatchBuilder::new(&group, &Vec::from_iter(0..sample::TYPES.len() as u16));
    batch.upsert(b"key", event_us, 0, &sample::TYPES.map(|ty| sample::value(ty, 7))).expect("they are of their types");
    let batch = batch.finish().expect("it has a row");
    let mut state = State::new(&layout);
    let is_loaded = state.load(stored.len(), |to| to.copy_from_slice(stored));
    let was_valid = layout.check_state(&group.features, stored).is_ok();
    state.add(&EventBatch::new(&layout, &batch), 0, now_us);
    assert!(layout.check_state(&group.features, state.bytes()).is_ok() || (is_loaded && !was_valid));
    layout.values(&group.features, stored, now_us);
}

/// Each kind of section, with one tile or entry.
pub fn seeds() -> Vec<Seed> {
    let seed = |function, of, state: &[i64]| {
        let filter = Some("f0 OR f10 NOT IN ('a', 'b')".into());
        let mut bytes = Vec::new();
        put_piece(&Aggregate { filter, ..Aggregate::new(function, Some(of), WINDOW_US_MIN) }.to_bytes(), &mut bytes);
        [0, 0].iter().chain(state).for_each(|word| word.put(&mut bytes));
        bytes
    };
    vec![
        ("mean", seed(Function::Mean, 4, &[5, 65_000_000, 1, 7, 0])),
        ("last", seed(Function::Last(2), 10, &[4, 0, 1, 97])),
        ("distinct", seed(Function::Distinct(2), 7, &[3, 0, 7])),
    ]
}
