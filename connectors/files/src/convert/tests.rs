use arrow_array::builder::{Float64Builder, Int64Builder, ListBuilder};
use arrow_array::*;
use arrow_buffer::i256;
use arrow_schema::IntervalUnit;
use proptest::prelude::*;
use stoa_protocol::value::Value;

use super::*;

fn read(array: impl Array + 'static, ty: &str) -> Result<Vec<Result<Value, String>>, IncompatibleType> {
    read_source(Source::plain(Arc::new(array)), ty)
}

fn read_source(source: Source, ty: &str) -> Result<Vec<Result<Value, String>>, IncompatibleType> {
    let ty = FeatureType::parse(ty).unwrap();
    let mut errors = RowErrors::new(source.array.len());
    let converted = convert(&source, ty, &mut errors)?;
    assert_eq!((converted.data_type(), converted.len()), (&target(ty), source.array.len()));
    let value = |row| match errors.of(row) {
        Some(why) => Err(why.to_owned()),
        None => Ok(value(&converted, ty, row)),
    };
    Ok((0..converted.len()).map(value).collect())
}

/// Asserts the result for each value: the converted value, or a substring of its error.
#[track_caller]
pub(super) fn becomes(array: impl Array + 'static, ty: &str, wanted: &[Result<Value, &str>]) {
    let found = read(array, ty).expect("values of the type can be ones of the feature's");
    assert_eq!(found.len(), wanted.len());
    for (found, wanted) in found.iter().zip(wanted) {
        match (found, wanted) {
            (Ok(found), Ok(wanted)) => assert_eq!(found, wanted, "{ty}"),
            (Err(found), Err(wanted)) => assert!(found.contains(wanted), "{found}\nshould have\n{wanted}"),
            _ => panic!("{ty}: {found:?} should be {wanted:?}"),
        }
    }
}

fn int(value: i64) -> Result<Value, &'static str> {
    Ok(Value::Int(value))
}

const NULL: Result<Value, &str> = Ok(Value::Null);

#[test]
fn whole_numbers_that_became_floats_are_whole_numbers_again() {
    let last = 9_007_199_254_740_991_i64;
    let floats =
        vec![Some(5.0), None, Some(f64::NAN), Some(-0.0), Some(5.5), Some(-(last as f64)), Some(last as f64 + 1.0)];
    let wanted =
        [int(5), NULL, NULL, int(0), Err("5.5 is not an integer"), int(-last), Err("write the column as integers")];
    becomes(Float64Array::from(floats), "Int64", &wanted);
    let singles = vec![16_777_215.0, 16_777_216.0, f32::INFINITY, f32::NAN];
    let wanted = [int(16_777_215), Err("beyond 16777216"), Err("inf is a float beyond"), NULL];
    becomes(Float32Array::from(singles), "Int32", &wanted);
}

#[test]
fn integers_fit_wherever_their_values_do() {
    let out_of_range = Err("is out of range for Int8");
    becomes(
        Int64Array::from(vec![127, -128, 128, -129]),
        "Int8",
        &[int(127), int(-128), out_of_range.clone(), out_of_range.clone()],
    );
    becomes(UInt64Array::from(vec![7, u64::MAX]), "Int64", &[int(7), Err("18446744073709551615 is out of range")]);
    becomes(BooleanArray::from(vec![Some(true), None]), "Int16", &[int(1), NULL]);
    let decimals = Decimal128Array::from(vec![500, 550, i128::MAX]).with_precision_and_scale(38, 2).unwrap();
    becomes(decimals, "Int32", &[int(5), Err("5.50 is not an integer"), Err("is not an integer")]);
    becomes(
        LargeStringArray::from(vec!["12", "", "300", "x"]),
        "Int8",
        &[int(12), NULL, out_of_range, Err("\"x\" is not")],
    );
    let bools = [Ok(Value::Bool(false)), Ok(Value::Bool(true)), Err("2 is not a valid Bool; expected 0 or 1"), NULL];
    becomes(Float64Array::from(vec![0.0, 1.0, 2.0, f64::NAN]), "Bool", &bools);
}

