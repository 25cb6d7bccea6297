//! Snapshots from earlier releases must always open. Their bytes are in `fixtures/`.

#![allow(clippy::unwrap_used)] // test helpers may panic, like the tests themselves

use std::path::{Path, PathBuf};

use bytes::Bytes;
use stoa_protocol::catalog::Feature;
use stoa_protocol::evolution::evolve;
use stoa_protocol::key::encode_key;
use stoa_protocol::message::SessionSequence;
use stoa_protocol::types::ItemType;
use stoa_protocol::{FeatureGroup, FeatureType, KeyType, KeyValue, LogIndex, RowBatchBuilder, Storage, Value};
use stoa_store::{Command, Outcome, Partition, StoreOptions, Sweep};

use crate::layers;

/// A partition with every kind of data: extreme values of all types, nulls, appended features, tombstones and sessions.
fn partition() -> Partition {
    let (mut partition, _) = Partition::new(StoreOptions { index_seed: 99, incarnation: 3, ..StoreOptions::default() });
    let mut index = 0;
    let mut apply = |command: &Command| {
        index += 1;
        partition.apply(LogIndex(index), &command.clone().by_row())
    };
    let types = [
        FeatureType::Bool,
        FeatureType::Int8,
        FeatureType::Int16,
        FeatureType::Int32,
        FeatureType::Int64,
        FeatureType::Float32,
        FeatureType::Float64,
        FeatureType::Decimal128 { scale: 2 },
        FeatureType::Date,
        FeatureType::Timestamp,
        FeatureType::String,
        FeatureType::Binary,
        FeatureType::Json,
        FeatureType::Array(ItemType::Int32),
        FeatureType::FixedArray { items: 20 },
    ];
    let low = [
        Value::Bool(false),
        Value::Int(i64::from(i8::MIN)),
        Value::Int(i64::from(i16::MIN)),
        Value::Int(i64::from(i32::MIN)),
        Value::Int(i64::MIN),
        Value::Float32(f32::from_bits(0xffc0_0001)),
        Value::Float64(-0.0),
        Value::Decimal128(-1),
        Value::Date(-1),
        Value::Timestamp(-1),
        Value::String(String::new()),
        Value::Binary(Vec::new()),
        Value::String("{}".into()),
        Value::Array(Vec::new()),
        Value::FixedArray(vec![f32::NEG_INFINITY; 20]),
    ];
    let high = [
        Value::Bool(true),
        Value::Int(i64::from(i8::MAX)),
        Value::Int(i64::from(i16::MAX)),
        Value::Int(i64::from(i32::MAX)),
        Value::Int(i64::MAX),
        Value::Float32(f32::MAX),
        Value::Float64(f64::from_bits(0x7ff8_0000_0000_00ff)),
        Value::Decimal128(i128::MAX),
        Value::Date(20_000),
        Value::Timestamp(1_700_000_000_000_000),
        Value::String("äöü".repeat(40)),
        Value::Binary(vec![0, 255, 0]),
        Value::String("[1, null]".into()),
        Value::Array(vec![Value::Int(-7), Value::Int(7)]),
        Value::FixedArray((0..20).map(|at| at as f32).collect()),
    ];
    let names: Vec<String> = (0..types.len()).map(|at| format!("f{at}")).collect();
    let features: Vec<_> = names.iter().map(String::as_str).zip(types).collect();
    let wide = FeatureGroup::simple(1, "wide", &[("id", KeyType::Int64), ("shop", KeyType::String)], &features);
    let all: Vec<u16> = (0..types.len() as u16).collect();
    let mut narrow = FeatureGroup::simple(2, "narrow", &[("id", KeyType::Int32)], &[("x", FeatureType::Int64)]);
    assert_eq!(apply(&Command::Define(wide.clone())), Outcome::Defined);
    assert_eq!(apply(&Command::Define(narrow.clone())), Outcome::Defined);
    let key = |types: &[KeyType], values: &[KeyValue]| {
        let mut out = Vec::new();
        encode_key(types, values, &mut out).unwrap();
        out
    };
    let mut rows = RowBatchBuilder::new(&wide, &all);
    for (at, values) in [low.to_vec(), high.to_vec(), vec![Value::Null; types.len()]].into_iter().enumerate() {
        let id = key(&[KeyType::Int64, KeyType::String], &[(at as i64 - 1).into(), "shop".into()]);
        rows.upsert(&id, at as i64 - 1, at as u64, &values).unwrap();
    }
    let step = Some(SessionSequence { session: 1 << 90, sequence: 1 });
    assert!(matches!(apply(&Command::Write { stamp_us: 5, step, batch: rows.finish().unwrap() }), Outcome::Wrote(_)));
    let mut rows = RowBatchBuilder::new(&narrow, &[0]);
    for id in 0..40_i64 {
        let bytes = key(&[KeyType::Int32], &[id.into()]);
        rows.upsert(&bytes, id, 0, &[Value::Int(id * id)]).unwrap();
        if id % 5 == 0 {
            rows.delete(&bytes, id + 1, 0);
        }
    }
    assert!(matches!(
        apply(&Command::Write { stamp_us: 9, step: None, batch: rows.finish().unwrap() }),
        Outcome::Wrote(_)
    ));
    narrow.schema_version = 2;
    narrow.features.push(Feature { description: "late".into(), ..Feature::new("y", FeatureType::String) });
    assert_eq!(apply(&Command::Define(narrow.clone())), Outcome::Defined);
    let mut rows = RowBatchBuilder::new(&narrow, &[1]);
    rows.upsert(&key(&[KeyType::Int32], &[7.into()]), 100, 0, &[Value::String("new".into())]).unwrap();
    let step = Some(SessionSequence { session: 7, sequence: 1 });
    assert!(matches!(apply(&Command::Write { stamp_us: 12, step, batch: rows.finish().unwrap() }), Outcome::Wrote(_)));
    partition
}

