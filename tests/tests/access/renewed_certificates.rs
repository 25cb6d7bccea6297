//! Running clients and nodes report certificates that they cannot use, and recover once the files are renewed.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::certs::ensure_local;
use stoa::local_cluster::ZONES;
use stoa_client::{Client, ReadOptions, Rows, credentials};
use stoa_env::{Clock, RealClock};
use stoa_protocol::health::Cause;
use stoa_tests::items::{VIEW, define};
use stoa_tests::operator::healthy;
use stoa_tests::start;
use stoa_tests::wait::until;

use crate::PROGRAM;
use crate::faults::reporting::reported;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_reports_a_rejected_certificate_and_picks_up_the_renewed_one() -> anyhow::Result<()> {
    let mut cluster = start("renewed_certificates", PROGRAM, 1).await?;
    define(&cluster.client(ZONES[0]).await?).await?;
    let (certs, own, next) = (cluster.certs(), cluster.dir().join("own"), cluster.dir().join("next"));
    for node in cluster.nodes() {
        ensure_local(&next, Some(node), &["app"], RealClock.wall())?;
    }
    fs::create_dir(&own)?;
    fs::write(own.join("ca.pem"), [fs::read(certs.join("ca.pem"))?, fs::read(next.join("ca.pem"))?].concat())?;
    let files = ["client-app.pem", "client-app.key"];
    let install = || files.iter().try_for_each(|file| fs::copy(certs.join(file), own.join(file)).map(drop));
    install()?;
    let client = Client::connect(cluster.seeds(), ZONES[0], "shop", credentials(&own, "app")?).await?;
    let view = client.view(VIEW).await?;
    let mut rows = Rows::new(&["item_id"]);
    rows.push(&[1_i64.into()])?;
    let options = ReadOptions { deadline: Duration::from_secs(1), ..ReadOptions::default() };

    cluster.kill(&cluster.nodes()).await?;
    fs::remove_dir_all(&certs)?;
    fs::rename(&next, &certs)?;
    for node in cluster.nodes() {
        cluster.start_node(node)?;
    }
    until("a read that names the certificate", async || {
        let answer = view.get(&rows, &options).await?;
        let failure = answer.failure().context("the read succeeded")?.to_string();
        ensure!(failure.contains("refused our certificate"), "{failure}");
        Ok(())
    })
    .await?;

    install()?;
    until("a complete read", async || {
        let answer = view.get(&rows, &options).await?;
        ensure!(answer.is_complete(), "{:?}", answer.failure());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_read_its_certificate_is_unhealthy_until_it_can() -> anyhow::Result<()> {
    let cluster = start("unreadable_certificate", PROGRAM, 1).await?;
    let (key, moved) = (cluster.certs().join("node-2.key"), cluster.dir().join("moved.key"));
    fs::rename(&key, &moved)?;
    reported(&cluster, 2, Cause::CertificatesUnusable, "node-2.key").await?;
    fs::rename(&moved, &key)?;
    healthy(&cluster).await
}
