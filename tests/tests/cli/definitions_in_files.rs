//! Definitions in files: `plan` shows the changes, `apply` is atomic, and applying an export changes nothing. `search`
//! finds the definitions, and `lineage` traces them from source to model.

use std::path::Path;

use anyhow::ensure;
use serde_json::Value;
use stoa::local_cluster::LocalCluster;
use stoa_tests::command::{Finished, run};
use stoa_tests::start;

use crate::PROGRAM;

const PROJECT: &str = "kind: project\nname: shop\nowner: team-shop\n";
const ENTITY: &str = "kind: entity\nname: user\nkeys: [{name: user_id, type: Int64}]\n";
const GROUP: &str = "kind: feature_group
project: shop
name: baskets
version: 1
entity: user
owner: team-checkout
tags: [web]
sources: [\"kafka:orders\"]
features:
  - {name: basket_size, type: Int32, description: \"Articles in a basket\"}
  - {name: basket_value, type: Float32, tags: [money]}
";
const VIEW: &str = "kind: feature_view
project: shop
name: rank
version: 1
models: [ranker@3]
entities: [user]
features:
  - {group: shop/baskets@1, feature: basket_size}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn definitions_are_planned_applied_exported_searched_and_traced() -> anyhow::Result<()> {
    let cluster = start("definitions_in_files", PROGRAM, 2).await?;
    let dir = cluster.dir().join("defined");
    let put = |name: &str, text: &str| -> anyhow::Result<()> {
        let path = dir.join(name);
        std::fs::create_dir_all(path.parent().unwrap_or(Path::new("")))?;
        Ok(std::fs::write(path, text)?)
    };
    put("all.yaml", &format!("{PROJECT}---\n{ENTITY}"))?;
    put("shop/baskets.yaml", GROUP)?;
    put("shop/rank.yml", VIEW)?;

    let planned = expect(&cluster, &["plan", "defined", "--check"], 3).await?;
    ensure!(planned.out.contains("+ group shop/baskets@1\n"), "{}", planned.out);
    ensure!(planned.out.ends_with("4 to create, 0 to change, 0 to delete; 0 unchanged\n"), "{}", planned.out);
    let applied = expect(&cluster, &["apply", "defined"], 0).await?;
    ensure!(applied.out.starts_with("4 defined, 0 unchanged; catalog version "), "{}", applied.out);
    expect(&cluster, &["plan", "defined", "--check"], 0).await?;

    // The export matches the catalog.
    expect(&cluster, &["export", "written"], 0).await?;
    let written = std::fs::read_to_string(cluster.dir().join("written/shop/groups/baskets@1.yaml"))?;
    ensure!(written.contains("owner: team-checkout\n"), "{written}");
    expect(&cluster, &["plan", "written", "--check", "--delete"], 0).await?;
    let again = expect(&cluster, &["apply", "written", "--delete", "--json"], 0).await?.json()?;
    ensure!(again["defined"] == 0 && again["deleted"] == 0 && again["unchanged"] == 4, "{again}");

    // A change is shown line by line. `--delete` removes definitions that no file has, unless something reads them.
    put("shop/baskets.yaml", &GROUP.replace("tags: [web]\n", "tags: [web, basket]\n"))?;
    let planned = expect(&cluster, &["plan", "defined"], 0).await?;
    ensure!(
        planned.out.contains("~ group shop/baskets@1\n    - tags: [web]\n    + tags: [web, basket]\n"),
        "{}",
        planned.out
    );
    std::fs::remove_file(dir.join("shop/baskets.yaml"))?;
    let refused = expect(&cluster, &["plan", "defined", "--delete"], 1).await?;
    ensure!(refused.err.contains("group shop/baskets@1 is read by views (shop/rank@1)"), "{}", refused.err);
    std::fs::remove_file(dir.join("shop/rank.yml"))?;
    let refused = expect(&cluster, &["apply", "defined", "--delete"], 1).await?;
    ensure!(refused.err.contains("view shop/rank@1 is read by models (ranker@3)"), "{}", refused.err);
    put("shop/wrong.yaml", &GROUP.replace("type: Int32", "type: Int31"))?;
    let refused = expect(&cluster, &["plan", "defined"], 1).await?;
    ensure!(refused.err.contains("shop/wrong.yaml:10:31: document 1, features[0].type"), "{}", refused.err);

    let found = expect(&cluster, &["search", "baskte size", "--json"], 0).await?.json()?;
    let first = &found[0];
    ensure!(first["name"] == "shop/baskets@1.basket_size" && first["owner"] == "team-checkout", "{found}");
    let money = expect(&cluster, &["search", "--tag", "money", "--json"], 0).await?.json()?;
    ensure!(money.as_array().is_some_and(|found| found.len() == 1), "{money}");
    let lineage = expect(&cluster, &["lineage", "shop/baskets@1.basket_size"], 0).await?.out;
    let wanted = "feature shop/baskets@1.basket_size is derived from:
  group shop/baskets@1
    source kafka:orders
feature shop/baskets@1.basket_size is read by:
  view shop/rank@1
    model ranker@3
";
    ensure!(lineage == wanted, "{lineage}");
    let lineage: Value = expect(&cluster, &["lineage", "shop/rank@1", "--json"], 0).await?.json()?;
    ensure!(lineage["below"][0]["to"] == "model ranker@3", "{lineage}");
    Ok(())
}

async fn expect(cluster: &LocalCluster, args: &[&str], code: i32) -> anyhow::Result<Finished> {
    let finished = run(cluster, args).await?;
    let Finished { code: found, out, err } = &finished;
    ensure!(*found == Some(code), "stoa {} ended with {found:?}, not {code}\n{out}\n{err}", args.join(" "));
    Ok(finished)
}