/// A partition with every kind of schema change, and rows from before, between and after the changes.
fn changed_partition() -> Partition {
    let (mut partition, _) = Partition::new(StoreOptions { index_seed: 99, incarnation: 3, ..StoreOptions::default() });
    let mut index = 0;
    let mut apply = |command: Command| {
        index += 1;
        partition.apply(LogIndex(index), &command.by_row())
    };
    let types = [("a", FeatureType::Int16), ("b", FeatureType::Float32), ("s", FeatureType::String)];
    let mut group = FeatureGroup::simple(1, "changed", &[("id", KeyType::Int64)], &types);
    let values = |version: u32, id: i64| {
        let real = f32::from_bits(0x7fa0_0001 + id as u32);
        let wide = f64::from_bits(0x7ff0_0000_0000_0000 | (u64::from(real.to_bits() & 0x7f_ffff) << 29));
        let null = |value: Value| if id % 5 == 4 { Value::Null } else { value };
        match version {
            1 => vec![Value::Int(-id), Value::Float32(real), Value::String("s".repeat(id as usize))],
            2 => vec![Value::Int(-id << 40), Value::Float64(wide), Value::String("gone".into()), null(Value::Int(-id))],
            _ => vec![Value::Int(-id << 40), Value::Float64(0.1), null(Value::Int(id << 20))],
        }
    };
    for version in 1..=3 {
        if version > 1 {
            let mut wanted = group.features.clone();
            wanted.iter_mut().for_each(|feature| feature.earlier.clear());
            if version == 2 {
                (wanted[0].ty, wanted[1].ty) = (FeatureType::Int64, FeatureType::Float64);
                wanted.push(Feature { default: Some(vec![7]), ..Feature::new("n", FeatureType::Int8) });
                wanted.push(Feature { default: Some(b"none".to_vec()), ..Feature::new("t", FeatureType::String) });
            } else {
                (wanted[2].dropped, wanted[3].ty) = (true, FeatureType::Int32);
                wanted[3].default = Some(7i32.to_le_bytes().to_vec());
                wanted[4].aliases.push("text".into());
            }
            group.features = evolve(&group.features, &wanted, version).unwrap();
            group.schema_version = version;
        }
        assert_eq!(apply(Command::Define(group.clone())), Outcome::Defined);
        let places: &[u16] = [&[0, 1, 2][..], &[0, 1, 2, 3], &[0, 1, 3]][version as usize - 1];
        let mut rows = RowBatchBuilder::new(&group, places);
        for id in i64::from(version) * 20..i64::from(version) * 20 + 10 {
            let mut key = Vec::new();
            encode_key(&[KeyType::Int64], &[id.into()], &mut key).unwrap();
            rows.upsert(&key, id, 0, &values(version, id)).unwrap();
        }
        let batch = rows.finish().unwrap();
        assert!(matches!(apply(Command::Write { stamp_us: 1, step: None, batch }), Outcome::Wrote(_)));
    }
    partition
}

