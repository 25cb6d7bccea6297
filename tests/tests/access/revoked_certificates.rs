//! Revoking the certificates of clients and nodes, also across restores and in a federation.

use std::fs;

use anyhow::{Context, ensure};
use stoa::certs::ensure_local;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::{Client, credentials};
use stoa_env::transport::ClientProtocol;
use stoa_env::transport::revocation::authority_id;
use stoa_env::{
    Channel, Clock, Credentials, Peer, QuicOptions, RealClock, RealTransport, Transport, TransportError, WallTime,
};
use stoa_protocol::frame::{FrameHeader, encode_frame};
use stoa_protocol::message::Kind;
use stoa_protocol::revoked_certificates::{Holder, RevokedCertificates, Selection};
use stoa_protocol::{ClusterId, MapVersion, NodeId};
use stoa_tests::command::{Finished, run};
use stoa_tests::operator::{complete, healthy, member};
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::{federation, items, start};

use crate::PROGRAM;

/// One certificate's connections over TCP and QUIC.
struct Connections([RealTransport; 2]);

impl Connections {
    /// Connects to every node of `to` with the certificate that `issuer` has in the files `name`.
    async fn open(to: &LocalCluster, issuer: &LocalCluster, name: &str) -> anyhow::Result<Self> {
        let read = |extension| fs::read_to_string(issuer.certs().join(format!("{name}.{extension}")));
        let bundle =
            fs::read_to_string(to.certs().join("ca.pem"))? + &fs::read_to_string(issuer.certs().join("ca.pem"))?;
        let credentials = Credentials::from_pem(&bundle, &read("pem")?, &read("key")?, RealClock.wall())?;
        let transport = |over| {
            let options = QuicOptions { over, connect_within: LIMIT, ..QuicOptions::default() };
            RealTransport::client_only(credentials.clone(), options)
        };
        let connections = Self([transport(ClientProtocol::Tcp)?, transport(ClientProtocol::Quic)?]);
        connections.are_accepted(to).await.map(|()| connections)
    }

    /// Pings the initial nodes, which needs no permission.
    async fn ping(&self, cluster: &LocalCluster) -> anyhow::Result<Vec<Result<(), TransportError>>> {
        let (kind, map_version) = (Kind::Ping as u16, MapVersion(0));
        let header = FrameHeader { kind, request_id: 1, cluster: ClusterId(0), map_version, remaining_us: 1_000_000 };
        let mut results = Vec::new();
        for (transport, node) in self.0.iter().flat_map(|transport| [1, 2, 3].map(|node| (transport, node))) {
            let peer = Peer { addr: cluster.addr(node)?, node: Some(node) };
            results.push(transport.call(peer, Channel::Client, encode_frame(&header, &[]), LIMIT).await.map(drop));
        }
        Ok(results)
    }

    async fn are_accepted(&self, cluster: &LocalCluster) -> anyhow::Result<()> {
        until("an accepted certificate", async || {
            Ok(self.ping(cluster).await?.into_iter().collect::<Result<(), _>>()?)
        })
        .await
    }

    async fn are_refused(&self, cluster: &LocalCluster) -> anyhow::Result<()> {
        until("a refused certificate", async || {
            let results = self.ping(cluster).await?;
            let is_revoked = |result: &Result<_, TransportError>| {
                result.as_ref().is_err_and(TransportError::is_own_certificate_revoked)
            };
            ensure!(results.iter().all(is_revoked), "{results:?}");
            Ok(())
        })
        .await
    }
}

async fn stoa(cluster: &LocalCluster, line: &str) -> anyhow::Result<Finished> {
    run(cluster, &Vec::from_iter(line.split(' ').map(|word| word.trim_matches('\'')))).await
}

async fn refused(cluster: &LocalCluster, line: &str, text: &str) -> anyhow::Result<()> {
    let finished = stoa(cluster, line).await?;
    ensure!(finished.code != Some(0) && finished.printed(text), "{line}: {finished:?}");
    Ok(())
}

/// The time of an issuer whose clock is ten minutes ahead.
fn clock_ahead() -> WallTime {
    WallTime(RealClock.wall().0 + 600_000_000)
}