#[test]
fn floats_are_the_nearest_ones_rounded_once() {
    let float = |value: f32| Ok(Value::Float32(value));
    let wanted = [float(1.111), float(f32::INFINITY), Err("1e39 is out of range for Float32"), float(0.0)];
    becomes(Float64Array::from(vec![1.111, f64::INFINITY, 1e39, 1e-60]), "Float32", &wanted);
    // Only the last digit puts this above the midpoint of two Float32 values. A double would lose that digit and round
    // down.
    let decimal =
        Decimal128Array::from(vec![1_000_000_059_604_644_775_390_626]).with_precision_and_scale(38, 24).unwrap();
    becomes(decimal, "Float32", &[float(1.000_000_1)]);
    let double = |value: f64| Ok(Value::Float64(value));
    let decimals = Decimal128Array::from(vec![1_999, -1, i128::MAX]).with_precision_and_scale(38, 2).unwrap();
    becomes(decimals, "Float64", &[double(19.99), double(-0.01), double(1.7014118346046923e36)]);
    becomes(Int64Array::from(vec![i64::MAX]), "Float64", &[double(9_223_372_036_854_775_807.0)]);
    let long = Decimal256Array::from(vec![i256::from_i128(15)]).with_precision_and_scale(76, 1).unwrap();
    becomes(long, "Float64", &[double(1.5)]);
}

#[test]
fn decimals_take_numbers_that_have_no_more_digits_and_never_round() {
    let decimal = |value: i128| Ok(Value::Decimal128(value));
    let floats = vec![19.99, 5.0, 0.1 + 0.2, f64::NAN, f64::INFINITY, 1e300];
    let many = Err("has 2 decimal places");
    let wanted = [decimal(1_999), decimal(500), many.clone(), NULL, many.clone(), many.clone()];
    becomes(Float64Array::from(floats), "Decimal128(2)", &wanted);
    becomes(Float32Array::from(vec![1.1]), "Decimal128(1)", &[decimal(11)]);
    let finer = Decimal128Array::from(vec![19_990_000, 19_990_001, 0]).with_precision_and_scale(38, 6).unwrap();
    becomes(finer, "Decimal128(2)", &[decimal(1_999), Err("19.990001 does not fit"), decimal(0)]);
    let coarser = Decimal128Array::from(vec![15, i128::MAX]).with_precision_and_scale(38, 0).unwrap();
    becomes(coarser, "Decimal128(2)", &[decimal(1_500), many]);
    let long = i256::from_i128(1_999).wrapping_mul(i256::from_i128(10_i128.pow(36)));
    let long = Decimal256Array::from(vec![long, i256::ONE]).with_precision_and_scale(76, 38).unwrap();
    becomes(long, "Decimal128(2)", &[decimal(1_999), Err("more than 2 decimal places")]);
    becomes(Int64Array::from(vec![-7]), "Decimal128(38)", &[Err("has 38 decimal places")]);
}

#[test]
fn times_are_instants_in_utc_and_days_are_their_midnights() {
    let day = 86_400_i64;
    let at = |us: i64| Ok(Value::Timestamp(us));
    becomes(TimestampSecondArray::from(vec![1, i64::MAX]), "Timestamp", &[at(1_000_000), Err("out of range")]);
    becomes(TimestampNanosecondArray::from(vec![1_999, -1]), "Timestamp", &[at(1), at(-1)]);
    becomes(TimestampMillisecondArray::from(vec![5]).with_timezone("Europe/Vienna"), "Timestamp", &[at(5_000)]);
    becomes(Date32Array::from(vec![-1]), "Timestamp", &[at(-day * 1_000_000)]);
    becomes(Date64Array::from(vec![day * 1_000]), "Timestamp", &[at(day * 1_000_000)]);
    let wanted = [Ok(Value::Date(2)), Ok(Value::Date(-1)), Err("is not midnight UTC")];
    becomes(TimestampSecondArray::from(vec![2 * day, -day, 1]), "Date", &wanted);
    becomes(LargeStringArray::from(vec!["1970-01-03"]), "Date", &[Ok(Value::Date(2))]);
    becomes(LargeStringArray::from(vec!["1970-01-02"]), "Timestamp", &[at(day * 1_000_000)]);
}

