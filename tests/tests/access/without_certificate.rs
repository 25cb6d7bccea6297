//! Native clients that have only the CA, over TCP and QUIC.

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_client::Client;
use stoa_env::transport::ClientProtocol;
use stoa_env::{Channel, Clock, Credentials, Peer, QuicOptions, RealClock, RealTransport, Transport};
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::key::KeyBlock;
use stoa_protocol::message::{Caller, KIND_ERROR, Kind, WriteRequest, encode_request};
use stoa_protocol::read::{ReadLevel, ReadRequest};
use stoa_protocol::traffic::TraceHead;
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode, MapVersion, PartitionId, Wire};
use stoa_tests::command::run;
use stoa_tests::items;
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

/// Raw requests to node 1.
struct Connection {
    transport: RealTransport,
    peer: Peer,
}

impl Connection {
    fn new(cluster: &LocalCluster, credentials: &Credentials, over: ClientProtocol) -> anyhow::Result<Self> {
        let options = QuicOptions { over, connect_within: LIMIT, ..QuicOptions::default() };
        let transport = RealTransport::client_only(credentials.clone(), options)?;
        Ok(Self { transport, peer: Peer { addr: cluster.addr(1)?, node: Some(1) } })
    }

    async fn call(
        &self,
        cluster: ClusterId,
        kind: Kind,
        body: &[u8],
    ) -> anyhow::Result<(FrameHeader, Option<ErrorCode>)> {
        let remaining_us = 10_000_000;
        let header =
            FrameHeader { kind: kind as u16, request_id: 1, cluster, map_version: MapVersion(0), remaining_us };
        let response = self.transport.call(self.peer, Channel::Client, encode_frame(&header, body), LIMIT).await?;
        let (header, body) = decode_frame(&response)?;
        let error = (header.kind == KIND_ERROR).then(|| ErrorBody::from_bytes(&body)).transpose()?;
        Ok((header, error.map(|error| error.code)))
    }

    async fn ping(&self, principal: &str) -> anyhow::Result<Option<ErrorCode>> {
        Ok(self.call(ClusterId(0), Kind::Ping, &body(Kind::Ping, principal)).await?.1)
    }
}

