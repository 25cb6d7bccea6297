use super::*;
use crate::model::feature::EarlierType;
use crate::values::key::{KeyType, KeyValue, encode_key};
use crate::values::value::Value;

fn group() -> FeatureGroup {
    let features =
        [("units", FeatureType::Int32), ("name", FeatureType::String), ("share", FeatureType::FixedArray { items: 2 })];
    FeatureGroup::simple(7, "product", &[("product_id", KeyType::Int64)], &features)
}

fn key(id: i64) -> Vec<u8> {
    let mut out = Vec::new();
    encode_key(&[KeyType::Int64], &[KeyValue::Int(id)], &mut out).unwrap();
    out
}

fn sample() -> RowBatch {
    let mut builder = RowBatchBuilder::new(&group(), &[2, 0, 1]);
    for id in 0..20 {
        let name = if id % 3 == 0 { Value::Null } else { Value::String("n".repeat(id as usize)) };
        let values = [Value::Int(id), name, Value::FixedArray(vec![id as f32, -0.0])];
        builder.upsert(&key(id), id * 10, id as u64, &values).unwrap();
    }
    builder.delete(&key(99), 5, 6);
    builder.finish().unwrap()
}

#[test]
fn rows_round_trip() {
    let batch = sample();
    batch.check(&group(), 1_000).unwrap();
    assert_eq!((batch.rows(), batch.columns().len()), (21, 3));
    assert_eq!(batch.key(4), key(4));
    assert_eq!((batch.event_time(4), batch.sequence(4), batch.op(4)), (40, 4, RowOp::Upsert));
    assert_eq!(batch.op(20), RowOp::Delete);
    assert_eq!(batch.value(0, 4), Some(&4i32.to_le_bytes()[..]));
    assert_eq!(batch.value(1, 4), Some(&b"nnnn"[..]));
    assert_eq!(batch.value(1, 3), None);
    assert_eq!(batch.value(0, 20), None);
    assert!(
        batch.bytes().len() <= {
            let mut builder = RowBatchBuilder::new(&group(), &[0, 1, 2]);
            (0..20).for_each(|id| {
                let values = [Value::Int(id), Value::String("n".repeat(20)), Value::FixedArray(vec![0.0, 0.0])];
                builder.upsert(&key(id), 0, 0, &values).unwrap();
            });
            builder.delete(&key(99), 5, 6);
            builder.bytes()
        }
    );
}

#[test]
fn a_refused_row_leaves_the_batch_as_it_was() {
    let mut builder = RowBatchBuilder::new(&group(), &[0, 1, 2]);
    let good = [Value::Int(1), Value::String("a".into()), Value::FixedArray(vec![1.0, 2.0])];
    for id in 0..9 {
        builder.upsert(&key(id), 0, 0, &good).unwrap();
        let bad = [Value::Int(1), Value::String("bbb".into()), Value::FixedArray(vec![1.0])];
        assert_eq!(builder.upsert(&key(id), 0, 0, &bad).unwrap_err().0, 2);
    }
    let mut clean = RowBatchBuilder::new(&group(), &[0, 1, 2]);
    (0..9).for_each(|id| clean.upsert(&key(id), 0, 0, &good).unwrap());
    assert_eq!(builder.finish().unwrap().bytes(), clean.finish().unwrap().bytes());
}

#[test]
fn a_batch_that_does_not_fit_its_group_is_refused_with_the_reason() {
    let batch = sample();
    let mut evolved = group();
    evolved.schema_version = 2;
    assert_eq!(batch.check(&evolved, 1_000), Ok(()), "what was laid out before features were appended fits");
    let mut builder = RowBatchBuilder::new(&evolved, &[0]);
    builder.delete(&key(1), 0, 0);
    let newer = builder.finish().unwrap();
    assert_eq!(newer.check(&group(), 1_000).unwrap_err().code, ErrorCode::SchemaMismatch);
    let mut other = group();
    other.features[1].ty = FeatureType::Binary;
    assert_eq!(batch.check(&other, 1_000).unwrap_err().code, ErrorCode::SchemaMismatch);
    assert_eq!(batch.check(&group(), 100).unwrap_err().code, ErrorCode::EventInFuture);
    let mut other = group();
    other.entity.keys[0].ty = KeyType::String;
    assert_eq!(batch.check(&other, 1_000).unwrap_err().code, ErrorCode::BadKey);
}

#[test]
fn a_batch_is_checked_against_the_types_of_its_schema_version() {
    let narrow = sample();
    let mut widened = group();
    widened.schema_version = 2;
    widened.features[0].ty = FeatureType::Int64;
    widened.features[0].earlier.push(EarlierType { until: 2, ty: FeatureType::Int32 });
    widened.features[1].dropped = true;
    assert_eq!(narrow.check(&widened, 1_000), Ok(()));
    let mut builder = RowBatchBuilder::new(&widened, &[0]);
    builder.upsert(&key(1), 0, 0, &[Value::Int(i64::MAX)]).unwrap();
    assert_eq!(builder.finish().unwrap().check(&widened, 0), Ok(()));
    // A batch with the old type that claims the new schema version.
    let mut builder = RowBatchBuilder::new(&FeatureGroup { schema_version: 2, ..group() }, &[0]);
    builder.upsert(&key(1), 0, 0, &[Value::Int(1)]).unwrap();
    let error = builder.finish().unwrap().check(&widened, 0).unwrap_err();
    assert_eq!(error.code, ErrorCode::SchemaMismatch, "{error}");
    assert!(error.message.contains("Int64 in schema 2, but the batch has Int32"), "{error}");
}

#[test]
fn no_damaged_batch_panics() {
    let intact = sample().bytes().to_vec();
    for cut in 0..intact.len() {
        assert!(RowBatch::parse(Bytes::copy_from_slice(&intact[..cut])).is_err(), "cut at {cut}");
    }
    for bit in 0..intact.len() * 8 {
        let mut copy = intact.clone();
        copy[bit / 8] ^= 1 << (bit % 8);
        if let Ok(batch) = RowBatch::parse(copy.into()) {
            let _ = batch.check(&group(), 1_000);
            for row in 0..batch.rows() {
                let _ = (batch.key(row), batch.event_time(row), batch.sequence(row), batch.op(row));
                (0..batch.columns().len())
                    .for_each(|column| assert!(batch.value(column, row).is_none_or(|v| v.len() <= VALUE_BYTES_MAX)));
            }
        }
    }
}
