use proptest::prelude::*;

use super::*;
use crate::model::aggregate::SECOND_US;
use crate::model::catalog::{FeatureGroup, OnExpired, Ttl};
use crate::model::feature::Feature;
use crate::rows::batch::{RowBatch, RowBatchBuilder};
use crate::values::key::KeyType;
use crate::values::types::FeatureType as T;
use crate::values::value::Value;
use crate::wire::codec::Wire;

const MINUTE_US: i64 = WINDOW_US_MIN;

/// Aggregates over one minute of one field.
fn group(ty: T, functions: &[Function]) -> FeatureGroup {
    let mut group = FeatureGroup::simple(1, "events", &[("id", KeyType::Int64)], &[("value", ty)]);
    let aggregates = Vec::from_iter(functions.iter().map(|function| Aggregate::new(*function, Some(0), MINUTE_US)));
    for one in &aggregates {
        group.features.push(Feature::new(one.function.name(), one.result_type(&group.features).unwrap()));
    }
    group.features.push(state_feature(&aggregates));
    FeatureGroup { ttl: Some(Ttl { after_us: 2 * MINUTE_US, on_expired: OnExpired::Expire }), ..group }
}

fn layout(group: &FeatureGroup) -> Layout {
    Layout::new(&group.features).unwrap().unwrap()
}

/// Adds events, whose times are in seconds, at time 0.
fn add(state: &mut State<'_>, group: &FeatureGroup, events: impl IntoIterator<Item = (i64, Value)>) {
    add_batch(state, group, &batch(group, events));
}

/// The same by the rules of cluster version 25.
fn add_exactly(state: &mut State<'_>, group: &FeatureGroup, events: impl IntoIterator<Item = (i64, Value)>) {
    let mut batch = batch(group, events);
    batch.make_exact();
    add_batch(state, group, &batch);
}

fn batch(group: &FeatureGroup, events: impl IntoIterator<Item = (i64, Value)>) -> RowBatch {
    let mut builder = RowBatchBuilder::new(group, &[0]);
    events.into_iter().for_each(|(at, value)| builder.upsert(b"key", at * SECOND_US, 0, &[value]).unwrap());
    builder.finish().unwrap()
}

fn add_batch(state: &mut State<'_>, group: &FeatureGroup, batch: &RowBatch) {
    let events = EventBatch::new(&layout(group), batch);
    (0..batch.rows()).for_each(|row| state.add(&events, row, 0));
}

#[test]
fn combining_two_states_equals_adding_all_their_events_to_one() {
    use Function::{Count, Distinct, Last, Max, Mean, Min, Sum};
    let events = [(7, -3), (1, 5), (31, 5), (8, 2), (50, 9), (-20, 4), (31, -8), (16, 2)];
    for ty in [T::Int32, T::Float64] {
        let functions = [Count, Sum, Mean, Min, Max, Last(3), Distinct(4)];
        let group = group(ty, &functions[..if ty == T::Int32 { 7 } else { 6 }]);
        let layout = layout(&group);
        let state_of = |subset: u8| {
            let mut state = State::new(&layout);
            for (_, (at, n)) in events.into_iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1) {
                add(&mut state, &group, [(at, if ty == T::Int32 { Value::Int(n) } else { Value::Float64(n as f64) })]);
            }
            state
        };
        for subset in 0..=u8::MAX {
            let mut combined = state_of(subset);
            combined.combine(&state_of(!subset), 0);
            assert_eq!(combined.bytes(), state_of(u8::MAX).bytes(), "{ty} {subset:08b}");
        }
    }
}

/// A lifetime standard deviation and two aligned lists of one field, which is also the ID.
fn group_with_options() -> FeatureGroup {
    let mut group = group(T::Int64, &[Function::Mean, Function::Last(2), Function::Last(2)]);
    let mut aggregates = aggregates_of(&group.features);
    aggregates[0] = Aggregate::new(Function::Mean, Some(0), LIFETIME);
    let variants = (0..).zip([Variant::Stddev, Variant::Aligned("a".into()), Variant::Aligned("a".into())]).collect();
    let event_id = Some(EventId { limit: 2, ..EventId::new(vec![0], &aggregates) });
    group.features[3].name = "other".into();
    group.features[4] = Options { event_id, variants }.state_feature(&aggregates);
    FeatureGroup { ttl: None, ..group }
}

