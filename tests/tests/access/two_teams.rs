//! Access control between projects. Two teams share a feature that a third cannot see, and a revoked permission is
//! refused on every node within seconds, under load.

use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_client::{Client, ReadError, ReadOptions, Rows, ValueStatus};
use stoa_env::{Clock, JoinSet, QuicTransport, RealClock};
use stoa_protocol::ErrorCode;
use stoa_tests::command::{Finished, command, finish};
use stoa_tests::start;

use crate::PROGRAM;

/// How long a revoked permission may still work.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(5);

const CATALOG: &str = "kind: project
name: crm
access: {owners: [crm_owner], readers: [crm_reader], audit_reads: 1}
---
kind: project
name: shop
access: {owners: [shop_owner], readers: [ranker]}
---
kind: entity
name: customer
keys: [{name: customer_id, type: Int64}]
---
kind: feature_group
project: crm
name: profile
version: 1
entity: customer
event_time: none
features:
  - {name: age, type: Int32, description: Years}
  - {name: income, type: Int32}
---
kind: grant
project: crm
group: profile@1
features: [age]
to: shop
---
kind: feature_view
project: shop
name: rank
version: 1
entities: [customer]
features: [{group: crm/profile@1, feature: age}]
";

/// Runs the CLI as the principal `who`.
async fn stoa(cluster: &LocalCluster, who: &str, args: &[&str]) -> anyhow::Result<Finished> {
    let mut command = command(cluster, ZONES[0], args);
    command.env("STOA_PRINCIPAL", who);
    finish(command).await
}

