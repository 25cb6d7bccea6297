//! `stoa dump` writes a file that loads back to the same values, or no file at all.

use std::path::Path;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use stoa::definitions::parse_definitions;
use stoa::local_cluster::ZONES;
use stoa_client::{ChangePosition, ReadLevel, ReadOptions, Rows, ValueStatus, WriteRow, WriterOptions};
use stoa_env::QuicTransport;
use stoa_protocol::{FeatureType, KeyValue, Value, Wire};
use stoa_tests::command::{command, run};
use stoa_tests::items::{FIRST_EVENT_US, GROUP, define, position, rows, writer};
use stoa_tests::wait::{LIMIT, until};

use crate::client::change_stream::start;

type Client = stoa_client::Client<QuicTransport>;

const ROWS: i64 = 2_500;
const KEYS: [&str; 8] = ["Bool", "Int8", "Int16", "Int32", "String", "Date", "Timestamp", "Binary"];
const FEATURES: [&str; 28] = [
    "Bool",
    "Int8",
    "Int16",
    "Int32",
    "Int64",
    "Float32",
    "Float64",
    "Decimal128(2)",
    "Date",
    "Timestamp",
    "String",
    "Binary",
    "Json",
    "Array<Bool>",
    "Array<Int8>",
    "Array<Int16>",
    "Array<Int32>",
    "Array<Int64>",
    "Array<Float32>",
    "Array<Float64>",
    "Array<Date>",
    "Array<Timestamp>",
    "Array<String>",
    "'FixedArray<Float32, 3>'",
    "Int32, default: 7",
    "Float32, storage: float16",
    "'FixedArray<Float32, 5>', storage: int8_scaled",
    "Int64, dropped: true",
];

/// Two versions of a feature group with every type, and a view of each.
fn catalog(name: &str, event_time: &str) -> String {
    let list = |prefix: &str, types: &[&str]| {
        let items = types.iter().enumerate().map(|(at, ty)| format!("{{name: {prefix}{at}, type: {ty}}}"));
        items.collect::<Vec<_>>().join(", ")
    };
    let mut catalog = format!("kind: entity\nname: wide\nkeys: [{}]\n", list("k", &KEYS));
    for version in 1..=2 {
        let head = format!("project: shop\nname: {name}\nversion: {version}");
        let read = (0..FEATURES.len() - 1).map(|at| format!("{{group: shop/{name}@{version}, feature: f{at}}}"));
        let (features, read) = (list("f", &FEATURES), read.collect::<Vec<_>>().join(", "));
        catalog += &format!(
            "---\nkind: feature_group\n{head}\nentity: wide\nevent_time: {event_time}\nfeatures: [{features}]\n"
        );
        catalog += &format!("---\nkind: feature_view\n{head}\nentities: [wide]\nfeatures: [{read}]\n");
    }
    catalog
}

fn key(row: i64) -> Vec<KeyValue> {
    use KeyValue::{Binary, Bool, Date, Int, String, Timestamp};
    let (text, bytes) = (format!(" é\0{row}"), vec![0, row as u8]);
    vec![
        Bool(row % 2 == 0),
        Int(row % 100 - 50),
        Int(-row),
        Int(row << 12),
        String(text),
        Date(-3),
        Timestamp(row),
        Binary(bytes),
    ]
}

fn value(ty: FeatureType, number: i64) -> Value {
    use FeatureType as T;
    let float = [f64::NAN, -0.0, f64::INFINITY].get(number as usize % 9).copied().unwrap_or(number as f64 / 3.0);
    match ty {
        T::Bool => Value::Bool(number % 3 == 0),
        T::Int8 => Value::Int(number % 256 - 128),
        T::Int16 | T::Int32 => Value::Int(-number),
        T::Int64 => Value::Int(i64::MAX - number),
        T::Float32 => Value::Float32(float as f32),
        T::Float64 => Value::Float64(float),
        T::Decimal128 { .. } => Value::Decimal128(i128::from(-number) << 90),
        T::Date => Value::Date(number as i32 - 100),
        T::Timestamp => Value::Timestamp(FIRST_EVENT_US + number),
        T::String => Value::String(["", "NULL", " ü, \"x\"\n"][number as usize % 3].repeat(number as usize % 4)),
        T::Binary => Value::Binary(vec![0xff; number as usize % 3]),
        T::Json => Value::String(format!("{{\"n\":  {number}}}")),
        T::Array(item) => Value::Array((0..number % 4).map(|at| value(item.as_feature_type(), number + at)).collect()),
        T::FixedArray { items } => {
            Value::FixedArray((0..items).map(|at| number as f32 / 7.0 - f32::from(at)).collect())
        }
    }
}

/// Writes rows with nulls, leaves the feature with a default out of some, and deletes every tenth.
async fn fill(client: &Client, group: &str) -> anyhow::Result<()> {
    let group = client.group(group).await?;
    for round in 0..2 {
        let features = group.definition().live_features().map(|(_, feature)| feature);
        let features: Vec<_> = features.filter(|feature| round == 1 || feature.default.is_none()).collect();
        let row = |row: i64| {
            let values = features.iter().zip(row..).map(|(feature, number)| match value(feature.ty, number) {
                Value::Float32(_) if feature.storage.is_some() => Value::Float32(number as f32 / 3.0),
                _ if number % 7 == 0 => Value::Null,
                value => value,
            });
            let values = (row % 10 != 0).then(|| values.collect());
            WriteRow { key: key(row), event_time: FIRST_EVENT_US + row + round, sequence: 0, values }
        };
        let names: Vec<&str> = features.iter().map(|feature| feature.name.as_str()).collect();
        let writer = group.writer(&names, WriterOptions { deadline: LIMIT, ..WriterOptions::default() })?;
        position(
            client,
            &writer.write_rows(&(0..ROWS).step_by(1 + round as usize * 2).map(row).collect::<Vec<_>>()).await?,
        )?;
    }
    Ok(())
}

