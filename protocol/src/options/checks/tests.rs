use super::*;
use crate::model::catalog::FeatureGroup;
use crate::rows::batch::{RowBatch, RowBatchBuilder};
use crate::values::key::KeyType;
use crate::values::types::{FeatureType as T, ItemType};
use crate::values::value::Value;
use crate::values::value::Value::{Decimal128, Float32, Float64, Int, Null};

fn group(types: &[T]) -> FeatureGroup {
    FeatureGroup::simple(1, "g", &[("id", KeyType::Bool)], &Vec::from_iter(["a", "b"].into_iter().zip(types.to_vec())))
}

fn checks(expression: &str) -> Checks {
    Checks::from_iter([Check::new("c", expression)])
}

/// Each row is followed by a delete.
fn batch(group: &FeatureGroup, rows: &[&[Value]]) -> RowBatch {
    let mut builder = RowBatchBuilder::new(group, &[0, 1][..rows[0].len()]);
    for row in rows {
        builder.upsert(&[0x10, 1], 0, 0, row).unwrap();
        builder.delete(&[0x10, 0], 0, 0);
    }
    builder.finish().unwrap()
}

/// Repeats the rows over several blocks, and also checks each by itself.
#[track_caller]
fn expect(expression: &str, types: &[T], passing: &[Value], failing: &[Value]) {
    let (group, width) = (group(types), types.len());
    let checker = Checker::new(&checks(expression), &group);
    let cases = passing.chunks(width).map(|row| (row, false)).chain(failing.chunks(width).map(|row| (row, true)));
    let (rows, fails): (Vec<_>, Vec<_>) = cases.cycle().take(75).unzip();
    let report = checker.check_batch(&batch(&group, &rows));
    assert_eq!(Vec::from_iter((0..75).map(|row| report.rejected.contains_key(&(2 * row)))), fails);
    let mut results = checker.no_results();
    let single =
        rows.iter().map(|row| checker.check_row((&[0, 1][..width], row), &mut Vec::new(), &mut results).is_some());
    assert_eq!(Vec::from_iter(single), fails);
    assert_eq!(results, report.results);
}

fn text(text: &str) -> Value {
    Value::String(text.into())
}

#[test]
fn null_passes_and_nan_and_infinities_fail() {
    expect("a >= 0", &[T::Float64], &[Null, Float64(-0.0)], &[f64::NAN, f64::INFINITY, -1e-300].map(Float64));
    expect("a IS NOT NULL", &[T::Float32], &[Float32(0.0)], &[Null, Float32(f32::NAN)]);
    expect("a > 0 OR b > 0", &[T::Int8, T::Int16], &[Int(0), Null, Int(0), Int(1)], &[Int(0), Int(-1)]);
    expect("a > 0 AND NOT b", &[T::Int8, T::Bool], &[Int(1), Null], &[Int(0), Null, Null, Value::Bool(true)]);
}

#[test]
fn a_feature_is_required_if_its_null_alone_fails_the_check() {
    let required = |expression| {
        let checker = Checker::new(&checks(expression), &group(&[T::Int8, T::Int8]));
        Vec::from_iter(checker.required_features().map(|(feature, _)| feature))
    };
    assert_eq!(required("a > 0 AND b IS NOT NULL"), [1]);
    assert_eq!(required("NOT (a IS NULL OR b IS NULL)"), [0, 1]);
    for expression in ["a > 0", "a IS NULL", "a IS NOT NULL OR b IS NOT NULL", "NOT (a IS NULL AND b > 0)"] {
        assert_eq!(required(expression), [0; 0], "{expression}");
    }
}

#[test]
fn constants_have_the_precision_of_their_feature() {
    expect("a BETWEEN -0.1 AND 0.1", &[T::Float32], &[0.1, -0.1].map(Float32), &[Float32(0.1_f32.next_up())]);
    expect("a < 1e300 AND 0.7 < a", &[T::Float32], &[Float32(f32::MAX)], &[Float32(0.7)]);
    expect("a <= 9007199254740992.5", &[T::Int64], &[Int(1 << 53)], &[Int((1 << 53) + 1)]);
    let cents = T::Decimal128 { scale: 2 };
    expect("a BETWEEN -0.015 AND 19.9", &[cents], &[-1, 1990].map(Decimal128), &[-2, 1991].map(Decimal128));
    expect("a >= '1970-01-02'", &[T::Timestamp], &[Value::Timestamp(86_400_000_000)], &[Value::Timestamp(5)]);
    expect("a <= b", &[cents, T::Int8], &[Decimal128(-100), Int(-1), Null, Int(0)], &[Decimal128(-99), Int(-1)]);
    expect("a = b", &[T::Float32, T::Float64], &[Float32(0.1), Float64(0.1)], &[Float32(0.1), Float64(0.2)]);
}

