//! The CLI prints values and parses keys in their human-readable form. Also covers `delete`, `list` and `drop`.

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use stoa::local_cluster::LocalCluster;
use stoa_tests::command::run;
use stoa_tests::start;

use crate::PROGRAM;

const CATALOG: &str = "
kind: project
name: crm
description: customers
---
kind: entity
name: person_day
keys: [{name: name, type: String}, {name: day, type: Date}]
---
kind: feature_group
project: crm
name: visits
version: 1
entity: person_day
event_time: seen
features:
  - {name: spent, type: Decimal128(2)}
  - {name: rate, type: Float32}
  - {name: ratio, type: Float64}
  - {name: born, type: Date}
  - {name: last, type: Timestamp}
  - {name: note, type: String}
  - {name: days, type: Array<Date>}
  - {name: fee, type: Decimal128(2), default: 0.5}
---
kind: feature_view
project: crm
name: all
version: 1
entities: [person_day]
features:
  - {group: crm/visits@1, feature: spent}
  - {group: crm/visits@1, feature: rate}
  - {group: crm/visits@1, feature: ratio}
  - {group: crm/visits@1, feature: born}
  - {group: crm/visits@1, feature: last}
  - {group: crm/visits@1, feature: note}
  - {group: crm/visits@1, feature: days}
";

const ROWS: &str = "name,day,seen,spent,rate,ratio,born,last,note,days
\"Smith, John\",2026-12-01,2026-12-01T08:00:00Z,19.99,1.111,NaN,1999-12-31,2026-11-30T17:05:00.25Z,NA,\"[\"\"2026-12-24\"\"]\"
Ann,2026-12-01,2026-12-01T08:00:00Z,-0.05,,0.1,,,,
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_printed_and_keys_are_parsed_as_people_write_them() -> anyhow::Result<()> {
    let cluster = start("keys_and_values", PROGRAM, 4).await?;
    std::fs::write(cluster.dir().join("crm.yaml"), CATALOG)?;
    std::fs::write(cluster.dir().join("visits.csv"), ROWS)?;
    run(&cluster, &["apply", "-f", "crm.yaml"]).await?.succeeded()?;
    run(&cluster, &["load", "crm/visits@1", "visits.csv"]).await?.succeeded()?;
    table_shows_values(&cluster).await?;
    json_has_values_and_text(&cluster).await?;
    rows_are_deleted(&cluster).await?;
    the_catalog_is_listed(&cluster).await?;
    a_feature_group_with_views_is_not_dropped(&cluster).await
}

async fn table_shows_values(cluster: &LocalCluster) -> anyhow::Result<()> {
    let by_quotes = ["get", "crm/all@1", "name=\"Smith, John\",Ann", "day=2026-12-01"];
    let table = run(cluster, &by_quotes).await?.succeeded()?.out;
    let line = |feature: &str| table.lines().find(|line| line.contains(&format!(" {feature} "))).unwrap_or_default();
    for (feature, john, ann) in [
        ("feature", "Smith, John / 2026-12-01", "Ann / 2026-12-01"),
        ("spent", "19.99", "-0.05"),
        ("rate", "1.111", "(Null)"),
        ("ratio", "NaN", "0.1"),
        ("born", "1999-12-31", "(Null)"),
        ("last", "2026-11-30T17:05:00.25Z", "(Null)"),
        ("note", "NA", "(Null)"),
        ("days", "[\"2026-12-24\"]", "(Null)"),
    ] {
        let cells: Vec<&str> = line(feature).split(['│', '┆']).map(str::trim).collect();
        ensure!(cells.contains(&john) && cells.contains(&ann), "{feature} should show {john} and {ann}:\n{table}");
    }
    // The same keys in other forms: a repeated column, and a date as days since 1970 or as YYYYMMDD.
    for day in ["day=20788", "day=20261201"] {
        let again = ["get", "crm/all@1", "name=\"Smith, John\"", "name=Ann", day];
        ensure!(run(cluster, &again).await?.succeeded()?.out == table, "the same keys in other words: {day}");
    }
    let described = run(cluster, &["describe", "crm/visits@1"]).await?.succeeded()?.out;
    ensure!(described.lines().any(|line| line.contains(" fee ") && line.contains(" 0.50 ")), "{described}");
    Ok(())
}

