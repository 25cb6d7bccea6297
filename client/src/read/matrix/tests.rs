//! Compares matrices with a loop over single values, on generated views and responses.

use std::sync::Arc;

use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRng};
use stoa_protocol::catalog::ViewFeature;
use stoa_protocol::message::ViewAnswer as ViewDefinition;
use stoa_protocol::read::{SubResponse, SubResponseHeader};
use stoa_protocol::row_block::{AnswerWriter, BlockLayout, SubResponseRows, bytes_in_row, parse_answer};
use stoa_protocol::{FeatureGroup, FeatureType as T, FeatureView, KeyType, LogIndex};

use super::*;
use crate::cluster::routes::tests::map_of;
use crate::read::plan::ViewPlan;
use crate::read::plan::tests::shop;
use crate::read::rows::Rows;
use crate::read::split::Split;

const MISSING: f32 = -7.5;
const OTHER_TYPES: [T; 8] =
    [T::Bool, T::Int8, T::Int16, T::Int32, T::Int64, T::Float64, T::FixedArray { items: 3 }, T::String];

fn below(rng: &mut TestRng, end: usize) -> usize {
    rng.next_u32() as usize % end
}

/// The numbers below `count`, in order except for a few swaps, so that runs of all lengths occur.
fn order(rng: &mut TestRng, count: usize) -> Vec<usize> {
    let mut all = Vec::from_iter(0..count);
    for _ in 0..[0, 2, count][below(rng, 3)] {
        all.swap(below(rng, count), below(rng, count));
    }
    all
}

/// A view of all features of two feature groups, most of which are Float32.
fn plan(rng: &mut TestRng) -> ViewPlan {
    let groups = [(10, "household_id"), (11, "product_id")].map(|(id, key)| {
        let names = Vec::from_iter((0..1 + below(rng, 24)).map(|at| format!("{key}_{at}")));
        let ty = |rng: &mut TestRng| OTHER_TYPES.get(below(rng, 24)).copied().unwrap_or(T::Float32);
        let features = Vec::from_iter(names.iter().map(|name| (name.as_str(), ty(rng))));
        FeatureGroup::simple(id, key, &[(key, KeyType::Int64)], &features)
    });
    let features = groups.iter().flat_map(|group| {
        group.live_features().map(|(feature, of)| ViewFeature { name: of.name.clone(), group: group.id, feature })
    });
    let keys = groups.iter().flat_map(|group| group.entity.keys.clone()).collect();
    let view = FeatureView { keys, features: features.collect(), ..shop().view };
    ViewPlan::new(&ViewDefinition { view, groups: groups.to_vec() }).unwrap()
}

/// Values and validity bits have independent orders, and there are gaps between values.
fn layout(rng: &mut TestRng, types: &[T]) -> BlockLayout {
    let (bits, first_bit) = (order(rng, types.len()), below(rng, 8));
    let validity_bytes = (first_bit + types.len()).div_ceil(8);
    let (mut offsets, mut stride) = (vec![0; types.len()], VALIDITY_AT + validity_bytes);
    for at in order(rng, types.len()) {
        offsets[at] = stride as u32;
        stride += bytes_in_row(types[at]) + [1, 4].get(below(rng, 16)).unwrap_or(&0);
    }
    let column = |at: usize| BlockColumn { ty: types[at], offset: offsets[at], bit: (first_bit + bits[at]) as u16 };
    BlockLayout::new((0..types.len()).map(column).collect(), validity_bytes, stride)
}

/// One response in eight is from a schema with widened features.
fn response(rng: &mut TestRng, types: &[T], rows: usize) -> SubResponseRows {
    let is_widened = below(rng, 8) == 0;
    let types = Vec::from_iter(types.iter().enumerate().map(|(at, ty)| match ty {
        T::Float32 if is_widened && at % 5 == 0 => T::Float64,
        T::Int8 if is_widened => T::Int32,
        other => *other,
    }));
    let (layout, mut writer, first_row) = (layout(rng, &types), AnswerWriter::new(1), below(rng, 3));
    let (block, mut out) = writer.block(&layout, first_row + rows);
    for row in 0..first_row + rows {
        let status = [RowStatus::NotFound, RowStatus::Expired].get(below(rng, 8)).copied();
        out.set_status(row, status.unwrap_or(RowStatus::Found), row as i64);
        let null_percent = [0, 5, 60][below(rng, 3)];
        for (column, ty) in types.iter().enumerate() {
            let value = Vec::from_iter((0..bytes_in_row(*ty)).map(|_| rng.next_u32() as u8));
            if below(rng, 100) >= null_percent {
                out.set_value(row, column, &value);
            }
        }
    }
    out.finish();
    let head = SubResponseHeader {
        schema_version: 1 + u32::from(is_widened),
        applied: LogIndex(1),
        incarnation: 0,
        age: Some(std::time::Duration::from_millis(below(rng, 100) as u64)),
        stale: below(rng, 8) == 0,
        block,
        first_row: first_row as u32,
        rows: rows as u32,
    };
    parse_answer(writer.finish(&[SubResponse::Rows(head)]).into_body().into()).unwrap().remove(0).unwrap()
}

