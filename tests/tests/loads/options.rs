//! `stoa load` parses a user's files as its options specify, and `--dry-run` previews the result.

use anyhow::{Context, ensure};
use serde_json::json;
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_tests::command::{Finished, run};
use stoa_tests::replicas::equal_digests;
use stoa_tests::start;

use crate::PROGRAM;

const CATALOG: &str = "
kind: project
name: crm
description: customers
---
kind: entity
name: customer
keys: [{name: customer_id, type: Int64}]
---
kind: feature_group
project: crm
name: orders
version: 1
entity: customer
event_time: ordered_at
features:
  - {name: revenue, type: Float64}
  - {name: born, type: Date}
  - {name: seen, type: Timestamp}
  - {name: share, type: Float32, storage: float16}
  - {name: city, type: String}
---
kind: feature_view
project: crm
name: all
version: 1
entities: [customer]
features:
  - {group: crm/orders@1, feature: revenue}
  - {group: crm/orders@1, feature: born}
  - {group: crm/orders@1, feature: city}
";

/// A spreadsheet export with ambiguous dates, and with text instead of a number in the third row.
const ORDERS: &[u8] =
    b"Customers of March;;;;\r\nKunde;Ordered At;Revenue;Born;City\r\n1;2024-03-02;1.234,5;03/04/1980;K\xf6ln\r\n\
2;2024-03-02;0,5;05/06/1981;\r\n3;2024-03-02;many;;\r\n";
/// The options that this file needs.
const OPTIONS: [&str; 4] = ["--map", "Kunde=customer_id", "--dates", "day-first"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_are_previewed_and_loaded_with_the_given_options() -> anyhow::Result<()> {
    let cluster = start("own_files", PROGRAM, 2).await?;
    let good = "customer_id,ordered_at,seen,share\n1,1709337600,1709337600123,0.1\n";
    for (name, bytes) in [("crm.yaml", CATALOG.as_bytes()), ("orders.csv", ORDERS), ("good.csv", good.as_bytes())] {
        std::fs::write(cluster.dir().join(name), bytes)?;
    }
    run(&cluster, &["apply", "-f", "crm.yaml"]).await?.succeeded()?;
    invalid_options_are_rejected_by_name(&cluster).await?;
    let before = equal_digests(&cluster.client(ZONES[0]).await?).await?;
    a_dry_run_shows_what_would_be_stored(&cluster).await?;
    a_dry_run_has_the_exit_status_of_the_load(&cluster).await?;
    ensure!(equal_digests(&cluster.client(ZONES[0]).await?).await? == before, "a dry run has written");
    other_options_make_another_load(&cluster).await?;
    a_load_without_effect_says_so(&cluster).await
}

async fn load(cluster: &LocalCluster, args: &[&str]) -> anyhow::Result<Finished> {
    run(cluster, &[&["load", "crm/orders@1"], args].concat()).await
}

async fn invalid_options_are_rejected_by_name(cluster: &LocalCluster) -> anyhow::Result<()> {
    for (args, code, wanted) in [
        (&["--map", "Kunde"][..], 2, "'--map <COLUMN=NAME>': invalid mapping \"Kunde\"; expected"),
        (&["--encoding", "utf9"], 2, "'--encoding <NAME>': unknown encoding \"utf9\""),
        (&["--delimiter", "x"], 2, "expected comma, semicolon, tab or pipe"),
        (&["--decimal", "dot"], 2, "expected point or comma"),
        (&["--dates", "us"], 2, "expected day-first, month-first"),
        (&["--unit", "Born=min"], 2, "'--unit <COLUMN=UNIT>': invalid unit \"min\"; expected s, ms, us, ns or date"),
        (&[], 1, "key column customer_id is missing"),
        (&["--map", "Kunde=customer_id"], 1, "specify --dates day-first or month-first"),
        (&["--map", "Kunden=customer_id"], 1, "the file has no column Kunden (did you mean Kunde?)"),
        (&["--map", "Kunde=customer_id", "--unit", "City=ms"], 1, "--unit \"City=ms\": not a date or timestamp column"),
    ] {
        let refused = load(cluster, &[&["orders.csv"], args].concat()).await?;
        ensure!(
            refused.code == Some(code) && refused.err.contains(wanted),
            "{args:?} should say {wanted}: {refused:?}"
        );
    }
    Ok(())
}

async fn a_dry_run_shows_what_would_be_stored(cluster: &LocalCluster) -> anyhow::Result<()> {
    let args = [&["orders.csv", "--dry-run", "--on-bad", "skip"], &OPTIONS[..]].concat();
    let shown = load(cluster, &args).await?.succeeded()?.out;
    let line = |column: &str| shown.lines().find(|line| line.starts_with(&format!("│ {column} "))).unwrap_or_default();
    for (column, wanted) in [
        ("file column", ["maps to", "type", "read with", "line 3", "line 4"]),
        ("Kunde", ["customer_id", "Int64, key", "", "1", "2"]),
        ("Revenue", ["revenue", "Float64", "decimal comma", "1234.5", "0.5"]),
        ("Born", ["born", "Date", "day first", "1980-04-03", "1981-06-05"]),
        ("City", ["city", "String", "", "Köln", "(Null)"]),
    ] {
        let cells: Vec<&str> = line(column).split(['│', '┆']).map(str::trim).collect();
        ensure!(cells.len() == 8 && cells[2..7] == wanted, "{column} should have {wanted:?}:\n{shown}");
    }
    for wanted in [
        "note: fields are delimited by semicolons",
        "note: skipped line 1 above the header",
        "line 5: column Revenue: \"many\" is not a value of type Float64",
        "not in the file, left unchanged: seen, share",
        "3 rows read: 2 can be written, 1 rejected; ",
    ] {
        ensure!(shown.contains(wanted), "{wanted:?} is missing:\n{shown}");
    }
    let report = load(cluster, &["good.csv", "--dry-run", "--json"]).await?.succeeded()?.json()?;
    let seen =
        json!({"column": "seen", "is": "feature", "name": "seen", "type": "Timestamp", "read_with": "milliseconds"});
    ensure!(report["columns"][2] == seen && report["missing"] == json!(["revenue", "born", "city"]), "{report}");
    let row = &report["rows"][0];
    ensure!(row["keys"]["customer_id"] == 1 && row["event_time_text"] == "2024-03-02T00:00:00Z", "{row}");
    ensure!(row["features"]["seen"]["text"] == "2024-03-02T00:00:00.123Z", "{row}");
    ensure!(row["features"]["share"]["value"] == 0.099_975_586, "as its storage keeps it: {row}");
    Ok(())
}

async fn a_dry_run_has_the_exit_status_of_the_load(cluster: &LocalCluster) -> anyhow::Result<()> {
    for (args, code) in [
        (&["good.csv"][..], 0),
        (&["orders.csv"], 1),
        (&["orders.csv", "--on-bad", "report"], 3),
        (&["orders.csv", "--on-bad", "skip"], 0),
        (&["orders.csv", "--on-bad", "skip", "--decimal", "point"], 4),
        (&["missing.csv"], 1),
    ] {
        let options = if args[0] == "orders.csv" { &OPTIONS[..] } else { &[] };
        let finished = load(cluster, &[args, options, &["--dry-run"]].concat()).await?;
        ensure!(finished.code == Some(code), "{args:?}: {finished:?}");
    }
    let both = load(cluster, &["missing.csv", "good.csv", "--dry-run", "--json"]).await?;
    let report = both.json()?;
    ensure!(both.code == Some(1) && both.err.contains("missing.csv: the file cannot be read"), "{both:?}");
    ensure!(report["rows_read"] == 1 && report["files"][1]["error"].is_null(), "the others are read: {report}");
    Ok(())
}

async fn other_options_make_another_load(cluster: &LocalCluster) -> anyhow::Result<()> {
    let load = async |dates: &str| -> anyhow::Result<serde_json::Value> {
        let args = ["orders.csv", "--json", "--on-bad", "skip", "--map", "Kunde=customer_id", "--dates", dates];
        load(cluster, &args).await?.succeeded()?.json()
    };
    let first = load("day-first").await?;
    ensure!(first["rows_written"] == 2 && first["loaded_before"] == false, "{first}");
    let notes = first["notes"].as_array().context("notes are a list")?;
    ensure!(notes.len() == 3 && notes[1] == "fields are delimited by semicolons", "{first}");
    ensure!(load("day-first").await?["loaded_before"] == true, "the same load");
    ensure!(load("month-first").await?["loaded_before"] == false, "another load");
    let get = run(cluster, &["get", "crm/all@1", "customer_id=1", "--json"]).await?.succeeded()?.json()?;
    let features = &get["rows"][0]["features"];
    ensure!(features["born"]["text"] == "1980-03-04" && features["city"]["value"] == "Köln", "{get}");
    ensure!(features["revenue"]["value"] == 1234.5, "{get}");
    Ok(())
}

async fn a_load_without_effect_says_so(cluster: &LocalCluster) -> anyhow::Result<()> {
    for (name, text) in [
        ("newer.csv", "customer_id,ordered_at,revenue\n7,2024-03-03,1\n"),
        ("older.csv", "customer_id,ordered_at,revenue\n7,2024-03-02,2\n"),
        ("bad.csv", "customer_id,ordered_at,revenue\n8,2024-03-02,many\n"),
        ("empty.csv", "customer_id,ordered_at,revenue\n"),
    ] {
        std::fs::write(cluster.dir().join(name), text)?;
    }
    load(cluster, &["newer.csv"]).await?.succeeded()?;
    for (args, code, wanted) in [
        (&["older.csv"][..], 0, "1 rows read: 0 written, 1 older; "),
        // Another load has run since, so only the second repeat is known to change nothing.
        (&["newer.csv"], 0, "1 rows read: 1 written; "),
        (&["newer.csv"], 0, "1 rows read: 0 written, 1 unchanged; "),
        (&["bad.csv", "--on-bad", "skip"], 4, "warning: no rows from the file are readable: they were rejected"),
        (&["empty.csv"], 0, "warning: the file has no rows"),
    ] {
        let finished = load(cluster, args).await?;
        ensure!(
            finished.code == Some(code) && finished.out.contains(wanted),
            "{args:?} should say {wanted}: {finished:?}"
        );
    }
    Ok(())
}