async fn forbidden(cluster: &LocalCluster, who: &str, args: &[&str]) -> anyhow::Result<()> {
    let finished = stoa(cluster, who, args).await?;
    let is_refused = finished.code == Some(1) && finished.err.contains("Forbidden");
    ensure!(is_refused, "{who} may stoa {}: {:?}\n{}\n{}", args.join(" "), finished.code, finished.out, finished.err);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_granted_features_are_read_and_a_revocation_applies_within_seconds() -> anyhow::Result<()> {
    let cluster = start("two_teams", PROGRAM, 4).await?;
    std::fs::write(cluster.dir().join("catalog.yaml"), CATALOG)?;
    std::fs::write(cluster.dir().join("rows.csv"), "customer_id,age,income\n1,33,40000\n2,44,50000\n")?;
    for who in ["crm_owner", "crm_reader", "shop_owner", "ranker", "stranger"] {
        stoa(&cluster, "admin", &["certificate", who]).await?.succeeded()?;
    }
    stoa(&cluster, "admin", &["apply", "catalog.yaml"]).await?.succeeded()?;

    let load = ["load", "crm/profile@1", "rows.csv"];
    for who in ["crm_reader", "stranger", "admin"] {
        forbidden(&cluster, who, &load).await?;
    }
    stoa(&cluster, "crm_owner", &load).await?.succeeded()?;

    let get = ["get", "shop/rank@1", "customer_id=1", "--json"];
    for who in ["stranger", "crm_reader", "crm_owner"] {
        forbidden(&cluster, who, &get).await?;
    }
    let read = stoa(&cluster, "ranker", &get).await?.succeeded()?;
    ensure!(read.out.contains("33"), "{}", read.out);
    for (who, wanted) in
        [("stranger", &[][..]), ("ranker", &["crm/profile@1.age"]), ("crm_reader", &["crm/profile@1.age"])]
    {
        let found =
            stoa(&cluster, who, &["search", "age", "--kind", "feature", "--json"]).await?.succeeded()?.json()?;
        let names = found.as_array().context("a list")?.iter().map(|found| found["name"].as_str().unwrap_or_default());
        ensure!(names.eq(wanted.iter().copied()), "{who} finds {found}");
    }
    let listed = stoa(&cluster, "stranger", &["list"]).await?.succeeded()?.out;
    ensure!(!listed.contains("profile") && !listed.contains("rank"), "{listed}");
    let described = stoa(&cluster, "ranker", &["describe", "crm/profile@1"]).await?.succeeded()?.out;
    ensure!(described.contains("age") && !described.contains("income"), "{described}");
    forbidden(&cluster, "stranger", &["describe", "crm/profile@1"]).await?;
    forbidden(&cluster, "shop_owner", &["drop", "grant", "crm/profile@1", "--to", "shop"]).await?;

    keys(&cluster).await?;
    quotas(&cluster).await?;
    revoke(&cluster).await?;
    audit(&cluster).await
}

/// The audit log records changes and denials, and `audit verify` detects tampering.
async fn audit(cluster: &LocalCluster) -> anyhow::Result<()> {
    forbidden(cluster, "crm_owner", &["audit", "export"]).await?;
    let export = stoa(cluster, "admin", &["audit", "export"]).await?.succeeded()?.out;
    let has = |parts: &[&str]| export.lines().any(|line| parts.iter().all(|part| line.contains(part)));
    ensure!(has(&["\"who\":\"shop_owner\"", "\"what\":\"change\"", "readers: [ranker]", "project shop"]), "{export}");
    ensure!(has(&["\"who\":\"stranger\"", "\"what\":\"refused\""]), "{export}");
    ensure!(has(&["\"what\":\"key\"", "\"role\":\"reader\""]), "{export}");
    ensure!(has(&["\"who\":\"ranker\"", "\"what\":\"read\"", "crm/profile@1"]), "{export}");
    stoa(cluster, "admin", &["audit", "verify"]).await?.succeeded()?;
    // Only a gap can be detected, so the removed record must be neither the first nor the last of its node's chain.
    let records: Vec<serde_json::Value> = export.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let chains = Vec::from_iter(records.iter().map(|record| (&record["node"], &record["chain"])));
    let is_inner = |&at: &usize| chains[..at].contains(&chains[at]) && chains[at + 1..].contains(&chains[at]);
    let inner = (3..chains.len()).find(is_inner).expect("a chain has three records");
    for (name, changed, code) in [
        ("intact", export.clone(), 0),
        ("changed", export.replacen("shop_owner", "crm_owner", 1), 1),
        (
            "shorter",
            export.lines().enumerate().filter(|(at, _)| *at != inner).map(|(_, line)| format!("{line}\n")).collect(),
            1,
        ),
    ] {
        std::fs::write(cluster.dir().join(name), changed)?;
        let finished = stoa(cluster, "admin", &["audit", "verify", name]).await?;
        ensure!(finished.code == Some(code), "{name}: {finished:?}");
    }
    Ok(())
}

const LAB: &str = "kind: project
name: lab
access: {owners: [lab]}
quota: {requests_per_s: 5}
---
kind: feature_group
project: lab
name: trial
version: 1
entity: customer
event_time: none
features: [{name: score, type: Int32}]
---
kind: feature_view
project: lab
name: trial
version: 1
entities: [customer]
features: [{group: lab/trial@1, feature: score}]
";

/// A project that exceeds its quota is throttled and cannot raise the quota. Other projects are not affected.
async fn quotas(cluster: &LocalCluster) -> anyhow::Result<()> {
    std::fs::write(cluster.dir().join("lab.yaml"), LAB)?;
    stoa(cluster, "admin", &["certificate", "lab"]).await?.succeeded()?;
    stoa(cluster, "admin", &["apply", "lab.yaml"]).await?.succeeded()?;
    std::fs::write(cluster.dir().join("more.yaml"), LAB.replace("requests_per_s: 5", "requests_per_s: 500"))?;
    forbidden(cluster, "lab", &["apply", "more.yaml"]).await?;
    let rows: String = (1..=200).map(|id| format!("{id},{id}\n")).collect();
    std::fs::write(cluster.dir().join("trial.csv"), format!("customer_id,score\n{rows}"))?;
    let slow = ["load", "lab/trial@1", "trial.csv", "--rows-per-batch", "5"];
    stoa(cluster, "lab", &slow).await?.succeeded()?;
    let mut unanswered = Vec::new();
    for (who, project, view) in [("lab", "lab", "lab/trial@1"), ("ranker", "shop", "shop/rank@1")] {
        let credentials = stoa_client::credentials(cluster.certs(), who)?;
        let view = Client::connect(cluster.seeds().to_vec(), ZONES[0], project, credentials).await?.view(view).await?;
        let mut rows = Rows::new(&["customer_id"]);
        rows.push(&[1_i64.into()])?;
        let deadline = if who == "lab" { Duration::from_millis(20) } else { Duration::from_secs(5) };
        let options = ReadOptions { deadline, ..ReadOptions::default() };
        let mut without = 0;
        for _ in 0..60 {
            let answer = view.get(&rows, &options).await?;
            without += u32::from(answer.columns().any(|column| column.status(0) == ValueStatus::Unavailable));
        }
        unanswered.push(without);
    }
    ensure!(unanswered[0] > 20 && unanswered[1] == 0, "{unanswered:?}");
    let status = stoa(cluster, "admin", &["status", "--json", "--wait", "50"]).await?.succeeded()?.json()?;
    let lab = &status["quotas"][0];
    let foreign = stoa(cluster, "stranger", &["status", "--json", "--wait", "50"]).await?.succeeded()?.json()?;
    ensure!(foreign["quotas"].as_array().is_some_and(Vec::is_empty), "{foreign}");
    ensure!(lab["project"] == "lab" && lab["refused"].as_u64() > Some(0), "{status}");
    let shown = stoa(cluster, "admin", &["status", "--wait", "50"]).await?.succeeded()?.out;
    ensure!(shown.contains("project with a quota") && shown.contains("of 5"), "{shown}");
    Ok(())
}

/// An API key has the permissions of its role in its project until it is deleted.
async fn keys(cluster: &LocalCluster) -> anyhow::Result<()> {
    let create = ["key", "create", "model", "--project", "shop", "--role", "reader"];
    forbidden(cluster, "ranker", &create).await?;
    let key = stoa(cluster, "shop_owner", &create).await?.succeeded()?.out.trim().to_owned();
    let with_key = async |args: &[&str]| {
        let mut command = command(cluster, ZONES[0], args);
        command.env("STOA_API_KEY", &key).env("STOA_PRINCIPAL", "stranger");
        finish(command).await
    };
    let get = ["get", "shop/rank@1", "customer_id=2", "--json"];
    let read = with_key(&get).await?.succeeded()?;
    ensure!(read.out.contains("44"), "{}", read.out);
    let written = with_key(&["delete", "crm/profile@1", "customer_id=1"]).await?;
    ensure!(written.code == Some(1) && written.err.contains("Forbidden"), "{}", written.err);
    let list = stoa(cluster, "shop_owner", &["key", "list", "--project", "shop"]).await?.succeeded()?.out;
    ensure!(list.contains("model") && !list.contains(&key), "{list}");
    stoa(cluster, "shop_owner", &["key", "delete", "model", "--project", "shop"]).await?.succeeded()?;
    let finished = with_key(&get).await?;
    ensure!(finished.code == Some(1) && finished.err.contains("unknown API key"), "{}", finished.err);
    Ok(())
}

/// Revokes the ranker's permission while it reads from all nodes.
async fn revoke(cluster: &LocalCluster) -> anyhow::Result<()> {
    let mut readers = JoinSet::new();
    for (seed, zone) in cluster.seeds().iter().zip(ZONES) {
        let credentials = stoa_client::credentials(cluster.certs(), "ranker")?;
        let client = Client::connect(vec![*seed], zone, "shop", credentials).await?;
        readers.spawn(read_until_refused(client));
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let without = CATALOG.replace("readers: [ranker]", "readers: []");
    std::fs::write(cluster.dir().join("catalog.yaml"), without)?;
    stoa(cluster, "shop_owner", &["apply", "catalog.yaml"]).await?.succeeded()?;
    let revoked = RealClock.boot();
    while let Some(reader) = readers.join_next().await {
        let reads = reader??;
        ensure!(reads > 10, "{reads} reads are no load");
        let after = RealClock.boot().since(revoked);
        ensure!(after < REVOCATION_DELAY_MAX, "the permission worked for {after:?} after it was revoked");
    }
    Ok(())
}

/// Returns the number of reads before the first denial.
async fn read_until_refused(client: Client<QuicTransport>) -> anyhow::Result<u32> {
    let view = client.view("shop/rank@1").await?;
    let mut rows = Rows::new(&["customer_id"]);
    rows.push(&[1_i64.into()])?;
    let options = ReadOptions { deadline: Duration::from_secs(1), ..ReadOptions::default() };
    let start = RealClock.boot();
    for reads in 0.. {
        ensure!(RealClock.boot().since(start) < 4 * REVOCATION_DELAY_MAX, "it was never refused");
        match view.get(&rows, &options).await {
            Ok(_) => {}
            Err(ReadError::Rejected { error, .. }) if error.code == ErrorCode::Forbidden => return Ok(reads),
            Err(error) => return Err(error.into()),
        }
    }
    unreachable!("it reads for ever")
}