#[test]
fn options_are_stored_combined_and_redacted() {
    let mut group = group_with_options();
    let trailer =
        b"\x01\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\0\x03\0\0\0\0\0\x01\x01\0\x03\x01\0\0\0a\x02\0\x03\x01\0\0\0a";
    assert!(group.features[4].default.as_ref().unwrap().ends_with(trailer));
    assert_eq!(FeatureGroup::from_bytes(&group.to_bytes()).as_ref(), Ok(&group));
    let layout = layout(&group);
    let [mut state, mut other] = [(); 2].map(|()| State::new(&layout));
    add(&mut state, &group, [(1, Value::Int(10)), (3, Value::Int(14))]);
    add(&mut other, &group, [(2, Value::Int(12))]);
    // The second time, it has only a duplicate.
    (0..2).for_each(|_| state.combine(&other, 0));
    let words = |state: &State<'_>| Vec::from_iter((0..).map_while(words_of(&state.bytes())));
    let [shift, mean, squares] = [10.0_f64, 2.0, 8.0].map(|number| number.to_bits() as i64);
    let hash = |id: i64| xxhash_rust::xxh3::xxh3_64(&id.to_le_bytes()) as i64;
    let list = [3_000_000, 14, 2_000_000, 12];
    let sections: [&[i64]; 5] = [
        &[10, 14, 18, 23],
        &[i64::MAX, 1_000_000, 3, shift, mean, squares],
        &list,
        &list,
        &[1_000_000, 2_000_000, hash(12), 3_000_000, hash(14)],
    ];
    assert_eq!(words(&state), sections.concat());
    assert_eq!([999_999, 1_000_000].map(|us| state.has_event_until(us)), [false, true]);
    group.features[2..4].iter_mut().for_each(|list| list.dropped = true);
    state.redact(&group.features);
    assert_eq!(words(&state), [10, 10, 10, 10, i64::MAX, 1_000_000, 3, 0, 0, squares]);
}

#[test]
fn a_standard_deviation_does_not_depend_on_the_mean() {
    let group = group_with_options();
    let layout = layout(&group);
    let [small, large] = [0, 1 << 50].map(|mean| {
        let mut state = State::new(&layout);
        add(&mut state, &group, (0..100).map(|n| (0, Value::Int(mean + n * n % 7))));
        layout.values(&group.features, &state.bytes(), 0).remove(0).unwrap()
    });
    assert_eq!(small, large);
}

#[test]
fn the_stored_format_does_not_change() {
    let group = group(T::Int32, &[Function::Mean, Function::Max, Function::Last(1), Function::Distinct(2)]);
    let layout = layout(&group);
    let mut state = State::new(&layout);
    add(&mut state, &group, [(7, Value::Int(-3)), (1, Value::Int(5))]);
    assert!(state.advance(Origin { stream: 8, offset: 9 }, 10));
    let sections: [&[i64]; 5] = [
        &[13, 15, 19],
        &[65_000_000, 2, 2, 0, 5, 70_000_000, 1, -3, -1, -3],
        &[7_000_000, -3],
        &[7_000_000, -3, 1_000_000, 5],
        &[8, 9, 10],
    ];
    assert_eq!(Vec::from_iter((0..).map_while(words_of(&state.bytes()))), sections.concat());
    let last = aggregates_of(&group.features)[2].to_bytes();
    assert_eq!(last, [6, 1, 0, 1, 0, 0, 0, 135, 147, 3, 0, 0, 0, 0, 64, 75, 76, 0, 0, 0, 0, 0, 0]);
    assert_eq!(Origin::of_record("", 0, 1).encode(), 0x2d06_8005_38d3_94c2_0000_0000_0000_0001_u128.to_be_bytes());
    assert_eq!(FeatureGroup::from_bytes(&group.to_bytes()), Ok(group));
}

#[test]
fn a_sum_is_null_while_it_overflows() {
    let huge = [
        (T::Int64, Value::Int(i64::MAX)),
        (T::Float64, Value::Float64(f64::MAX)),
        (T::Decimal128 { scale: 0 }, Value::Decimal128(10_i128.pow(38) - 1)),
    ];
    for (ty, value) in huge {
        let group = group(ty, &[Function::Sum]);
        let layout = layout(&group);
        let mut state = State::new(&layout);
        add(&mut state, &group, [0, 0, 5].map(|at| (at, value.clone())));
        let sum = |at: i64| layout.values(&group.features, &state.bytes(), at * SECOND_US).remove(0);
        assert_eq!((sum(64), Value::decode(ty, &sum(65).unwrap())), (None, Ok(value)));
    }
}

