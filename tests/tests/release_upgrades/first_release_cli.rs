//! The CLI of the first release, which predates partition splits, against a current cluster.

use std::time::Duration;

use anyhow::ensure;
use stoa_tests::command::run;
use stoa_tests::items::{VIEW, note, position, rows, writer};
use stoa_tests::skip_upgrade;
use stoa_tests::wait::LIMIT;

use crate::client::repartitions::{ITEMS, in_use, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cli_of_the_first_release_reads_while_partitions_split() -> anyhow::Result<()> {
    let Some(released) = std::env::var_os("STOA_TEST_RELEASED") else {
        return skip_upgrade();
    };
    let (mut cluster, client) = start("repartitions_released", 1, "").await?;
    position(&client, &writer(&client).await?.write_rows(&rows(0..ITEMS, 7)).await?)?;
    cluster.set_program(released);
    let split = client.split(in_use(&client).await?[0], LIMIT).await?;
    let mut has_switched = [false; 2];
    while !has_switched[0] {
        let shown = run(&cluster, &["get", VIEW, "item_id=1,2,3,4,5,6"]).await?.succeeded()?.out;
        ensure!((1..=6).all(|item| shown.contains(&note(item, 7))), "{shown}");
        has_switched =
            [has_switched[1], client.repartitions().await?.iter().any(|of| of.id == split.id && of.has_switched())];
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
