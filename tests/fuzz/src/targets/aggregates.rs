//! `protocol::aggregate`: definitions, filters and the state of a key.

use stoa_protocol::aggregate::{
    Aggregate, EventBatch, EventId, Function, LIFETIME, Layout, Options, State, Variant, WINDOW_US_MIN,
};
use stoa_protocol::{Feature, FeatureGroup, KeyType, Reader, RowBatchBuilder, Wire};

use super::Seed;
use crate::input::put_piece;
use crate::{Input, sample};

/// An aggregate over a field of each type and any options, the time of an event, the partition time, then a state.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let mut definition = Reader::new(input.piece());
    let Ok(aggregate) = Aggregate::get(&mut definition) else { return };
    let options = Options::get(&mut definition).unwrap_or_default();
    let (event_us, now_us, stored) = (input.u64() as i64, input.u64() as i64, input.rest());
    let mut group = FeatureGroup::simple(1, "events", &[("id", KeyType::Int64)], &[]);
    group.features.extend(sample::TYPES.iter().enumerate().map(|(at, ty)| Feature::new(&format!("f{at}"), *ty)));
    let Ok(ty) = aggregate.result_type(&group.features) else { return };
    let aggregates = vec![aggregate; options.variants.len().clamp(1, 3)];
    group
        .features
        .extend(aggregates.iter().map(|_| Feature::new("result", ty)).chain([options.state_feature(&aggregates)]));
    let Ok(Some(layout)) = Layout::new(&group.features) else { return };

    let mut batch = RowBatchBuilder::new(&group, &Vec::from_iter(0..sample::TYPES.len() as u16));
    batch.upsert(b"key", event_us, 0, &sample::TYPES.map(|ty| sample::value(ty, 7))).expect("they are of their types");
    let mut batch = batch.finish().expect("it has a row");
    batch.make_exact();
    let mut state = State::new(&layout);
    let is_loaded = state.load(stored.len(), |to| to.copy_from_slice(stored));
    let was_valid = layout.check_state(&group.features, stored).is_ok();
    let events = EventBatch::new(&layout, &batch);
    state.check_id(&events, 0, now_us);
    state.add(&events, 0, now_us);
    state.trim_ids(now_us);
    assert!(layout.check_state(&group.features, &state.bytes()).is_ok() || (is_loaded && !was_valid));
    layout.values(&group.features, stored, now_us);
    state.has_event_until(event_us);
    state.redact(&group.features);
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
    let with_ids = |function, variants: &[Variant], state: &[i64]| {
        let (aggregate, mut options, mut bytes) =
            (Aggregate::new(function, Some(4), LIFETIME), Options::default(), Vec::new());
        options.variants.extend((0..).zip(variants.iter().cloned()));
        options.event_id.insert(EventId::new(vec![4, 10], &[])).limit = 1;
        put_piece(&(aggregate, options).to_bytes(), &mut bytes);
        [0, 0].iter().chain(state).for_each(|word| word.put(&mut bytes));
        bytes
    };
    let aligned = [(); 2].map(|()| Variant::Aligned("a".into()));
    vec![
        ("stddev", with_ids(Function::Mean, &[Variant::Stddev], &[8, 11, i64::MAX, 0, 1, 0, 0, 0, -1, 0, 9])),
        ("most_frequent", with_ids(Function::Last(3), &[Variant::MostFrequent(1)], &[4, 4, 0, 7])),
        ("aligned", with_ids(Function::Last(2), &aligned, &[5, 7, 7, 0, 7, 0, 7])),
        ("mean", seed(Function::Mean, 4, &[5, 65_000_000, 1, 7, 0])),
        ("last", seed(Function::Last(2), 10, &[4, 0, 1, 97])),
        ("distinct", seed(Function::Distinct(2), 7, &[3, 0, 7])),
    ]
}
