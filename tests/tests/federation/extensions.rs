//! An extension field of definitions survives files, backups, restarts and a federation.

use anyhow::ensure;
use stoa::definitions::load_files_extended;
use stoa::local_cluster::LocalCluster;
use stoa_protocol::extension::options::Documentation;
use stoa_tests::command::run;
use stoa_tests::federation::{apply, join, project, start};
use stoa_tests::stored::administrator;
use stoa_tests::wait::LIMIT;

use crate::PROGRAM;

const FIRST: &str = "https://wiki.example/first?a=\"b\"#c\\d";
const SECOND: &str = "https://wiki.example/second";

/// A project, a feature group, a view and a source, all with this link.
fn shop(link: Option<&str>) -> [String; 1] {
    let source = "{kind: source, project: shop, name: stock, topic: stock, format: json, group: item_stock@1}";
    let field = link.map(|link| format!("documentation: '{link}', ")).unwrap_or_default();
    [format!("{}\n---\n{source}", project("shop", "")).replace("kind:", &format!("{field}kind:"))]
}

/// Exports the catalog into the cluster's `export` directory, and returns the links in those files.
async fn exported_links(cluster: &LocalCluster) -> anyhow::Result<Vec<String>> {
    run(cluster, &["export", "export"]).await?.succeeded()?;
    let all = load_files_extended(&[cluster.dir().join("export")])?.extensions;
    all.values().filter_map(|of| of.value::<Documentation>().transpose()).map(|link| Ok(link?.url)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_extension_survives_export_restore_restart_join_and_synchronization() -> anyhow::Result<()> {
    let (home, mut member) = tokio::try_join!(start("home", PROGRAM, 1), start("member", PROGRAM, 1))?;
    apply(&member, &shop(None)).await?;
    run(&member, &["backup", "without"]).await?.succeeded()?;
    apply(&member, &shop(Some(FIRST))).await?;
    run(&member, &["backup", "with"]).await?.succeeded()?;
    assert_eq!(exported_links(&member).await?, [FIRST; 4]);
    run(&member, &["plan", "export", "--delete", "--check"]).await?.succeeded()?;
    let audit = run(&member, &["audit", "export"]).await?.succeeded()?;
    ensure!(audit.printed("wiki.example/first"), "{audit:?}");

    run(&member, &["restore", "without", "--overwrite"]).await?.succeeded()?;
    let plan = run(&member, &["plan", "export"]).await?.succeeded()?;
    ensure!(plan.out.matches("+ documentation: ").count() == 4, "{plan:?}");
    run(&member, &["restore", "with", "--overwrite"]).await?.succeeded()?;
    member.kill(&member.nodes()).await?;
    member.start_all(LIMIT).await?;
    assert_eq!(exported_links(&member).await?, [FIRST; 4]);

    join(&home, &member, &["--yes"]).await?.succeeded()?;
    assert_eq!(exported_links(&home).await?, [FIRST; 4]);
    let client = administrator(member.seeds(), &member.certs()).await?;
    let view = client.view("shop/item@1").await?.fetch_definition().await?.view.id;
    apply(&home, &shop(Some(SECOND))).await?;
    assert_eq!(exported_links(&member).await?, [SECOND; 4]);
    apply(&home, &shop(None)).await?;
    assert_eq!(exported_links(&member).await?, [""; 0]);
    assert_eq!(client.view("shop/item@1").await?.fetch_definition().await?.view.id, view);
    Ok(())
}