#[test]
fn integers_and_decimals_of_any_scale_are_compared_exactly() {
    let [whole, cents, fine, fraction] = [0, 2, 4, 38].map(|scale| T::Decimal128 { scale });
    let (large, largest) = (10_i128.pow(17), 10_i128.pow(38) - 1);
    let [equal, above] = [1, 2].map(|extra| [large + extra, (large + 1) * 100].map(Decimal128));
    expect("a <= b", &[cents, fine], &equal, &above);
    expect("b < a", &[cents, fine], &above, &equal);
    let [equal, below] = [0, -1].map(|extra| [Int(i64::MIN), Decimal128(i128::from(i64::MIN) * 100 - extra)]);
    expect("a = b", &[T::Int64, cents], &equal, &below);
    // At the scale of `b`, most of these values of `a` exceed 128 bits.
    let greater = [1, largest, largest, largest, 2, i128::MAX, 0, -1].map(Decimal128);
    let less = [-1, -largest, -largest, -largest, -2, i128::MIN, 0, 1].map(Decimal128);
    expect("a > b", &[whole, fraction], &greater, &less);
    expect("b > a", &[whole, fraction], &less, &greater);
}

#[test]
fn sets_and_lengths() {
    expect("a IN (7, -1, 3, 2.5)", &[T::Int32], &[7, -1, 3].map(Int), &[2, 0].map(Int));
    expect("a NOT IN ('zz', 'b', 'aaa', '')", &[T::String], &[text("a"), Null], &["zz", "b", "aaa", ""].map(text));
    expect("length(a) BETWEEN 1 AND 2", &[T::String], &["éé", "a"].map(text), &["", "abc"].map(text));
    let [one, none] = [vec![text("")], vec![]].map(Value::Array);
    expect("length(a) = 1", &[T::Array(ItemType::String)], &[one, Null], &[none]);
}

#[test]
fn an_omitted_feature_skips_a_check_unless_the_rows_are_replaced() {
    let mut group = group(&[T::Int64, T::Int64]);
    let outcome = |group: &FeatureGroup, replaces| {
        let checker = Checker::for_load(&checks("b IS NOT NULL AND a < b"), group, replaces);
        checker.check_batch(&batch(group, &[&[Int(1)]])).results.all[0].outcome()
    };
    assert_eq!([outcome(&group, false), outcome(&group, true)], [CheckOutcome::Skipped, CheckOutcome::Failed]);
    group.features[1].default = Some(2_i64.to_bytes());
    assert_eq!(outcome(&group, true), CheckOutcome::Passed);
}

#[test]
fn a_batch_from_before_a_widening_keeps_its_precision() {
    let checker = Checker::new(&checks("a <= 0.1"), &group(&[T::Float64]));
    let report = checker.check_batch(&batch(&group(&[T::Float32]), &[&[Float32(0.1)], &[Float32(0.2)]]));
    assert_eq!(Vec::from_iter(report.rejected.into_keys()), [2]);
}

#[test]
fn mostly_includes_its_limit() {
    for percent in 1..100 {
        let mostly = format!("0.{percent:02}").parse().ok();
        let outcome = |failed| CheckResult { checked: 100, failed, mostly, ..CheckResult::default() }.outcome();
        assert_eq!([100 - percent, 101 - percent].map(outcome), [CheckOutcome::Passed, CheckOutcome::Failed]);
    }
}

#[test]
fn unsupported_expressions_are_refused() {
    for expression in
        ["a", "true", "1 < 2", "a = NULL", "a + 1 > 0", "a = 'x'", "a < b", "id", "(a > 0) IS NULL", "now()"]
    {
        assert!(Check::new("c", expression).fits(&group(&[T::Int64, T::String]).features).is_err(), "{expression}");
    }
}

#[test]
fn the_cost_follows_tests_rows_and_bytes_and_a_batch_can_be_interrupted() {
    let group = group(&[T::String]);
    let checker = |tests| Checker::new(&checks(&vec!["length(a) < 5"; tests].join(" OR ")), &group);
    let batch = |rows, bytes| batch(&group, &vec![&[text(&"a".repeat(bytes))][..]; rows]);
    let base = checker(10).cost(&batch(100, 10)).cpu;
    for (tests, rows, bytes) in [(200, 100, 10), (10, 2_000, 10), (10, 100, 1_000)] {
        assert!(checker(tests).cost(&batch(rows, bytes)).cpu > 5 * base, "{tests} tests of {rows} x {bytes} bytes");
    }

    let (checker, batch, interrupt) = (checker(1), batch(100, 10), crate::interrupt::Interrupt::default());
    assert_eq!(checker.check_batch_until(&batch, &interrupt).unwrap().rejected.len(), 100);
    interrupt.set();
    assert!(checker.check_batch_until(&batch, &interrupt).is_none());
}
