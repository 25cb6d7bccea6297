//! Users authenticate with OIDC tokens, while the issuer rotates its keys or is down.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::Value;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_env::transport::quic::web_provider;
use stoa_tests::command::{Finished, run};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const CATALOG: &str = "
{kind: project, name: shop, access: {owners: [admin], readers: ['group:ranking']}}
---
{kind: entity, name: customer, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: shop, name: profile, version: 1, entity: customer, event_time: none, features: [{name: age, type: Int32}]}
---
{kind: feature_view, project: shop, name: rank, version: 1, entities: [customer], features: [{group: shop/profile@1, feature: age}]}
";
const GET: [&str; 3] = ["get", "shop/rank@1", "id=1"];

fn fixture() -> anyhow::Result<Value> {
    Ok(serde_json::from_str(include_str!("../../fixtures/tokens.json"))?)
}

/// Serves a file over HTTPS with a certificate that is written to `ca`, and returns the port. It closes connections
/// while the file is missing.
fn serve(file: PathBuf, ca: &Path) -> anyhow::Result<u16> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(ca, made.cert.pem())?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let tls = Arc::new(
        ServerConfig::builder_with_provider(Arc::new(web_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)?,
    );
    let answer = move |socket: TcpStream| {
        let mut stream = StreamOwned::new(ServerConnection::new(tls.clone())?, socket);
        BufReader::new(&mut stream).lines().map_while(Result::ok).find(String::is_empty).context("a request")?;
        let body = std::fs::read_to_string(&file)?;
        anyhow::Ok(write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())?)
    };
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    std::thread::spawn(move || listener.incoming().flatten().for_each(|socket| drop(answer(socket))));
    Ok(port)
}

/// Runs the CLI with the administrator's certificate and a token.
async fn with_token(cluster: &LocalCluster, name: &str, args: &[&str]) -> anyhow::Result<Finished> {
    run(cluster, &[args, &["--token", fixture()?["tokens"][name].as_str().context("a token")?]].concat()).await
}

async fn reads(cluster: &LocalCluster, token: &str) -> anyhow::Result<()> {
    let read = until(token, async || with_token(cluster, token, &GET).await?.succeeded()).await?;
    ensure!(read.out.contains("4711"), "{read:?}");
    Ok(())
}

async fn refused(cluster: &LocalCluster, token: &str, args: &[&str], why: &str) -> anyhow::Result<()> {
    let finished = with_token(cluster, token, args).await?;
    ensure!(finished.code == Some(1) && finished.err.contains(why), "{token}: {finished:?}");
    Ok(())
}

/// Starts a cluster that gets the keys in `file` through the OIDC settings in `source`, and checks a key rotation.
async fn follows_keys(source: &str, file: &Path) -> anyhow::Result<LocalCluster> {
    std::fs::write(file, fixture()?["keys"].to_string())?;
    let mut options = LocalClusterOptions { partitions: 2, ..LocalClusterOptions::new("tokens", PROGRAM) };
    options.config += &format!("oidc: {{issuer: 'https://id.example', audience: stoa, {source}}}\n");
    let cluster = LocalCluster::start(options, LIMIT).await?;
    std::fs::write(cluster.dir().join("catalog.yaml"), CATALOG)?;
    std::fs::write(cluster.dir().join("rows.csv"), "id,age\n1,4711\n")?;
    let load = ["load", "shop/profile@1", "rows.csv"];
    run(&cluster, &["apply", "catalog.yaml"]).await?.succeeded()?;
    run(&cluster, &load).await?.succeeded()?;

    reads(&cluster, "RS256").await?;
    refused(&cluster, "RS256", &["delete", "shop/profile@1", "id=1"], "user:anna may not write").await?;
    refused(&cluster, "called admin", &GET, "user:admin may not").await?;
    refused(&cluster, "other audience", &GET, "the audience does not include stoa").await?;
    let audit = run(&cluster, &["audit", "export"]).await?.succeeded()?.out;
    ensure!(audit.contains("\"who\":\"user:anna\"") && !audit.contains("eyJ"), "{audit}");

    std::fs::write(file, fixture()?["next keys"].to_string())?;
    reads(&cluster, "of the next key").await?;
    refused(&cluster, "RS256", &GET, "does not match any of the issuer's keys").await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_in_a_file_are_changed_without_a_restart() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("keys.json");
    follows_keys(&format!("keys: {file:?}"), &file).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_a_server_are_followed_and_outlast_a_restart_while_it_is_down() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (file, ca) = (dir.path().join("keys.json"), dir.path().join("ca.pem"));
    let port = serve(file.clone(), &ca)?;
    let mut cluster = follows_keys(&format!("keys: 'https://127.0.0.1:{port}/keys', ca: {ca:?}"), &file).await?;
    std::fs::remove_file(file)?;
    cluster.kill(&[1, 2, 3]).await?;
    cluster.start_all(LIMIT).await?;
    reads(&cluster, "of the next key").await
}