/// A partition with every reduced-precision encoding, including rounded values, nulls and defaults.
fn narrow_partition() -> Partition {
    let (mut partition, _) = Partition::new(StoreOptions { index_seed: 99, incarnation: 3, ..StoreOptions::default() });
    let vector = FeatureType::FixedArray { items: 5 };
    let features = [("a", FeatureType::Float32), ("b", vector), ("c", vector), ("d", FeatureType::Float32)];
    let mut group = FeatureGroup::simple(1, "narrow", &[("id", KeyType::Int64)], &features);
    for (at, storage) in [(0, Storage::Float16), (1, Storage::Float16), (2, Storage::Int8Scaled), (3, Storage::Float16)]
    {
        group.features[at].storage = Some(storage);
    }
    group.features[3].default = Some(0.1_f32.to_le_bytes().to_vec());
    assert_eq!(partition.apply(LogIndex(1), &Command::Define(group.clone()).by_row()), Outcome::Defined);
    for (index, places) in [(2, &[0, 1, 2][..]), (3, &[1, 2, 3])] {
        let mut rows = RowBatchBuilder::new(&group, places);
        for id in index * 20..index * 20 + 10_i64 {
            let mut key = Vec::new();
            encode_key(&[KeyType::Int64], &[id.into()], &mut key).unwrap();
            let value = |at: &u16| match (group.features[usize::from(*at)].ty, (id + i64::from(*at)) % 7) {
                (_, 0) => Value::Null,
                (FeatureType::Float32, n) => Value::Float32(n as f32 / 3.0 * (-1.0_f32).powi(id as i32)),
                (_, n) => Value::FixedArray((0..5).map(|item| (item - n) as f32 * (1.1 + id as f32 / 7.0)).collect()),
            };
            rows.upsert(&key, id, 0, &places.iter().map(value).collect::<Vec<_>>()).unwrap();
        }
        let write = Command::Write { stamp_us: 1, step: None, batch: rows.finish().unwrap() }.by_row();
        assert!(matches!(partition.apply(LogIndex(index as u64), &write), Outcome::Wrote(_)));
    }
    partition
}