/// Keys repeat, and one sub-request in eight has no response.
fn answer(rng: &mut TestRng) -> ViewAnswer {
    let (plan, mut rows) = (plan(rng), Rows::new(&["household_id", "product_id"]));
    for _ in 0..1 + below(rng, 30) {
        rows.push(&[(below(rng, 3) as i64).into(), (below(rng, 20) as i64).into()]).unwrap();
    }
    let split = Split::new(&plan, &rows, &map_of(4), None).unwrap();
    let responses = Vec::from_iter(split.sections.iter().enumerate().map(|(at, asked)| {
        (below(rng, 8) > 0).then(|| response(rng, &plan.groups[asked.group].types, split.keys_of(&plan, at).len()))
    }));
    ViewAnswer::new(Arc::new(plan), split, responses, rows.len(), Default::default())
}

fn cells(column: &Column<'_>, row: usize) -> Vec<f32> {
    match (column.ty(), column.value(row)) {
        (T::FixedArray { items }, None) => vec![MISSING; items as usize],
        (T::FixedArray { .. }, Some(_)) => column.f32_array(row).unwrap().collect(),
        (ty, value) => vec![value.map_or(MISSING, |value| number(ty, value))],
    }
}

/// Random bytes include NaNs, which are not equal to themselves.
fn bits(values: &[f32]) -> Vec<u32> {
    values.iter().map(|value| value.to_bits()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn row_states_equal_those_read_one_by_one(mut rng in Just(()).prop_perturb(|(), rng| rng)) {
        let answer = answer(&mut rng);
        for group in 0..answer.groups().len() {
            let state = |row| (answer.status(row, group), answer.event_time(row, group), answer.age(row, group));
            let states = answer.row_states(group).into_iter().map(|of| (of.status, of.event_time, of.age));
            prop_assert_eq!(Vec::from_iter(states), Vec::from_iter((0..answer.rows()).map(state)));
        }
    }

    #[test]
    fn a_matrix_equals_its_values_read_one_by_one(mut rng in Just(()).prop_perturb(|(), rng| rng)) {
        let mut answer = answer(&mut rng);
        let is_refused = matches!(answer.matrix(&[], MISSING), Err(crate::MatrixError::Incomplete { .. }));
        prop_assert_eq!(is_refused, !answer.is_complete());
        answer.allows_partial = true;
        let all = Vec::from_iter(answer.columns());
        let mut columns = Vec::new();
        for at in order(&mut rng, all.len()).into_iter().filter(|at| all[*at].ty() != T::String) {
            // Some columns are left out, and some are repeated.
            columns.extend(vec![all[at]; [0, 2].get(below(&mut rng, 16)).copied().unwrap_or(1)]);
        }
        let row = |row| Vec::from_iter(columns.iter().flat_map(|column| cells(column, row)));
        let expected = Vec::from_iter((0..answer.rows()).flat_map(row));

        let mut out = vec![1.0];
        prop_assert_eq!(answer.append_matrix(&columns, MISSING, &mut out), Ok(row(0).len()));
        prop_assert_eq!((out[0], bits(&out[1..])), (1.0, bits(&expected)));

        let has_arrays = columns.iter().any(|column| matches!(column.ty(), T::FixedArray { .. }));
        let matrix = answer.matrix(&columns, MISSING).ok().map(|matrix| bits(&matrix));
        prop_assert_eq!(matrix, (!has_arrays).then(|| bits(&expected)));

        if all.iter().any(|column| column.ty() == T::String) {
            prop_assert_eq!((answer.append_matrix(&all, MISSING, &mut out).ok(), out.len()), (None, 1 + expected.len()));
        }
    }
}

#[test]
fn adjacent_floats_and_arrays_are_one_run() {
    let types = [T::Float32, T::FixedArray { items: 3 }, T::Float32, T::Int32, T::Float32];
    let layout = BlockLayout::packed(types.into_iter());
    let cells = [0..1, 1..4, 4..5, 5..6, 6..7].into_iter().enumerate();
    let targets = Vec::from_iter(cells.map(|(column, cells)| Target { group: 0, column, cells }));
    let copy = RowCopy::new(layout.columns(), 0, &targets);
    assert_eq!(Vec::from_iter(copy.runs.iter().map(|run| run.cells.clone())), [0..5, 5..6, 6..7]);
    assert_eq!(copy.validity.len(), 1);
}