/// Deletes a certificate and its key.
fn discard(cluster: &LocalCluster, name: &str) -> std::io::Result<()> {
    ["pem", "key"].iter().try_for_each(|extension| fs::remove_file(cluster.certs().join(format!("{name}.{extension}"))))
}

/// Replaces a client's certificate, and returns the command that `stoa certificate` suggests.
async fn reissue(cluster: &LocalCluster, principal: &str) -> anyhow::Result<String> {
    discard(cluster, &format!("client-{principal}"))?;
    let issued = stoa(cluster, &format!("certificate {principal}")).await?.succeeded()?;
    ensure!(issued.err.contains("revokes nothing"), "{issued:?}");
    Ok(issued.err.split('`').nth(1).and_then(|line| line.strip_prefix("stoa ")).context("no command")?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_certificates_stay_revoked_after_a_restart_and_a_restore() -> anyhow::Result<()> {
    let mut cluster = start("revoked_clients", PROGRAM, 1).await?;
    items::define(&cluster.client(ZONES[0]).await?).await?;
    stoa(&cluster, "backup backups").await?.succeeded()?;
    let first = Connections::open(&cluster, &cluster, "client-app").await?;
    let remedy = reissue(&cluster, "app").await?;
    let second = Connections::open(&cluster, &cluster, "client-app").await?;
    first.are_accepted(&cluster).await?;
    stoa(&cluster, &remedy).await?.succeeded()?;
    ensure!(first.ping(&cluster).await?.iter().all(Result::is_err), "an open connection is still served");
    first.are_refused(&cluster).await?;
    second.are_accepted(&cluster).await?;

    stoa(&cluster, "certificate revoke app").await?.succeeded()?;
    refused(&cluster, "list --principal app", "has been revoked").await?;
    reissue(&cluster, "app").await?;
    let third = Connections::open(&cluster, &cluster, "client-app").await?;
    let file = cluster.certs().join("client-app.pem").display().to_string();
    refused(&cluster, &format!("certificate revoke ranker --except {file}"), "belongs to client app").await?;
    refused(&cluster, "certificate revoke client-app.pem", "use --file").await?;
    stoa(&cluster, &format!("certificate revoke --file {file}")).await?.succeeded()?;
    reissue(&cluster, "app").await?;

    refused(&cluster, "certificate revoke admin", "could lock out admin").await?;
    let admin = Connections::open(&cluster, &cluster, "client-admin").await?;
    stoa(&cluster, &reissue(&cluster, "admin").await?).await?.succeeded()?;
    let listed = stoa(&cluster, "certificate revoked --json").await?.succeeded()?.json()?;
    ensure!(listed.as_array().is_some_and(|all| all.len() == 4 && all[0]["principal"] == "admin"), "{listed}");
    stoa(&cluster, "backup backups").await?.succeeded()?;

    for is_lost in [false, true] {
        cluster.kill(&cluster.nodes()).await?;
        for node in cluster.nodes().into_iter().filter(|_| is_lost) {
            fs::remove_dir_all(cluster.data_dir(node))?;
        }
        cluster.start_all(LIMIT).await?;
        healthy(&cluster).await?;
        if is_lost {
            first.are_accepted(&cluster).await?;
            stoa(&cluster, "restore backups --backup 1").await?.succeeded()?;
        }
        for revoked in [&first, &second, &third, &admin] {
            revoked.are_refused(&cluster).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_in_use_is_revoked_although_its_issuers_clock_is_ahead() -> anyhow::Result<()> {
    let cluster = start("revoked_ahead", PROGRAM, 1).await?;
    healthy(&cluster).await?;
    ensure_local(&cluster.certs(), None, &["early"], clock_ahead())?;
    let old = Connections::open(&cluster, &cluster, "client-early").await?;
    discard(&cluster, "client-early")?;
    ensure_local(&cluster.certs(), None, &["early"], clock_ahead())?;
    let kept = Connections::open(&cluster, &cluster, "client-early").await?;
    let file = cluster.certs().join("client-early.pem").display().to_string();
    let revoked = stoa(&cluster, &format!("certificate revoke early --except {file} --json")).await?.succeeded()?;
    ensure!(revoked.json()?["also_revoked"].as_array().is_some_and(|keys| keys.len() == 1), "{revoked:?}");
    old.are_refused(&cluster).await?;
    kept.are_accepted(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_down_is_skipped_by_a_merge_and_leaves_a_revocation_unconfirmed() -> anyhow::Result<()> {
    let mut cluster = start("revoked_down", PROGRAM, 1).await?;
    let client = cluster.client(ZONES[0]).await?;
    healthy(&cluster).await?;
    let trusted = Credentials::from_ca_file(cluster.certs().join("ca.pem"), RealClock.wall())?;
    let own = trusted.authorities().iter().find_map(|der| authority_id(der)).context("no CA")?;
    let selection = Selection::IssuedBefore((RealClock.wall().0, None));
    let records = [(3, own), (3, !own), (9, own)]
        .map(|(node, authority)| RevokedCertificates::new(Holder::Node(NodeId(node)), selection, authority));
    cluster.kill(&[3]).await?;
    let skipped = until("a merge", async || Ok(client.merge_revoked_certificates(&records, LIMIT).await?)).await?;
    ensure!(skipped == records[..1], "{skipped:?}");

    let unconfirmed = stoa(&cluster, "certificate revoke leaver").await?;
    ensure!(unconfirmed.code == Some(4) && unconfirmed.printed("node 3 has not confirmed"), "{unconfirmed:?}");
    cluster.start_node(3)?;
    healthy(&cluster).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_nodes_id_joins_again_only_with_a_new_certificate() -> anyhow::Result<()> {
    let mut cluster = start("revoked_node", PROGRAM, 1).await?;
    let client = cluster.client(ZONES[0]).await?;
    items::define(&client).await?;
    healthy(&cluster).await?;
    let certs = cluster.certs();
    ensure_local(&certs, Some(4), &[], RealClock.wall())?;
    for extension in ["pem", "key"] {
        fs::copy(certs.join(format!("node-4.{extension}")), certs.join(format!("client-disk.{extension}")))?;
    }
    refused(&cluster, "list --principal disk", "can only ask to join").await?;
    // The removal must revoke the spare certificate by its time, and this one by its key.
    discard(&cluster, "node-4")?;
    ensure_local(&certs, Some(4), &[], clock_ahead())?;

    let joined = async || until("node 4", async || member(&client.health(LIMIT).await?, 4).map(drop)).await;
    cluster.add_node(ZONES[0], [1, 2, 3])?;
    joined().await?;
    refused(&cluster, "certificate revoke --node 4", "node 4 is a running member").await?;
    let old = Connections::open(&cluster, &cluster, "node-4").await?;
    let spare = Connections::open(&cluster, &cluster, "client-disk").await?;
    until("a drain", async || complete(&cluster, "drain", 4).await).await?;
    let removal = stoa(&cluster, "node remove 4").await?.succeeded()?;
    ensure!(removal.printed("are revoked"), "{removal:?}");
    spare.are_refused(&cluster).await?;
    old.are_refused(&cluster).await?;
    until("a node that knows that it is out", async || {
        ensure!(cluster.log(4)?.contains("cause=\"removed\""), "{}", cluster.log_tails());
        Ok(())
    })
    .await?;

    cluster.kill(&[4]).await?;
    cluster.start_node(4)?;
    ensure!(!cluster.wait_for_exit(4, LIMIT).await?.success());
    let log = cluster.log(4)?;
    ensure!(log.contains("may have been removed") && !log.contains("the same CA (tls)"), "{log}");
    fs::remove_dir_all(cluster.data_dir(4))?;
    cluster.start_node(4)?;
    ensure!(!cluster.wait_for_exit(4, LIMIT).await?.success() && cluster.log(4)?.contains("issue a new one"));
    discard(&cluster, "node-4")?;
    ensure_local(&certs, Some(4), &[], RealClock.wall())?;
    // The controller repeats a removal if it could not record it.
    stoa(&cluster, "node remove 4").await?.succeeded()?;
    cluster.start_node(4)?;
    joined().await?;
    healthy(&cluster).await?;
    old.are_refused(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn before_cluster_version_22_a_removal_revokes_nothing_but_ends_the_nodes_access() -> anyhow::Result<()> {
    let options = LocalClusterOptions { partitions: 1, ..LocalClusterOptions::new("not_revoked", PROGRAM) };
    let mut cluster = LocalCluster::prepare(options)?;
    let config = cluster.config(1)?.to_owned();
    fs::write(&config, fs::read_to_string(&config)?.replacen("cluster: {", "cluster: {version_max: 21, ", 1))?;
    cluster.start_all(LIMIT).await?;
    items::define(&cluster.client(ZONES[0]).await?).await?;
    refused(&cluster, "certificate revoke app", "needs cluster version 22").await?;

    cluster.add_node(ZONES[0], [1, 2, 3])?;
    until("a drain", async || complete(&cluster, "drain", 4).await).await?;
    let certs = cluster.certs();
    for extension in ["pem", "key"] {
        fs::copy(certs.join(format!("node-4.{extension}")), certs.join(format!("client-disk.{extension}")))?;
    }
    let seeds = vec![cluster.addr(1)?];
    let disk = Client::connect(seeds, ZONES[0], "shop", credentials(&certs, "disk")?).await?;
    let view = disk.view(items::VIEW).await?;
    items::read_view(&view, &[1], None).await?;
    let removal = stoa(&cluster, "node remove 4").await?.succeeded()?;
    ensure!(removal.printed("no certificate was revoked"), "{removal:?}");
    until("a refused read", async || {
        ensure!(items::read_view(&view, &[1], None).await.is_err());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_cluster_of_a_federation_enforces_the_others_revocations_for_that_ca_only() -> anyhow::Result<()> {
    let mut home = federation::start("revoked_home", PROGRAM, 1).await?;
    let member = federation::start("revoked_member", PROGRAM, 1).await?;
    until("a join", async || federation::join(&home, &member, &["--yes"]).await?.succeeded()).await?;
    federation::synchronized(&home).await?;
    for cluster in [&home, &member] {
        ensure_local(&cluster.certs(), Some(9), &[], RealClock.wall())?;
    }
    let (foreign, own) =
        (Connections::open(&member, &home, "client-app"), Connections::open(&member, &member, "client-app"));
    let (foreign, own) = (foreign.await?, own.await?);
    let revoked_app = Connections::open(&home, &home, "client-app").await?;
    stoa(&home, "certificate revoke app").await?;
    foreign.are_refused(&member).await?;
    own.are_accepted(&member).await?;

    let (foreign, own) = (Connections::open(&home, &member, "node-9"), Connections::open(&home, &home, "node-9"));
    let (foreign, own) = (foreign.await?, own.await?);
    let file = member.certs().join("node-9.pem").display().to_string();
    refused(&home, &format!("certificate revoke --file {file}"), "not signed by the CA").await?;
    until("a confirmation", async || stoa(&member, "certificate revoke --node 9").await?.succeeded()).await?;
    let listed = stoa(&home, "certificate revoked").await?.succeeded()?;
    ensure!(listed.printed("node 9"), "{listed:?}");
    foreign.are_refused(&home).await?;
    own.are_accepted(&home).await?;

    // Home loses its disks, and has no backup.
    home.kill(&home.nodes()).await?;
    let unconfirmed = stoa(&member, "certificate revoke leaver").await?;
    ensure!(unconfirmed.code == Some(4) && unconfirmed.printed("the home cluster"), "{unconfirmed:?}");
    home.nodes().into_iter().try_for_each(|node| fs::remove_dir_all(home.data_dir(node)))?;
    home.nodes().into_iter().try_for_each(|node| home.start_node(node))?;
    healthy(&home).await?;
    until("a second join", async || federation::join(&home, &member, &["--replace", "--yes"]).await?.succeeded())
        .await?;
    revoked_app.are_refused(&home).await?;
    foreign.are_refused(&home).await
}