#[test]
fn numbers_are_times_in_the_unit_of_their_column() {
    let (at, us) = (1_796_112_000_i64, 1_796_112_000_000_000);
    let read =
        |array: ArrayRef, unit, ty| read_source(Source { unit: Some(unit), ..Source::plain(array) }, ty).unwrap();
    let wanted = [Ok(Value::Timestamp(us)), Ok(Value::Null)];
    for (unit, per_second) in
        [(Unit::Seconds, 1), (Unit::Millis, 1_000), (Unit::Micros, 1_000_000), (Unit::Nanos, 1_000_000_000)]
    {
        let integer = Int64Array::from(vec![Some(at * per_second), None]);
        let floats = Float64Array::from(vec![(at * per_second) as f64, f64::NAN]);
        let decimals = Decimal128Array::from(vec![Some(i128::from(at * per_second) * 100), None]);
        let decimals = decimals.with_precision_and_scale(38, 2).unwrap();
        for array in [Arc::new(integer) as ArrayRef, Arc::new(floats), Arc::new(decimals)] {
            assert_eq!(read(array, unit, "Timestamp"), wanted, "{unit}");
        }
    }
    let fraction = Arc::new(Float64Array::from(vec![at as f64 + 0.123]));
    assert_eq!(read(fraction, Unit::Seconds, "Timestamp"), [Ok(Value::Timestamp(us + 123_000))]);
    let found = read(Arc::new(Int32Array::from(vec![20_261_201, 20_261_301])), Unit::Date, "Date");
    assert_eq!(found, [Ok(Value::Date(20_788)), Err("20261301 is not a valid timestamp in unit date".into())]);
}

#[test]
fn text_may_be_unnamed_bytes_or_a_uuid() {
    let text = |text: &str| Ok(Value::String(text.into()));
    becomes(
        LargeBinaryArray::from(vec![&b"caf\xc3\xa9"[..], b"caf\xe9"]),
        "String",
        &[text("café"), Err("not UTF-8 at byte 3")],
    );
    let bytes: Vec<u8> = (0..16).collect();
    let array: ArrayRef = Arc::new(FixedSizeBinaryArray::try_from_iter([bytes.clone()].into_iter()).unwrap());
    let source = Source { uuid: true, ..Source::plain(array) };
    let shown = "00010203-0405-0607-0809-0a0b0c0d0e0f";
    assert_eq!(read_source(source.clone(), "String"), Ok(vec![Ok(Value::String(shown.into()))]));
    assert_eq!(read_source(source.clone(), "Binary"), Ok(vec![Ok(Value::Binary(bytes))]));
    assert_eq!(read_source(Source { uuid: false, ..source }, "String"), Err(IncompatibleType));
}

#[test]
fn decimals_and_zoned_timestamps_are_strings_without_loss() {
    let text = |text: &str| Ok(Value::String(text.into()));
    let decimals = |scale| Decimal128Array::from(vec![Some(-110), None]).with_precision_and_scale(9, scale).unwrap();
    becomes(decimals(2), "String", &[text("-1.10"), NULL]);
    assert_eq!(read(decimals(0), "String"), Err(IncompatibleType));
    let times = TimestampSecondArray::from(vec![Some(60), None]);
    let zoned = times.clone().with_timezone("Europe/Oslo");
    becomes(zoned.clone(), "String", &[text("1970-01-01T00:01:00Z[Europe/Oslo]"), NULL]);
    assert_eq!(read(times, "String"), Err(IncompatibleType));
    assert!(!fits_key(zoned.data_type(), false, KeyType::String));
}

#[test]
fn integers_are_string_keys_by_their_digits() {
    let key = |array: ArrayRef| {
        let keys = convert_key(&Source::plain(array), KeyType::String, &mut RowErrors::new(2))?;
        Ok((0..keys.len()).map(|row| value(&keys, FeatureType::String, row).to_string()).collect::<Vec<_>>().join(" "))
    };
    let decimal =
        |scale| Arc::new(Decimal128Array::from(vec![10_i128.pow(20)]).with_precision_and_scale(38, scale).unwrap());
    assert_eq!(key(Arc::new(Int8Array::from(vec![Some(-7), None]))), Ok("-7 null".to_owned()));
    assert_eq!(key(Arc::new(UInt64Array::from(vec![u64::MAX]))), Ok("18446744073709551615".to_owned()));
    assert_eq!(key(decimal(0)), Ok("100000000000000000000".to_owned()));
    assert_eq!(key(decimal(2)), Err(IncompatibleType));
    assert_eq!(key(Arc::new(Float64Array::from(vec![1.0]))), Err(IncompatibleType));
    assert_eq!(key(Arc::new(BooleanArray::from(vec![true]))), Err(IncompatibleType));
}

