use arrow_array::builder::{Float64Builder, Int64Builder, ListBuilder, MapBuilder, StringBuilder};
use arrow_array::types::Int8Type;
use arrow_array::*;
use stoa_protocol::types::FeatureType;
use stoa_protocol::value::Value;

use super::*;
use crate::convert::fits;
use crate::convert::tests::becomes;

fn json(text: &str) -> Result<Value, &'static str> {
    Ok(Value::String(text.to_owned()))
}

fn list_of(items: impl Array + 'static) -> FixedSizeListArray {
    let field = Field::new_list_field(items.data_type().clone(), true);
    FixedSizeListArray::new(Arc::new(field), items.len() as i32, Arc::new(items), None)
}

#[test]
fn every_scalar_type_has_a_json_form() {
    let check = |items: ArrayRef, wanted: &str| {
        assert!(serde_json::from_str::<serde::de::IgnoredAny>(wanted).is_ok(), "{wanted}");
        becomes(list_of(items), "Json", &[json(wanted)]);
    };
    let decimals = |scale| Decimal128Array::from(vec![-5, 0, 150]).with_precision_and_scale(38, scale).unwrap();
    check(Arc::new(NullArray::new(1)), "[null]");
    check(Arc::new(BooleanArray::from(vec![Some(true), None])), "[true, null]");
    check(Arc::new(UInt64Array::from(vec![u64::MAX])), "[18446744073709551615]");
    check(Arc::new(Float32Array::from(vec![0.1, f32::NAN])), "[0.1, null]");
    check(Arc::new(Float64Array::from(vec![1.0, 1e-7, 1e16, f64::INFINITY])), "[1.0, 1e-07, 1e+16, null]");
    check(Arc::new(decimals(2)), "[-0.05, 0.00, 1.50]");
    check(Arc::new(decimals(-2)), "[-500, 0, 15000]");
    check(Arc::new(StringViewArray::from(vec!["\"é\n"])), r#"["\"é\n"]"#);
    check(Arc::new(BinaryArray::from(vec![&[0, 255][..]])), r#"["AP8="]"#);
    check(Arc::new(Date64Array::from(vec![-86_400_000])), r#"["1969-12-31"]"#);
    let instants = TimestampNanosecondArray::from(vec![1_500_000_999]).with_timezone("+01:00");
    check(Arc::new(instants), r#"["1970-01-01T00:00:01.5Z"]"#);
    check(Arc::new(Time32SecondArray::from(vec![3_660])), r#"["01:01:00"]"#);
    check(Arc::new(DurationMillisecondArray::from(vec![0, 10_000, -1_500])), r#"["PT0S", "PT10S", "-PT1.5S"]"#);
    check(Arc::new(DictionaryArray::<Int8Type>::from_iter([Some("b"), None, Some("b")])), r#"["b", null, "b"]"#);
}

#[test]
fn a_slice_of_nested_columns_has_its_own_rows() {
    let mut maps = MapBuilder::new(None, Int64Builder::new(), ListBuilder::new(StringBuilder::new()));
    for key in 0..3 {
        maps.keys().append_value(key);
        maps.values().append_value([Some(key.to_string()), None]);
        maps.append(true).unwrap();
    }
    maps.append(true).unwrap();
    let maps: ArrayRef = Arc::new(maps.finish());
    let fields = vec![Field::new("a\"", maps.data_type().clone(), true)];
    let structs = StructArray::new(fields.into(), vec![maps], Some(vec![true, true, false, true].into()));
    let wanted = [json(r#"{"a\"": {"1": ["1", null]}}"#), Ok(Value::Null), json(r#"{"a\"": {}}"#)];
    becomes(structs.slice(1, 3), "Json", &wanted);
}

#[test]
fn a_column_of_scalars_is_json_too() {
    becomes(Float64Array::from(vec![2.5, f64::NAN]), "Json", &[json("2.5"), Ok(Value::Null)]);
    becomes(LargeStringArray::from(vec!["{ }"]), "Json", &[json("{ }")]);
}

#[test]
fn a_value_without_a_json_form_invalidates_only_its_row() {
    let mut maps = MapBuilder::new(None, Float64Builder::new(), Int64Builder::new());
    for key in [f64::NAN, 0.5] {
        maps.keys().append_value(key);
        maps.values().append_value(1);
        maps.append(true).unwrap();
    }
    becomes(maps.finish(), "Json", &[Err("NaN or infinite cannot be a JSON key"), json(r#"{"0.5": 1}"#)]);
    let mut maps = MapBuilder::new(None, ListBuilder::new(Int64Builder::new()), Int64Builder::new());
    maps.keys().append(true);
    maps.values().append_value(1);
    maps.append(true).unwrap();
    becomes(maps.finish(), "Json", &[Err("list cannot be a JSON key")]);
    becomes(list_of(TimestampSecondArray::from(vec![i64::MAX])), "Json", &[Err("the time is out of range")]);
    becomes(list_of(Int8Array::from(vec![0; VALUE_BYTES_MAX])), "Json", &[Err("the JSON is over the limit")]);
}

#[test]
fn nesting_is_limited() {
    let nested = |depth| (0..depth).fold(DataType::Int8, |item, _| DataType::new_list(item, true));
    assert!(fits(&nested(JSON_DEPTH_MAX), false, FeatureType::Json));
    assert!(!fits(&nested(JSON_DEPTH_MAX + 1), false, FeatureType::Json));
}