type Row = (Option<i64>, Vec<(ValueStatus, Option<Vec<u8>>)>);

async fn read(client: &Client, view: &str) -> anyhow::Result<Vec<Row>> {
    let mut keys = Rows::new(&["k0", "k1", "k2", "k3", "k4", "k5", "k6", "k7"]);
    (0..ROWS).try_for_each(|row| keys.push(&key(row)))?;
    let level = ReadLevel::Linearizable { by: stoa_client::ConfirmBy::ReadIndex };
    let options = ReadOptions { deadline: LIMIT, level, ..ReadOptions::default() };
    let answer = client.view(view).await?.get(&keys, &options).await?;
    ensure!(answer.is_complete());
    let values = |row| answer.columns().map(|of| (of.status(row), of.value(row).map(<[u8]>::to_vec))).collect();
    Ok((0..answer.rows()).map(|row| (answer.event_time(row, 0), values(row))).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loading_a_dump_gives_the_same_values_of_every_type() -> anyhow::Result<()> {
    let (cluster, client) = start("dump_types", 2).await?;
    define(&client).await?;
    for (name, event_time) in [("timed", "{column: Seen At, unit: ms}"), ("untimed", "none")] {
        client.apply(parse_definitions("types", &catalog(name, event_time))?, LIMIT).await?;
        let (from, to, file) = (format!("shop/{name}@1"), format!("shop/{name}@2"), format!("{name}.parquet"));
        let empty = run(&cluster, &["dump", &from, &file]).await?.succeeded()?;
        ensure!(empty.out.starts_with(&format!("wrote 0 rows of {from} to {file}")), "{empty:?}");
        fill(&client, &from).await?;
        let report = run(&cluster, &["dump", &from, &file, "--overwrite", "--json"]).await?.succeeded()?.json()?;
        ensure!(
            report["rows"] == ROWS / 10 * 9 && report["bytes"] == cluster.dir().join(&file).metadata()?.len(),
            "{report}"
        );
        let hex = report["position"].as_str().context("a position")?;
        let bytes: Result<Vec<u8>, _> =
            (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16)).collect();
        ChangePosition::from_bytes(&bytes?)?;

        run(&cluster, &["load", &to, &file]).await?.succeeded()?;
        for (row, (ours, theirs)) in read(&client, &from).await?.iter().zip(read(&client, &to).await?).enumerate() {
            // Without an event time column, rows get the time of their load.
            ensure!(ours.0 == theirs.0 || name == "untimed", "the event time of row {row}");
            for (at, (ours, theirs)) in ours.1.iter().zip(&theirs.1).enumerate() {
                ensure!(ours == theirs, "row {row}, {}: {ours:?} became {theirs:?}", FEATURES[at]);
            }
        }
    }
    Ok(())
}

fn names_in(directory: &Path) -> anyhow::Result<Vec<String>> {
    directory.read_dir()?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dump_that_fails_or_is_interrupted_leaves_the_directory_as_it_was() -> anyhow::Result<()> {
    let (cluster, client) = start("dump_fails", 1).await?;
    define(&client).await?;
    position(&client, &writer(&client).await?.write_rows(&rows(0..5_000, 1)).await?)?;
    let directory = cluster.dir().join("out");
    std::fs::create_dir(&directory)?;
    std::fs::write(directory.join("old.parquet"), "old")?;
    let is_unchanged = || {
        ensure!(names_in(&directory)? == ["old.parquet"] && std::fs::read(directory.join("old.parquet"))? == b"old");
        Ok(())
    };
    for (group, file, message) in [
        (GROUP, "out/old.parquet", "use --overwrite"),
        (GROUP, "out/new.csv", "must end in .parquet"),
        (GROUP, "out/missing/new.parquet", "cannot write out/missing/new.parquet"),
        ("shop/missing@1", "out/new.parquet", "shop/missing@1"),
    ] {
        let failed = run(&cluster, &["dump", group, file]).await?;
        ensure!(failed.code == Some(1) && failed.err.contains(message), "{failed:?}");
        is_unchanged()?;
    }

    // With this quota, a dump waits after its first page.
    let slow = "kind: project\nname: shop\nquota: {rows_per_s: 1}\n";
    client.apply(parse_definitions("slow", slow)?, LIMIT).await?;
    ensure!(client.unconfirmed_nodes(LIMIT).await?.is_empty());
    for signal in [Signal::INT, Signal::TERM] {
        let args = ["dump", GROUP, "out/old.parquet", "--overwrite", "--project", "shop"];
        let dump = command(&cluster, ZONES[0], &args).spawn()?;
        until("a temporary file", async || (names_in(&directory)?.len() == 2).then_some(()).context("none")).await?;
        kill_process(dump.id().and_then(|id| Pid::from_raw(id as i32)).context("it runs")?, signal)?;
        let output = tokio::time::timeout(LIMIT, dump.wait_with_output()).await??;
        ensure!(
            output.status.code() == Some(1) && str::from_utf8(&output.stderr)?.contains("interrupted"),
            "{output:?}"
        );
        is_unchanged()?;
    }
    Ok(())
}
