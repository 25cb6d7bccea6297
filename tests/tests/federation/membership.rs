//! Three clusters under one catalog: joining, isolation, outages and leaving.

use std::fmt::Debug;

use anyhow::{Context, ensure};
use stoa::local_cluster::LocalCluster;
use stoa_env::{Clock, Credentials, JoinSet, RealClock};
use stoa_protocol::failover::{FailoverCommand, Takeover};
use stoa_protocol::federation::{FeatureSet, FederationCommand, SyncRequest};
use stoa_protocol::message::Caller;
use stoa_protocol::stored_rows::StoredRows;
use stoa_protocol::{MapVersion, Wire};
use stoa_tests::command::run;
use stoa_tests::federation::{
    Client, READ_ITEMS, Readers, apply, grant, join, project, start, streaming, synchronized, try_apply, units, view,
    write,
};
use stoa_tests::items::rows;
use stoa_tests::replicas::equal_digests;
use stoa_tests::stored::{administrator, stored};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

pub const BOTH: [&str; 2] = ["units", "note"];

pub fn fails<V, E: Debug>(result: Result<V, E>, text: &str) -> anyhow::Result<()> {
    let error = format!("{:?}", result.err().with_context(|| format!("expected an error with {text:?}"))?);
    ensure!(error.contains(text), "expected {text:?} in: {error}");
    Ok(())
}

async fn create_key(cluster: &LocalCluster, project: &str) -> anyhow::Result<Caller> {
    let created =
        run(cluster, &["key", "create", "reader", "--project", project, "--role", "reader"]).await?.succeeded()?;
    let key = created.out.split_whitespace().find(|word| word.starts_with("stoa_")).context("no key was printed")?;
    Ok(Caller { project: String::new(), principal: key.to_owned() })
}