#[test]
fn an_item_that_does_not_fit_makes_its_row_a_bad_one() {
    let mut lists = ListBuilder::new(Float64Builder::new());
    lists.append_value([Some(1.0), Some(2.0)]);
    lists.append_null();
    lists.append_value([Some(1.0), Some(2.5)]);
    lists.append_value([None::<f64>]);
    lists.append_value([Some(300.0)]);
    lists.append(true);
    let items = |items: &[i64]| Ok(Value::Array(items.iter().copied().map(Value::Int).collect()));
    let wanted = [
        items(&[1, 2]),
        NULL,
        Err("item 2: 2.5 is not an integer"),
        Err("item 1: array items cannot be null"),
        Err("item 1: 300 is out of range for Int8"),
        items(&[]),
    ];
    becomes(lists.finish(), "Array<Int8>", &wanted);
    let mut fixed = ListBuilder::new(Int64Builder::new());
    fixed.append_value([Some(1), Some(2)]);
    becomes(fixed.finish(), "FixedArray<Float32, 2>", &[Ok(Value::FixedArray(vec![1.0, 2.0]))]);
    let texts = LargeStringArray::from(vec!["[1, 2]", "[300]", "1;2"]);
    becomes(texts, "Array<Int8>", &[items(&[1, 2]), Err("item 1: 300 is out of range"), Err("is not a value of type")]);
}

#[test]
fn incompatible_types_are_distinguished_from_invalid_values() {
    let types = [
        (DataType::Int64, "String"),
        (DataType::Interval(IntervalUnit::DayTime), "Json"),
        (DataType::LargeUtf8, "Binary"),
        (DataType::Duration(TimeUnit::Nanosecond), "Int64"),
        (DataType::Time64(TimeUnit::Microsecond), "Timestamp"),
        (DataType::Timestamp(TimeUnit::Microsecond, None), "Int64"),
        (DataType::Struct(vec![Field::new("a", DataType::Int64, true)].into()), "String"),
        (DataType::Int64, "Array<Int64>"),
        (DataType::Boolean, "Timestamp"),
        (DataType::List(Arc::new(Field::new("item", DataType::Date32, true))), "FixedArray<Float32, 2>"),
    ];
    for (found, ty) in types {
        assert!(!fits(&found, false, FeatureType::parse(ty).unwrap()), "{found} as {ty}");
    }
    for ty in ["Bool", "Int8", "Float32", "Decimal128(2)", "Date", "Timestamp", "String", "Binary", "Array<Int8>"] {
        assert!(fits(&DataType::Null, false, FeatureType::parse(ty).unwrap()), "{ty}");
        becomes(NullArray::new(1), ty, &[NULL]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    /// A number keeps its value through every intermediate type that can represent it.
    #[test]
    fn integers_round_trip_through_every_type_that_holds_them(numbers in prop::collection::vec(prop::option::of(-(1_i64 << 53) + 1..1 << 53), 1..20)) {
        let wanted: Vec<_> = numbers.iter().map(|n| Ok(n.map_or(Value::Null, Value::Int))).collect();
        let integer = Int64Array::from(numbers.clone());
        let floats = Float64Array::from_iter(numbers.iter().map(|n| n.map(|n| n as f64)));
        let texts = LargeStringArray::from_iter(numbers.iter().map(|n| n.map(|n| n.to_string())));
        let decimals = numbers.iter().map(|n| n.map(|n| i128::from(n) * 1_000));
        let decimals = Decimal128Array::from_iter(decimals).with_precision_and_scale(38, 3).unwrap();
        prop_assert_eq!(read(integer, "Int64").unwrap(), wanted.clone());
        prop_assert_eq!(read(floats, "Int64").unwrap(), wanted.clone());
        prop_assert_eq!(read(texts, "Int64").unwrap(), wanted.clone());
        prop_assert_eq!(read(decimals, "Int64").unwrap(), wanted);
    }

    #[test]
    fn prices_round_trip_through_floats_and_finer_decimals(cents in prop::collection::vec(-(1_i64 << 49)..1 << 49, 1..20)) {
        let wanted: Vec<_> = cents.iter().map(|n| Ok(Value::Decimal128((*n).into()))).collect();
        let floats = Float64Array::from_iter_values(cents.iter().map(|n| *n as f64 / 100.0));
        let finer = Decimal128Array::from_iter_values(cents.iter().map(|n| i128::from(*n) * 10_000));
        prop_assert_eq!(read(floats, "Decimal128(2)").unwrap(), wanted.clone());
        prop_assert_eq!(read(finer.with_precision_and_scale(38, 6).unwrap(), "Decimal128(2)").unwrap(), wanted);
    }
}