#[test]
fn a_sum_returns_from_an_overflow_in_any_order_of_exact_batches() {
    let float: fn(i64) -> Value = |units| Value::Float64(units as f64 * 2_f64.powi(1_023));
    let decimal: fn(i64) -> Value = |units| Value::Decimal128(i128::from(units) * (10_i128.pow(38) - 1));
    let events = [(20, 1), (20, 1), (30, 1), (10, 1), (0, -1), (30, -1), (20, -1)];
    for (ty, value) in [(T::Float64, float), (T::Decimal128 { scale: 0 }, decimal)] {
        let group = group(ty, &[Function::Sum]);
        let layout = layout(&group);
        for first in 0..events.len() {
            let (mut state, mut added) = (State::new(&layout), Vec::new());
            for &(at, units) in events.iter().cycle().skip(first).take(events.len()) {
                add_exactly(&mut state, &group, [(at, value(units))]);
                added.push((at, units));
                let stored = state.bytes().into_owned();
                assert!(state.load(stored.len(), |to| to.copy_from_slice(&stored)));
                for start in [0, 10, 20, 30] {
                    let units: i64 = added.iter().filter(|(at, _)| *at >= start).map(|(_, units)| units).sum();
                    let sum = layout.values(&group.features, &stored, (60 + start) * SECOND_US).remove(0);
                    let sum = sum.map(|bytes| Value::decode(ty, &bytes).unwrap());
                    assert_eq!(sum, (units.abs() <= 1).then(|| value(units)), "{ty} from {start} of {added:?}");
                }
            }
        }

        let [mut up, mut down, mut earlier] = [(); 3].map(|()| State::new(&layout));
        add_exactly(&mut up, &group, [(0, value(1)), (0, value(1)), (0, value(1))]);
        add_exactly(&mut down, &group, [(5, value(-1)), (5, value(-1))]);
        up.combine(&down, 0);
        add(&mut earlier, &group, [1, 1, -1].map(|units| (0, value(units))));
        let sum = |state: &State<'_>| layout.values(&group.features, &state.bytes(), 0).remove(0);
        assert_eq!((Value::decode(ty, &sum(&up).unwrap()), sum(&earlier)), (Ok(value(1)), None));
    }
}

#[test]
fn the_record_of_a_large_sum_follows_the_marks() {
    let group = group(T::Decimal128 { scale: 0 }, &[Function::Sum]);
    let layout = layout(&group);
    let mut state = State::new(&layout);
    add_exactly(&mut state, &group, [0; 4].map(|at| (at, Value::Decimal128((1 << 126) + 1))));
    state.advance(Origin { stream: 7, offset: 8 }, 9);
    let (tile, mark, record) = ([65_000_000, 0, i64::MIN], [7, 8, 9], [0, 65_000_000, 1, 1, 4, 0]);
    let words = Vec::from_iter((0..).map_while(words_of(&state.bytes())));
    assert_eq!(words, [&[4][..], &tile, &mark, &record, &[1]].concat());
}

#[test]
fn only_an_exact_batch_is_filtered_by_the_digits_of_its_decimals() {
    let mut group = group(T::Decimal128 { scale: 18 }, &[Function::Count]);
    group.features[2] =
        state_feature(&[Aggregate { filter: Some("value > 100".into()), ..aggregates_of(&group.features).remove(0) }]);
    let layout = layout(&group);
    let [mut exact, mut earlier] = [(); 2].map(|()| State::new(&layout));
    let events = [-1, 0, 1].map(|offset| (0, Value::Decimal128(10_i128.pow(20) + offset)));
    add_exactly(&mut exact, &group, events.clone());
    add(&mut earlier, &group, events);
    let count = |state: State<'_>| layout.values(&group.features, &state.bytes(), 0).remove(0).unwrap()[0];
    assert_eq!([exact, earlier].map(count), [1, 0]);
}

#[test]
fn sums_that_overflow_in_opposite_directions_combine_to_the_same_bits_on_every_processor() {
    let group = group(T::Float64, &[Function::Sum]);
    let layout = layout(&group);
    let [mut state, other] = [f64::MAX, f64::MIN].map(|value| {
        let mut state = State::new(&layout);
        add(&mut state, &group, [0, 1].map(|at| (at, Value::Float64(value))));
        state
    });
    let has_nan = |state: &State<'_>| state.bytes().as_chunks().0.contains(&0xfff8_0000_0000_0000_u64.to_le_bytes());
    state.combine(&other, 0);
    assert!(has_nan(&state));
    add(&mut state, &group, [(2, Value::Float64(1.0))]);
    assert!(has_nan(&state));
    assert_eq!(layout.values(&group.features, &state.bytes(), 0), [None]);
}