async fn fill(client: &Client, project: &str, units: i64) -> anyhow::Result<()> {
    let client = client.for_project(project).await?;
    write(&client, project, &BOTH, &rows(READ_ITEMS, units)).await?;
    equal_digests(&client).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_clusters_share_a_catalog_and_fail_independently() -> anyhow::Result<()> {
    let (home, ranking, people) =
        tokio::try_join!(start("home", PROGRAM, 1), start("ranking", PROGRAM, 2), start("people", PROGRAM, 1))?;
    // One member brings a project with rows and a key.
    apply(&ranking, &[project("shop", "")]).await?;
    fill(&ranking.client("a").await?, "shop", 1).await?;
    let key = create_key(&ranking, "shop").await?;
    let plan = join(&home, &ranking, &[]).await?;
    ensure!(
        plan.code == Some(1) && plan.printed("define group shop/item_stock@1") && plan.printed("--yes"),
        "{plan:?}"
    );
    for member in [&ranking, &people] {
        join(&home, member, &["--yes"]).await?.succeeded()?;
    }
    let definitions = [
        project("ads", ""),
        project("shop", "cluster: ranking"),
        project("crm", "cluster: people"),
        project("secret", "cluster: people"),
        grant("crm", "units", "shop"),
        view("shop", "shared", "crm", &["units"]),
    ];
    apply(&home, &definitions).await?;
    let client = home.client("a").await?;
    for (project, units) in [("ads", 2), ("crm", 3), ("secret", 4)] {
        fill(&client, project, units).await?;
    }
    let with_key = client.on_behalf(key.clone());
    ensure!(units(&with_key.view("shop/item@1").await?).await? == [1; 10]);
    let shared = with_key.view("shop/shared@1").await?;
    until("mirrored rows", async || units(&shared).await).await?;
    streaming(&ranking.client("a").await?).await?;
    fails(write(&client, "shop", &BOTH, &rows(READ_ITEMS, 9)).await, "is in cluster ranking")?;
    fails(try_apply(&ranking, &[project("local", "")]).await?.succeeded(), "make this change in cluster home")?;

    members_are_isolated(&home, &ranking, &client, &key).await.context("isolation")?;
    let mut clusters = [home, ranking, people];
    outages_stay_local(&mut clusters, &client).await.context("outages")?;
    let [mut home, mut ranking, people] = clusters;
    a_member_restarts_without_home(&mut home, &mut ranking, &client, &key).await.context("without home")?;
    a_member_leaves(&home, &people).await.context("leaving")
}

/// Every project is open, and still the certificates of `ranking` reach only what was granted to it.
async fn members_are_isolated(
    home_cluster: &LocalCluster,
    ranking: &LocalCluster,
    client: &Client,
    key: &Caller,
) -> anyhow::Result<()> {
    let [home, _, people] = &client.federation().await?.clusters[..] else { anyhow::bail!("expected three clusters") };
    let admin = administrator(ranking.seeds(), &ranking.certs()).await?;
    fails(client.for_cluster(people).await?.federate(&FederationCommand::Leave).await, "only admin")?;
    fails(admin.for_cluster(people).await, "Untrusted")?;
    fails(admin.for_cluster(home).await, "Untrusted")?;
    fails(client.for_cluster(people).await?.on_behalf(key.clone()).list().await, "unknown API key")?;
    let with_key = home_cluster.client("a").await?.on_behalf(key.clone());
    fails(with_key.for_project("crm").await, "valid only in")?;
    fails(stored(&admin, "crm/item_stock@1").await, "is in cluster people")?;
    fails(write(&admin, "crm", &BOTH, &rows(READ_ITEMS, 9)).await, "is in cluster people")?;
    let mirror = admin.group("crm/item_stock@1").await?.definition().clone();
    let absent = StoredRows::absent(&mirror, &[&stoa_tests::items::key(&mirror, 0)?])?;
    fails(admin.replace_rows(&mirror, &absent).await, "only the writer of a mirror")?;

    let file = |name: &str| ranking.certs().join(name);
    let credentials =
        Credentials::from_pem_files(&file("ca.pem"), &file("node-1.pem"), &file("node-1.key"), RealClock.wall())?;
    let node = Client::connect(ranking.seeds(), "a", "", credentials).await?;
    let (at_people, at_home) = (node.for_cluster(people).await?, node.for_cluster(home).await?);
    let acting =
        |project: String, principal: &str| at_people.on_behalf(Caller { project, principal: principal.into() });
    let secret = client.view("secret/item@1").await?.fetch_definition().await?;
    fails(units(&at_people.view_of(&secret)?).await, "cluster ranking may not")?;
    fails(acting(String::new(), "admin").list().await, "not valid in other clusters")?;
    fails(at_people.scan_stored("secret/item_stock@1").await, "cluster ranking may not")?;
    fails(write(&at_people, "crm", &BOTH, &rows(READ_ITEMS, 9)).await, "cluster ranking may not")?;
    fails(stored(&acting(FeatureSet::ALL.fingerprint(), ""), "crm/item_stock@1").await, "same grants")?;
    let takeover = FailoverCommand::TakeOver(Takeover::new("crm", "ranking", 1 << 50));
    fails(at_home.failover(&takeover).await, "cluster ranking may not")?;
    fails(at_home.training_records(Some("ads"), LIMIT).await, "cluster ranking may not")?;
    fails(at_home.export_catalog(None).await, "cluster ranking may not")?;
    fails(at_home.federate(&FederationCommand::RemoveCluster("people".into())).await, "cluster ranking may not")?;

    let has = |bytes: &[u8], text: &str| String::from_utf8_lossy(bytes).contains(text);
    let granted = acting(FeatureSet { all: false, positions: vec![0] }.fingerprint(), "");
    let page = granted.scan_stored("crm/item_stock@1").await?.next().await?.context("the scan is empty")?;
    ensure!(page.rows.count() == 10 && !has(&page.to_bytes(), "was written"));
    let change = granted.changes("crm/item_stock@1", stoa_client::After::Start).await?.next(LIMIT).await?;
    ensure!(matches!(change, Some(stoa_client::Change::Batch { batch, .. }) if batch.rows.columns().len() == 1));
    let everything = SyncRequest { known: MapVersion(0), page: None, report: None };
    let share = at_home.sync_page(&everything).await?.changes;
    ensure!(has(&share, "shared") && !has(&share, "secret"));
    fails(at_people.sync_page(&everything).await, "cluster ranking may not")
}

async fn outages_stay_local(clusters: &mut [LocalCluster; 3], client: &Client) -> anyhow::Result<()> {
    for (at, victim) in ["ads", "shop", "crm"].into_iter().enumerate() {
        let mut views = Vec::new();
        for name in ["ads/item@1", "shop/item@1", "shop/shared@1", "crm/item@1"] {
            if !name.starts_with(victim) {
                views.push(client.view(name).await?);
            }
        }
        let (mut readers, cluster) = (Readers::start(&views), &mut clusters[at]);
        // The clusters share this machine's cores, so the victim is overloaded by stopping it under a backlog.
        let (flooded, mut flood) = (client.view(&format!("{victim}/item@1")).await?, JoinSet::new());
        cluster.nodes().into_iter().try_for_each(|node| cluster.pause(node))?;
        for view in std::iter::repeat_n(flooded.clone(), 1_000) {
            flood.spawn(async move { units(&view).await.is_err() });
        }
        while !flood.join_next().await.context("the paused cluster responded")?? {}
        readers.check(&format!("while {victim} was overloaded")).await?;
        drop(flood);
        cluster.kill(&cluster.nodes()).await?;
        readers.check(&format!("while {victim} was down")).await?;
        cluster.start_all(LIMIT).await?;
        until("the restarted cluster", async || units(&flooded).await).await?;
        readers.check(&format!("after {victim} restarted")).await?;
    }
    Ok(())
}

async fn a_member_restarts_without_home(
    home: &mut LocalCluster,
    ranking: &mut LocalCluster,
    client: &Client,
    key: &Caller,
) -> anyhow::Result<()> {
    home.kill(&home.nodes()).await?;
    let killed = RealClock.boot();
    ranking.kill(&ranking.nodes()).await?;
    ranking.start_all(LIMIT).await?;
    until("a write through the old client", async || fill(client, "shop", 5).await).await?;
    fill(client, "crm", 6).await?;
    let local = ranking.client("a").await?;
    let view = local.on_behalf(key.clone()).view("shop/shared@1").await?;
    until("new mirrored rows", async || Some(units(&view).await?).filter(|units| *units == [6; 10]).context("old"))
        .await?;
    let down_us = RealClock.boot().since(killed).as_micros() as i64;
    let status = local.federation().await?;
    ensure!(status.member("ranking").is_some_and(|own| own.age_us > Some(down_us / 2)), "{:?}", status.members);

    run(ranking, &["federation", "deny", "key:shop/reader"]).await?.succeeded()?;
    until("a denied read", async || fails(units(&view).await, "has blocked")).await?;
    run(ranking, &["federation", "allow", "key:shop/reader"]).await?.succeeded()?;
    until("an allowed read", async || units(&view).await).await?;
    ensure!(run(ranking, &["audit", "export"]).await?.printed(r#""denied":"key:shop/reader""#));

    home.start_all(LIMIT).await?;
    until("a deleted key", async || run(home, &["key", "delete", "reader", "--project", "shop"]).await?.succeeded())
        .await?;
    synchronized(home).await?;
    fails(units(&view).await, "unknown API key")
}

async fn a_member_leaves(home: &LocalCluster, people: &LocalCluster) -> anyhow::Result<()> {
    let (leave, client) = (["federation", "leave", "people", "--yes"], home.client("a").await?);
    fails(run(home, &leave).await?.succeeded(), "grant of crm/item_stock@1")?;
    let (ranking, own) = (client.for_project("shop").await?, people.client("a").await?);
    ensure!(own.consumers("crm/item_stock@1").await?.len() == 1);
    run(home, &["drop", "view", "shop/shared@1", "--yes"]).await?.succeeded()?;
    run(home, &["drop", "grant", "crm/item_stock@1", "--to", "shop"]).await?.succeeded()?;
    synchronized(home).await?;
    fails(ranking.group("crm/item_stock@1").await, "NotFound")?;
    ensure!(own.consumers("crm/item_stock@1").await?.is_empty());

    let entry = client.federation().await?.clusters.pop().context("no clusters")?;
    run(home, &leave).await?.succeeded()?;
    fails(client.view("crm/item@1").await, "NotFound")?;
    until("a refused certificate", async || fails(home.client("a").await?.for_cluster(&entry).await, "Untrusted"))
        .await?;
    ensure!(units(&own.view("crm/item@1").await?).await? == [6; 10]);
    apply(people, &[project("ads", "")]).await?;
    fails(join(home, people, &["--yes"]).await?.succeeded(), "project ads exists in both")?;
    ensure!(own.federation().await?.name.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_home_and_a_lost_member_are_replaced_from_backups() -> anyhow::Result<()> {
    let (mut home, mut member) = tokio::try_join!(start("home", PROGRAM, 1), start("ranking", PROGRAM, 1))?;
    join(&home, &member, &["--yes"]).await?.succeeded()?;
    let shared = [grant("ads", "units", "shop"), view("shop", "shared", "ads", &["units"])];
    apply(&home, &[[project("ads", ""), project("shop", "cluster: ranking")], shared].concat()).await?;
    for project in ["ads", "shop"] {
        fill(&home.client("a").await?, project, 1).await?;
    }
    streaming(&member.client("a").await?).await?;
    for (lost, round) in [("home", 2), ("ranking", 3)] {
        let (old, new) = (if lost == "home" { &mut home } else { &mut member }, start(lost, PROGRAM, 1).await?);
        run(old, &["backup", &new.dir().join("saved").display().to_string()]).await?.succeeded()?;
        old.stop().await;
        until("a restore", async || run(&new, &["restore", "saved"]).await?.succeeded()).await?;
        *old = new;
        fails(join(&home, &member, &["--yes"]).await?.succeeded(), "--replace")?;
        join(&home, &member, &["--yes", "--replace"]).await?.succeeded()?;
        // The home cluster's backup has only the definition of this group, which must not replace its rows.
        let saved = home.dir().join("saved").display().to_string();
        run(&member, &["restore", &saved, "--group", "shop/item_stock@1", "--overwrite"]).await?.succeeded()?;
        let client = home.client("a").await?;
        ensure!(units(&client.view("shop/item@1").await?).await? == [1; 10]);
        fill(&client, "ads", round).await?;
        let view = client.view("shop/shared@1").await?;
        until("mirrored rows", async || Some(units(&view).await?).filter(|of| *of == [round; 10]).context("old"))
            .await?;
    }
    Ok(())
}

/// Follows the documented steps, with restarts instead of waiting for the nodes to reload their files.
async fn rotate_ca(cluster: &mut LocalCluster, other: &LocalCluster) -> anyhow::Result<()> {
    let (new, ca) = (cluster.dir().join("new-certs"), cluster.certs().join("ca.pem"));
    for node in cluster.nodes() {
        stoa::certs::ensure_local(&new, Some(node), &["admin", "app"], RealClock.wall())?;
        let config = cluster.config(node)?;
        std::fs::write(config, std::fs::read_to_string(config)?.replace("create: true", "create: false"))?;
    }
    cluster.kill(&cluster.nodes()).await?;
    std::fs::write(&ca, [std::fs::read(&ca)?, std::fs::read(new.join("ca.pem"))?].concat())?;
    cluster.start_all(LIMIT).await?;
    let (client, name) = (other.client("a").await?, cluster.options().name.clone());
    until("a published CA", async || {
        let known = client.federation().await?.clusters;
        known.iter().find(|of| of.name == name && of.contact.authorities.len() == 2).map(drop).context("not yet")
    })
    .await?;
    cluster.kill(&cluster.nodes()).await?;
    std::fs::remove_dir_all(cluster.certs())?;
    std::fs::rename(new, cluster.certs())?;
    cluster.start_all(LIMIT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_learn_each_others_new_cas() -> anyhow::Result<()> {
    let (mut home, mut member) = tokio::try_join!(start("home", PROGRAM, 1), start("ranking", PROGRAM, 1))?;
    join(&home, &member, &["--yes"]).await?.succeeded()?;
    rotate_ca(&mut home, &member).await?;
    rotate_ca(&mut member, &home).await?;
    apply(&home, &[project("shop", "cluster: ranking")]).await?;
    fill(&home.client("a").await?, "shop", 1).await
}
