//! `stoa describe` shows a definition's row count, freshness, null shares and readers, as far as the caller may see
//! them.

use anyhow::ensure;
use serde_json::json;
use stoa_tests::command::run;
use stoa_tests::start;
use stoa_tests::wait::until;

use crate::PROGRAM;

const CATALOG: &str = "
{kind: project, name: crm, access: {owners: [admin]}}
---
{kind: project, name: shop, access: {readers: [app]}}
---
{kind: entity, name: customer, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: crm, name: profile, version: 1, entity: customer, event_time: at, freshness: 15m,
 deprecated: {on: 2027-03-01, use: crm/profile@2}, features: [{name: age, type: Int32}, {name: income, type: Int32, personal: true}]}
---
{kind: grant, project: crm, group: profile@1, features: [age], to: shop}
---
{kind: feature_view, project: shop, name: rank, version: 1, entities: [customer], features: [{group: crm/profile@1, feature: age}]}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_sees_rows_nulls_and_who_still_reads_also_with_a_node_down() -> anyhow::Result<()> {
    let mut cluster = start("live_facts", PROGRAM, 4).await?;
    let row = |id: u32| format!("{id},2026-01-{:02}T00:00:00Z,{},\n", id % 20 + 1, if id < 25 { "" } else { "40" });
    std::fs::write(
        cluster.dir().join("rows.csv"),
        format!("id,at,age,income\n{}", (0..100).map(row).collect::<String>()),
    )?;
    std::fs::write(cluster.dir().join("catalog.yaml"), CATALOG)?;
    run(&cluster, &["apply", "catalog.yaml"]).await?.succeeded()?;
    run(&cluster, &["load", "crm/profile@1", "rows.csv"]).await?.succeeded()?;
    run(&cluster, &["get", "shop/rank@1", "id=1", "--principal", "app"]).await?.succeeded()?;

    let shown = until("all rows are counted", async || {
        let shown = run(&cluster, &["describe", "crm/profile@1"]).await?.succeeded()?.out;
        ensure!(shown.contains("rows         100\n"), "{shown}");
        Ok(shown)
    });
    let shown = shown.await?;
    let read_by = "read by      app through shop/rank@1";
    for part in ["25.0 %", "100.0 %", "newest event 2026-01-20", "target 15m, not met", "ends on 2027-03-01", read_by] {
        ensure!(shown.contains(part), "no {part:?} in\n{shown}");
    }
    let of_view = run(&cluster, &["describe", "shop/rank@1"]).await?.succeeded()?.out;
    ensure!(of_view.contains(read_by), "{of_view}");
    let granted = run(&cluster, &["describe", "crm/profile@1", "--principal", "app"]).await?.succeeded()?.out;
    ensure!(granted.contains("25.0 %") && granted.contains("ends on"), "{granted}");
    ensure!(["income", "100.0 %", "read by"].iter().all(|hidden| !granted.contains(hidden)), "{granted}");

    cluster.kill(&[2]).await?;
    until("other replicas tell of the rows", async || {
        let found = run(&cluster, &["describe", "crm/profile@1", "--json"]).await?.succeeded()?.json()?;
        ensure!(
            found["rows"] == 100 && found["nodes_missing"] == json!([2]) && found["last_write_us"].is_i64(),
            "{found}"
        );
        ensure!(found["features"][0]["null_share"] == 0.25 && found["fresh"] == false, "{found}");
        Ok(())
    })
    .await
}