#[test]
fn the_state_reaches_its_bound_and_stays_there() {
    let group = group(T::String, &[Function::Count, Function::Last(3), Function::Distinct(4)]);
    let layout = layout(&group);
    let mut state = State::new(&layout);
    add(&mut state, &group, (-100..900).map(|at| (at, Value::String(format!("{at:LAST_STRING_BYTES_MAX$}")))));
    assert!((0..600).all(|stream| state.advance(Origin { stream, offset: 0 }, stream as i64)));
    assert_eq!(state.bytes().len(), layout.bytes_max() + MARKS_MAX * Layout::MARK_BYTES);
    assert!((600 - MARKS_MAX as u64..600).all(|stream| !state.advance(Origin { stream, offset: 0 }, 0)));
    assert_eq!(layout.check_state(&group.features, &state.bytes()), Ok(()));
}

#[test]
fn a_state_shows_old_events_by_their_time_or_their_hop() {
    for (function, known_from_s) in [(Function::Sum, 10), (Function::Last(2), 7), (Function::Distinct(2), 7)] {
        let group = group(T::Int32, &[function]);
        let layout = layout(&group);
        let mut state = State::new(&layout);
        add(&mut state, &group, [7, 20].map(|at| (at, Value::Int(at))));
        assert_eq!((0..30).find(|at| state.has_event_until(at * SECOND_US)), Some(known_from_s));
    }
}

proptest! {
    #[test]
    fn a_damaged_state_is_read_safely_and_is_well_formed_after_a_write(
        damage in prop::collection::vec((0..30_usize, prop_oneof![-2..40_i64, any::<i64>()]), 0..4),
        cut in prop_oneof![Just(0), 0..200_usize],
        now_us: i64,
    ) {
        let group = group(T::String, &[Function::Count, Function::Last(3), Function::Distinct(4)]);
        let (layout, events) = (layout(&group), [0, 9, 20].map(|at| (at, Value::String("x".repeat(at as usize)))));
        let mut state = State::new(&layout);
        add(&mut state, &group, events.clone());
        let mut bytes = state.bytes()[..state.bytes().len() - cut].to_vec();
        for (at, value) in damage {
            bytes.as_chunks_mut().0.get_mut(at).into_iter().for_each(|word| *word = value.to_le_bytes());
        }
        layout.values(&group.features, &bytes, now_us);
        state.load(bytes.len(), |to| to.copy_from_slice(&bytes));
        add(&mut state, &group, events);
        prop_assert!(State::new(&layout).load(state.bytes().len(), |to| to.copy_from_slice(&state.bytes())));
    }
}

#[test]
fn a_damaged_definition_is_refused_or_usable() {
    let intact = group(T::Int32, &[Function::Mean, Function::Max, Function::Last(1), Function::Distinct(2)]);
    let (mut refused, mut usable) = (0, 0);
    for (at, byte) in (0..90).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
        let mut group = intact.clone();
        group.features[5].default.as_mut().unwrap()[at] = byte;
        if group.check().is_err() {
            refused += 1;
            continue;
        }
        let layout = layout(&group);
        let mut state = State::new(&layout);
        add(&mut state, &group, [(0, Value::Int(1))]);
        assert_eq!(layout.check_state(&group.features, &state.bytes()), Ok(()), "{byte} at {at}");
        usable += usize::from(group != intact);
    }
    assert!(refused > 0 && usable > 0, "{refused} refused, {usable} usable");
}

#[test]
fn a_redacted_state_has_the_kept_aggregates_and_no_other_values() {
    use Function::{Count, Distinct, Last, Max, Min, Sum};
    let complete = group(T::Int64, &[Count, Sum, Min, Max, Last(2), Distinct(3)]);
    let layout = layout(&complete);
    for kept in 0..64 {
        let (mut state, mut features) = (State::new(&layout), complete.features.clone());
        add(&mut state, &complete, [(1, Value::Int(700)), (31, Value::Int(900))]);
        let before = layout.values(&complete.features, &state.bytes(), 0);
        (0..6).for_each(|at| features[1 + at].dropped = kept >> at & 1 == 0);
        state.redact(&features);
        assert_eq!(layout.check_state(&complete.features, &state.bytes()), Ok(()));
        let after = layout.values(&complete.features, &state.bytes(), 0);
        // `min` and `max` share the count.
        let visible = kept | i32::from(kept & 0b1100 != 0);
        (0..6).for_each(|at| assert_eq!(after[at] == before[at], visible >> at & 1 == 1, "{kept:06b} {at}"));
    }
}