/// A partition with per-value event times and with completely written rows, from before and after features were
/// appended.
fn timed_partition() -> Partition {
    let (mut partition, _) = Partition::new(StoreOptions { index_seed: 99, incarnation: 3, ..StoreOptions::default() });
    let mut index = 0;
    let mut apply = |command: Command| {
        index += 1;
        partition.apply(LogIndex(index), &command)
    };
    let features = [("a", FeatureType::Int64), ("b", FeatureType::String), ("c", FeatureType::Float32)];
    let mut group = FeatureGroup::simple(1, "timed", &[("id", KeyType::Int64)], &features);
    let other = FeatureGroup::simple(2, "whole", &[("id", KeyType::Int64)], &features);
    for version in 1..=2_u16 {
        if version == 2 {
            group.features.push(Feature::new("d", FeatureType::Int8));
            group.schema_version = 2;
        }
        assert_eq!(apply(Command::Define(group.clone())), Outcome::Defined);
        assert_eq!(apply(Command::Define(other.clone())), Outcome::Defined);
        // The event times decrease, so most events are late.
        for (time, places) in [(9, &[0, 1, 2, 3][..]), (7, &[1]), (5, &[0, 2]), (3, &[]), (1, &[0, 1, 2, 3])] {
            let places: Vec<u16> = places.iter().copied().filter(|at| *at < version + 2).collect();
            let mut rows = RowBatchBuilder::new(&group, &places);
            let mut whole = RowBatchBuilder::new(&other, &[0, 1, 2]);
            for id in i64::from(version) * 3..i64::from(version) * 3 + 10 {
                let value = |at: &u16| match at {
                    0 => Value::Int(id * time),
                    1 => Value::String(format!("{id} at {time}")),
                    2 => Value::Float32(time as f32),
                    _ => Value::Int(time),
                };
                let mut key = Vec::new();
                encode_key(&[KeyType::Int64], &[id.into()], &mut key).unwrap();
                whole.upsert(&key, time, 0, &[0, 1, 2].map(|at| value(&at))).unwrap();
                match places.is_empty() {
                    true if id % 3 == 0 => rows.delete(&key, time, id as u64),
                    false if (id + time) % 4 > 0 => {
                        let values: Vec<_> = places.iter().map(value).collect();
                        rows.upsert(&key, time, id as u64, &values).unwrap();
                    }
                    _ => {}
                }
            }
            for batch in [rows, whole].into_iter().filter_map(RowBatchBuilder::finish) {
                assert!(matches!(apply(Command::Write { stamp_us: 1, step: None, batch }), Outcome::Wrote(_)));
            }
        }
    }
    partition
}