fn body(kind: Kind, principal: &str) -> Vec<u8> {
    let caller = Caller { project: String::new(), principal: principal.into() };
    let read =
        ReadRequest { level: ReadLevel::default(), projections: vec![], keys: KeyBlock::new(), sections: vec![] };
    match kind {
        Kind::Read => encode_request(&caller, &read),
        Kind::Traced => (TraceHead { trace: 1, span: 1, kind: Kind::Map as u16 }, caller).to_bytes(),
        Kind::Write => {
            let write = WriteRequest { partition: PartitionId(1), step: None, batch: vec![0u8] };
            encode_request(&caller, &write)
        }
        _ => caller.to_bytes(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_a_certificate_needs_the_setting_and_a_valid_key() -> anyhow::Result<()> {
    let options = LocalClusterOptions { partitions: 2, ..LocalClusterOptions::new("no_certificate", PROGRAM) };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    items::define(&cluster.client("a").await?).await?;
    let key = run(&cluster, &["key", "create", "app", "--project", "shop", "--role", "writer"]).await?.succeeded()?.out;
    let key = key.trim();
    let ca = Credentials::from_ca_pem(std::fs::read(cluster.certs().join("ca.pem"))?, RealClock.wall())?;
    for over in [ClientProtocol::Tcp, ClientProtocol::Quic] {
        let error = Connection::new(&cluster, &ca, over)?.ping(key).await.err().context("off by default")?;
        ensure!(error.to_string().contains("tls.client_certificates: optional"), "{over:?}: {error}");
    }

    cluster.kill(&[1, 2, 3]).await?;
    for node in cluster.nodes() {
        let config = std::fs::read_to_string(cluster.config(node)?)?;
        std::fs::write(cluster.config(node)?, config.replace("tls: {", "tls: {client_certificates: optional, "))?;
    }
    cluster.start_all(LIMIT).await?;
    reloads_the_ca(&cluster, key).await?;
    let seeds = cluster.seeds().into_iter().map(Into::into).collect();
    let client = Client::connect_with_key(seeds, "a", "", ca.clone(), key).await?;
    // Large requests have their own connection, which the first of them must authenticate.
    let written = items::writer(&client).await?.write_rows(&items::rows(0..5_000, 1)).await?;
    assert_eq!(items::read(&client, &[7], Some(&items::position(&client, &written)?)).await?[&7], 1);

    for over in [ClientProtocol::Tcp, ClientProtocol::Quic] {
        checks_every_request(&Connection::new(&cluster, &ca, over)?, client.map().cluster, key).await?;
        let guessing = Connection::new(&cluster, &ca, over)?;
        let mut closed = false;
        for _ in 0..17 {
            closed |= guessing.ping("stoa_wrong").await.is_err();
        }
        ensure!(closed, "{over:?}: the connection survived too many failed attempts");
    }
    let Connection { transport, peer } = Connection::new(&cluster, &ca, ClientProtocol::Quic)?;
    for channel in [Channel::Liveness, Channel::Append, Channel::Snapshot] {
        let error = transport.call(peer, channel, "request".into(), LIMIT).await.unwrap_err();
        ensure!(error.to_string().contains("restricted to nodes"), "{error}");
    }
    let audit = run(&cluster, &["audit", "export"]).await?.succeeded()?.out;
    ensure!(audit.contains(r#""who":"a client without a certificate""#) && !audit.contains(key), "{audit}");
    limits_unauthenticated_connections(&cluster, &ca, key).await
}

async fn reloads_the_ca(cluster: &LocalCluster, key: &str) -> anyhow::Result<()> {
    let file = cluster.dir().join("other-ca.pem");
    std::fs::write(&file, rcgen::generate_simple_self_signed(["other".to_owned()])?.cert.pem())?;
    let connection =
        Connection::new(cluster, &Credentials::from_ca_file(&file, RealClock.wall())?, ClientProtocol::Tcp)?;
    let Err(error) = connection.ping(key).await else { anyhow::bail!("a node of another CA was trusted") };
    ensure!(error.to_string().contains("not signed by this cluster's CA"), "{error}");
    std::fs::copy(cluster.certs().join("ca.pem"), file)?;
    until("the new CA", async || connection.ping(key).await?.is_none().then_some(()).context("refused")).await
}

/// All projects are open, so any caller that passed as a principal would have full access.
async fn checks_every_request(connection: &Connection, cluster: ClusterId, key: &str) -> anyhow::Result<()> {
    let invalid = ["", "admin", "*", "stoa_wrong", "Bearer a.b.c"];
    for principal in invalid {
        let (header, error) = connection.call(ClusterId(0), Kind::Map, &body(Kind::Map, principal)).await?;
        assert_eq!(
            (error, header.cluster, header.map_version),
            (Some(ErrorCode::Forbidden), ClusterId(0), MapVersion(0))
        );
    }
    // Neither an authenticated connection nor a cached read permission helps the requests that follow.
    for kind in [Kind::Traced, Kind::Read] {
        assert_eq!(connection.call(cluster, kind, &body(kind, key)).await?.1, None, "{kind:?}");
    }
    for principal in invalid {
        for &kind in Kind::ALL {
            let (_, error) = connection.call(cluster, kind, &body(kind, principal)).await?;
            assert_eq!(error, Some(ErrorCode::Forbidden), "{kind:?} as {principal:?}");
        }
    }
    Ok(())
}

async fn limits_unauthenticated_connections(cluster: &LocalCluster, ca: &Credentials, key: &str) -> anyhow::Result<()> {
    let (mut valid, mut idle) = (Vec::new(), Vec::new());
    for over in [ClientProtocol::Tcp, ClientProtocol::Quic] {
        for (connections, principal) in [(&mut valid, key), (&mut idle, "")] {
            let connection = Connection::new(cluster, ca, over)?;
            connection.ping(principal).await?;
            connections.push(connection);
        }
    }
    loop {
        ensure!(idle.len() < 200, "unauthenticated connections are not limited");
        let connection = Connection::new(cluster, ca, ClientProtocol::Quic)?;
        match connection.ping("").await {
            Err(error) if error.to_string().contains("too many unauthenticated") => break,
            _ => idle.push(connection),
        }
    }
    assert_eq!(Connection::new(cluster, &cluster.client_credentials()?, ClientProtocol::Quic)?.ping("").await?, None);
    let is_open = |connection: &Connection| connection.transport.is_connected(connection.peer, Channel::Client);
    until("idle connections to close", async || (!idle.iter().any(is_open)).then_some(()).context("still open"))
        .await?;
    ensure!(valid.iter().all(is_open), "an authenticated connection was closed");
    assert_eq!(Connection::new(cluster, ca, ClientProtocol::Quic)?.ping(key).await?, None);
    Ok(())
}
