//! A federation whose home cluster has a newer release than its member.

use anyhow::ensure;
use stoa_tests::command::run;
use stoa_tests::federation::{join, project, start, try_apply};
use stoa_tests::items::GROUP;
use stoa_tests::replicas::at_latest_version;
use stoa_tests::skip_release;
use stoa_tests::wait::until;

use crate::PROGRAM;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_not_upgraded_from_636266f1_keeps_synchronizing() -> anyhow::Result<()> {
    let Ok(released) = std::env::var("STOA_TEST_RELEASED_V13") else {
        return skip_release("STOA_TEST_RELEASED_V13", "636266f1");
    };
    let (home, member) = tokio::try_join!(start("home", PROGRAM, 1), start("ranking", &released, 1))?;
    at_latest_version(&home.client("a").await?).await?;
    join(&home, &member, &["--yes"]).await?.succeeded()?;
    let shop = project("shop", "cluster: ranking, documentation: 'https://wiki.example/shop'");
    try_apply(&home, &[shop]).await?.succeeded()?;
    let client = member.client("a").await?;
    until("the feature group in the member, and a warning at home", async || {
        client.group(GROUP).await?;
        let status = run(&home, &["federation", "status"]).await?.out;
        ensure!(status.contains("are not synchronized; upgrade it"), "{status}");
        Ok(())
    })
    .await
}
