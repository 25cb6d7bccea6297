//! The frozen Rust applications in `tests/compat` run against a cluster. Building them has already checked the API.

use stoa_tests::command::{finish, run};
use stoa_tests::{repository, start};

use crate::PROGRAM;

#[tokio::test]
async fn the_application_of_636266f1_runs_nodes_and_uses_them() -> anyhow::Result<()> {
    let cluster = start("frozen_program", env!("CARGO_BIN_EXE_consumer-636266f1"), 2).await?;
    assert!(run(&cluster, &["--version"]).await?.succeeded()?.printed("(frozen)"));
    let mut arguments = vec!["consume".to_owned(), cluster.certs().display().to_string()];
    arguments.extend(cluster.seeds().iter().map(ToString::to_string));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    assert_eq!(run(&cluster, &arguments).await?.succeeded()?.out, "ok\n");
    Ok(())
}

#[tokio::test]
async fn the_application_of_ff41a94d_uses_a_cluster() -> anyhow::Result<()> {
    let cluster = start("frozen_ff41a94d", PROGRAM, 2).await?;
    run(&cluster, &["apply", &repository("tests/compat/ff41a94d/shop.yaml").to_string_lossy()]).await?.succeeded()?;
    let mut consumer = tokio::process::Command::new(env!("CARGO_BIN_EXE_consumer-ff41a94d"));
    consumer.arg(cluster.certs()).args(cluster.seeds().iter().map(ToString::to_string)).kill_on_drop(true);
    assert_eq!(finish(consumer).await?.succeeded()?.out, "ok\n");
    Ok(())
}
