//! A federation whose clusters are upgraded one after the other.

use anyhow::ensure;
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_tests::federation::{READ_ITEMS, apply, grant, join, project, start, units, view, write};
use stoa_tests::items::rows;
use stoa_tests::replicas::at_latest_version;
use stoa_tests::wait::until;
use stoa_tests::{RELEASED_VARIABLE, skip_release};

use super::{at_released_version, restart};
use crate::PROGRAM;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_member_joins_and_is_upgraded() -> anyhow::Result<()> {
    let Ok(released) = std::env::var(RELEASED_VARIABLE) else { return skip_release() };
    let (home, mut member) = tokio::try_join!(start("home", PROGRAM, 1), start("ranking", &released, 1))?;
    at_latest_version(&home.client(ZONES[0]).await?).await?;
    at_released_version(&member).await?;
    join(&home, &member, &["--yes"]).await?.succeeded()?;
    exchange(&home, &member, 0).await?;
    for node in member.nodes() {
        restart(&mut member, node, PROGRAM).await?;
        exchange(&home, &member, node).await?;
    }
    at_latest_version(&member.client(ZONES[0]).await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_member_keeps_synchronizing_while_home_is_upgraded() -> anyhow::Result<()> {
    let Ok(released) = std::env::var(RELEASED_VARIABLE) else { return skip_release() };
    let (mut home, member) = tokio::try_join!(start("home", &released, 1), start("ranking", &released, 1))?;
    tokio::try_join!(at_released_version(&home), at_released_version(&member))?;
    join(&home, &member, &["--yes"]).await?.succeeded()?;
    exchange(&home, &member, 0).await?;
    for node in home.nodes() {
        restart(&mut home, node, PROGRAM).await?;
        exchange(&home, &member, node).await?;
    }
    at_latest_version(&home.client(ZONES[0]).await?).await?;
    exchange(&home, &member, 4).await
}

/// Each cluster writes the items of its own project, and reads those of the other through a new view of its mirror.
async fn exchange(home: &LocalCluster, member: &LocalCluster, round: u64) -> anyhow::Result<()> {
    let (name, written) = (format!("round{round}"), i64::try_from(round)? + 1);
    let documents = [
        project("shop", "cluster: home"),
        project("ads", "cluster: ranking"),
        grant("shop", "units", "ads"),
        grant("ads", "units", "shop"),
        view("ads", &name, "shop", &["units"]),
        view("shop", &name, "ads", &["units"]),
    ];
    apply(home, &documents).await?;
    for (writer, owner, reader, borrower) in [(home, "shop", member, "ads"), (member, "ads", home, "shop")] {
        write(&writer.client(ZONES[0]).await?, owner, &["units", "note"], &rows(READ_ITEMS, written)).await?;
        let client = reader.client(ZONES[0]).await?;
        until("the rows in the mirror", async || {
            let found = units(&client.view(&format!("{borrower}/{name}@1")).await?).await?;
            ensure!(found.iter().all(|units| *units == written), "{borrower} reads {found:?} in round {round}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