async fn json_has_values_and_text(cluster: &LocalCluster) -> anyhow::Result<()> {
    let get = ["get", "crm/all@1", "name=\"Smith, John\"", "day=2026-12-01", "--json"];
    let answer = run(cluster, &get).await?.succeeded()?.json()?;
    let row = &answer["rows"][0];
    ensure!(row["keys"]["day"] == 20_788 && row["keys_text"] == json!({"day": "2026-12-01"}), "{row}");
    let features = &row["features"];
    for (feature, value, text) in [
        ("spent", json!("19.99"), Value::Null),
        ("rate", json!(1.111), Value::Null),
        ("ratio", json!("NaN"), Value::Null),
        ("born", json!(10_956), json!("1999-12-31")),
        ("last", json!(1_796_058_300_250_000_i64), json!("2026-11-30T17:05:00.25Z")),
        ("days", json!([20_811]), json!(["2026-12-24"])),
    ] {
        let found = &features[feature];
        ensure!(found["value"] == value && found["text"] == text, "{feature}: {found}");
        let event_time = (&found["event_time"], &found["event_time_text"]);
        ensure!(event_time == (&json!(1_796_112_000_000_000_i64), &json!("2026-12-01T08:00:00Z")), "{found}");
    }
    Ok(())
}

async fn rows_are_deleted(cluster: &LocalCluster) -> anyhow::Result<()> {
    let ann = ["crm/visits@1", "name=Ann", "day=2026-12-01"];
    let delete = |more: &'static [&'static str]| [&["delete"][..], &ann, more].concat();
    let early = run(cluster, &delete(&["--at", "2026-11-01T00:00:00Z"])).await?;
    ensure!(early.code == Some(1), "{early:?}");
    ensure!(early.out.contains("not deleted: the row has a newer event time, 2026-12-01T08:00:00Z"), "{early:?}");
    let deleted = run(cluster, &delete(&["--at", "2026-12-02T00:00:00Z"])).await?.succeeded()?.out;
    ensure!(deleted.starts_with("name=Ann day=2026-12-01: deleted; older events are ignored until "), "{deleted}");
    let again = run(cluster, &delete(&["--at", "2026-12-03T00:00:00Z", "--json"])).await?.succeeded()?.json()?;
    ensure!(again["rows"][0]["outcome"] == "not_found", "{again}");

    let get = ["get", "crm/all@1", "name=Ann,\"Smith, John\"", "day=2026-12-01"];
    let table = run(cluster, &get).await?.succeeded()?.out;
    ensure!(table.contains("(NotFound)") && table.contains("19.99"), "{table}");
    let reason =
        "Ann / 2026-12-01 of crm/visits@1 was deleted as of 2026-12-03T00:00:00Z; older events are ignored until ";
    ensure!(table.contains(reason), "{table}");

    for more in [&[][..], &["--name", "restore"]] {
        let load = [&["load", "crm/visits@1", "visits.csv", "--json"], more].concat();
        let loaded = run(cluster, &load).await?.succeeded()?.json()?;
        ensure!(loaded["rows_deleted"] == 1 && loaded["deleted_until"].is_string(), "a delete keeps it out: {loaded}");
    }

    let wrong = run(cluster, &["delete", "crm/visits@1", "name=Ann"]).await?;
    ensure!(wrong.code == Some(1) && wrong.err.contains("day is missing"), "{wrong:?}");
    Ok(())
}

async fn the_catalog_is_listed(cluster: &LocalCluster) -> anyhow::Result<()> {
    let all = run(cluster, &["list", "--json"]).await?.succeeded()?.json()?;
    let kinds: Vec<_> = all.as_array().context("a list")?.iter().map(|item| (&item["kind"], &item["name"])).collect();
    let wanted = [("project", "crm"), ("entity", "person_day"), ("group", "crm/visits@1"), ("view", "crm/all@1")];
    ensure!(
        kinds.iter().map(|(kind, name)| (kind.as_str(), name.as_str())).eq(wanted.map(|(k, n)| (Some(k), Some(n)))),
        "{all}"
    );
    ensure!(all[2]["features"] == 8 && all[3]["groups"] == json!(["crm/visits@1"]), "{all}");
    let views = run(cluster, &["list", "crm/", "--kind", "view"]).await?.succeeded()?.out;
    ensure!(
        views.contains("crm/all@1") && !views.contains("person_day") && views.contains("name String, day Date"),
        "{views}"
    );
    Ok(())
}

async fn a_feature_group_with_views_is_not_dropped(cluster: &LocalCluster) -> anyhow::Result<()> {
    let refused = run(cluster, &["drop", "group", "crm/visits@1"]).await?;
    ensure!(refused.code == Some(1) && refused.err.contains("is read by views (crm/all@1)"), "{refused:?}");
    for (kind, name) in [("view", "crm/all@1"), ("group", "crm/visits@1")] {
        let dropped = run(cluster, &["drop", kind, name, "--yes"]).await?.succeeded()?.out;
        ensure!(dropped.trim_end() == format!("{kind} {name}: dropped"), "{dropped}");
    }
    let left = run(cluster, &["list", "crm/", "--json"]).await?.succeeded()?.json()?;
    ensure!(left == json!([]), "{left}");
    let again = run(cluster, &["drop", "group", "crm/visits@1"]).await?;
    ensure!(again.code == Some(1) && again.err.contains("crm/visits@1"), "{again:?}");
    Ok(())
}