/// The partition with per-value times after more commands, and its snapshot: a format 3 base with deltas for a row, a
/// tombstone and removed keys.
fn layered_partition() -> (Partition, Vec<Bytes>) {
    let mut partition = timed_partition();
    let mut chunks = written(&partition);
    let group = partition.groups().next().unwrap().clone();
    let key = |id: i64| {
        let mut key = Vec::new();
        encode_key(&[KeyType::Int64], &[id.into()], &mut key).unwrap();
        key
    };
    let mut rows = RowBatchBuilder::new(&group, &[0]);
    rows.upsert(&key(1), 1_000, 0, &[Value::Null]).unwrap();
    rows.delete(&key(2), 1_000, 0);
    let sweep = Sweep { stamp_us: 1 << 50, group: group.id, first_hash: 0, last_hash: u64::MAX, rows_max: 1 };
    for command in [Command::Write { stamp_us: 1, step: None, batch: rows.finish().unwrap() }, Command::Sweep(sweep)] {
        partition.apply(LogIndex(partition.applied().0 + 1), &command);
        chunks = layers::over(&partition, &chunks).0;
    }
    (partition, chunks)
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// Splits a fixture into its length-prefixed chunks.
fn chunks(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut chunks = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
        let (chunk, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
        chunks.push(chunk);
        bytes = rest;
    }
    chunks
}

/// Restores and fully hydrates the partition in a fixture.
fn restored(name: &str) -> (Partition, Vec<Bytes>) {
    let bytes = std::fs::read(path(name)).unwrap();
    let chunks: Vec<Bytes> = chunks(&bytes).into_iter().map(Bytes::copy_from_slice).collect();
    let options = StoreOptions { incarnation: 3, ..StoreOptions::default() };
    let (mut restored, _) = Partition::restore(options, chunks.clone()).unwrap();
    restored.check();
    assert!(!restored.hydrate(usize::MAX).unwrap());
    restored.check();
    (restored, chunks)
}

fn holds_what_it_held(restored: &Partition) {
    let wanted = partition();
    assert_eq!(restored.digest(), wanted.digest());
    assert_eq!((restored.applied(), restored.time_us()), (wanted.applied(), wanted.time_us()));
    assert_eq!((restored.session(7), restored.session(1 << 90)), (wanted.session(7), wanted.session(1 << 90)));
    assert!(restored.groups().eq(wanted.groups()));
}

fn written(partition: &Partition) -> Vec<Bytes> {
    partition.snapshot().map(|part| part.unwrap().into_chunk().unwrap()).collect()
}

#[test]
fn a_snapshot_of_format_1_opens_and_holds_what_it_held() {
    let (restored, _) = restored("snapshot-1.bin");
    holds_what_it_held(&restored);
    assert_eq!(written(&restored), written(&partition()), "what is written then is of the present format");
}

#[test]
fn a_snapshot_of_format_2_opens_and_holds_what_it_held() {
    let (restored, chunks) = restored("snapshot-2.bin");
    holds_what_it_held(&restored);
    assert_eq!(written(&restored), chunks, "and the format that is written is still this one");
}

#[test]
fn snapshots_of_changed_schemas_open_and_hold_what_they_held() {
    let wanted = changed_partition();
    wanted.check();
    for (name, present) in [("snapshot-1-changed.bin", false), ("snapshot-2-changed.bin", true)] {
        let (restored, chunks) = restored(name);
        assert_eq!(restored.digest(), wanted.digest());
        assert!(restored.groups().eq(wanted.groups()));
        for partition in [&restored, &wanted] {
            let again = written(partition);
            assert_eq!(again == chunks, present, "whatever form the values have in memory");
        }
        assert_eq!(written(&restored), written(&wanted));
    }
}

#[test]
fn a_snapshot_of_rounded_values_opens_and_holds_what_it_held() {
    let (restored, chunks) = restored("snapshot-2-narrow.bin");
    let wanted = narrow_partition();
    wanted.check();
    assert_eq!(restored.digest(), wanted.digest(), "values are rounded as they were");
    assert!(restored.groups().eq(wanted.groups()));
    assert_eq!((written(&restored), written(&wanted)), (chunks.clone(), chunks));
}

#[test]
fn a_snapshot_of_values_with_times_opens_and_holds_what_it_held() {
    let (restored, chunks) = restored("snapshot-3-times.bin");
    let wanted = timed_partition();
    wanted.check();
    assert_eq!(restored.digest(), wanted.digest());
    assert!(restored.groups().eq(wanted.groups()));
    assert_eq!((written(&restored), written(&wanted)), (chunks.clone(), chunks.clone()));
    let formats: Vec<u8> = chunks.iter().map(|chunk| chunk[4]).collect();
    assert_eq!(formats, [2, 2, 2, 3, 2, 3], "rows that were written whole are as earlier programs had them");
}

#[test]
fn a_snapshot_with_deltas_opens_and_holds_what_it_held() {
    let (restored, chunks) = restored("snapshot-4-deltas.bin");
    let (wanted, again) = layered_partition();
    assert_eq!(layers::base(&chunks).unwrap().deltas(), Some(vec![2, 0]));
    assert_eq!((written(&restored), chunks), (written(&wanted), again));
}

/// Writes the fixtures for the current format. Run it once when a format is added.
#[test]
#[ignore = "it writes fixtures, of which there is one for each format"]
fn write_fixture() {
    for (name, chunks) in [
        ("snapshot-2.bin", written(&partition())),
        ("snapshot-2-changed.bin", written(&changed_partition())),
        ("snapshot-2-narrow.bin", written(&narrow_partition())),
        ("snapshot-3-times.bin", written(&timed_partition())),
        ("snapshot-4-deltas.bin", layered_partition().1),
    ] {
        let mut bytes = Vec::new();
        for chunk in chunks {
            bytes.extend_from_slice(&(chunk.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&chunk);
        }
        std::fs::write(path(name), bytes).unwrap();
    }
}
