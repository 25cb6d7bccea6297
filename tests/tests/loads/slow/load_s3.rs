//! `stoa load` and the storage layer against a real S3 server.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::ensure;
use serde_json::Value;
use stoa::local_cluster::LocalCluster;
use stoa_storage::Storage;
use stoa_tests::command::{command, finish, run};
use stoa_tests::s3::S3;
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::{repository, start};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::Notify;

use crate::PROGRAM;

const CATALOG: &str = "
kind: project
name: crm
---
kind: entity
name: product
keys: [{name: product_id, type: Int64}]
---
kind: feature_group
project: crm
name: sales
version: 1
entity: product
features: [{name: units_7d, type: Int32}, {name: city, type: String}]
---
kind: feature_view
project: crm
name: all
version: 1
entities: [product]
features: [{group: crm/sales@1, feature: units_7d}, {group: crm/sales@1, feature: city}]
";

struct Setup {
    cluster: LocalCluster,
    s3: S3,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_load_like_local_files() -> anyhow::Result<()> {
    let Some(s3) = S3::start().await? else { return Ok(()) };
    let mut setup = Setup { cluster: start("load_s3", PROGRAM, 2).await?, s3 };
    std::fs::write(setup.cluster.dir().join("crm.yaml"), CATALOG)?;
    run(&setup.cluster, &["apply", "-f", "crm.yaml"]).await?.succeeded()?;
    previews_and_loads_match(&setup).await?;
    errors_name_the_url_and_the_cause(&setup).await?;
    a_killed_load_resumes(&setup).await?;
    a_replaced_object_stops_the_load(&setup).await?;
    storage_survives_a_server_restart(&mut setup.s3).await
}

async fn previews_and_loads_match(setup: &Setup) -> anyhow::Result<()> {
    let wide: String = (0..300).map(|id| format!("{id},{id},{}\n", "x".repeat(8_000))).collect();
    setup.put("wide #1+.csv", format!("product_id,units_7d,note\n{wide}300,many,\n")).await?;
    setup.put("sales.csv.zst", zstd::encode_all(csv(0..10, 1).as_bytes(), 1)?).await?;
    setup.put("sales.parquet", std::fs::read(repository("examples/demo/data/product_activity.parquet"))?).await?;
    setup.put("spark/city=S%C3%A3o Paulo/part-0", csv(0..10, 2)).await?;
    setup.put("spark/city=Oslo/part-0", csv(10..20, 2)).await?;
    setup.put("spark/city=Oslo/part-1", "").await?;
    for ignored in ["spark/_SUCCESS", "spark/_temporary/0", "spark-old/part-0"] {
        setup.put(ignored, "not data").await?;
    }
    for name in ["wide #1+.csv", "sales.csv.zst", "sales.parquet", "spark", "spark/city=Oslo/"] {
        let (url, dry_run) = (setup.s3.url(name), ["--dry-run", "--at", "1700000000000000"]);
        let (local, remote) = (setup.report(name, &dry_run).await?, setup.report(&url, &dry_run).await?);
        ensure!(remote["file"] == url && remote["rows_read"].as_u64() > Some(0), "{remote}");
        for field in ["columns", "rows", "rows_read", "bad", "notes"] {
            ensure!(local[field] == remote[field], "{field}: {local}\n{remote}");
        }
        let loaded = setup.report(&url, &[]).await?;
        ensure!(loaded["rows_acknowledged"] == local["rows_written"], "{loaded}");
        // A load is identified by a digest of its bytes, so this shows that both read the same ones.
        ensure!(setup.report(name, &[]).await?["loaded_before"] == true, "{name}");
    }
    ensure!(setup.value(0, "city").await? == "São Paulo");
    Ok(())
}

async fn errors_name_the_url_and_the_cause(setup: &Setup) -> anyhow::Result<()> {
    setup.put("delta/_delta_log/0.json", "{}").await?;
    setup.put("delta/city=Oslo/part-0", csv(0..1, 1)).await?;
    setup.put("empty.csv", "").await?;
    for (url, variable, cause) in [
        ("s3://stoa/missing.csv", None, "s3://stoa/missing.csv: the file cannot be read: no such object"),
        ("s3://stoa/missing/", None, "s3://stoa/missing/: the directory contains no data files"),
        ("s3://stoa/empty.csv", None, "it is empty"),
        ("s3://missing/a.csv", None, "s3://missing/a.csv: the file cannot be read: the bucket does not exist"),
        ("s3a://stoa/delta/city=Oslo/", None, "s3a://stoa/delta: the directory is a table in Delta format"),
        ("s3://stoa/delta/city=Oslo", None, "s3://stoa/delta: the directory is a table in Delta format"),
        ("gs://stoa/spark", None, "gs:// is not supported"),
        ("s3://stoa/sales.parquet", Some("AWS_SECRET_ACCESS_KEY"), "wrong credentials; check AWS_SECRET_ACCESS_KEY"),
        ("s3://stoa/sales.parquet", Some("AWS_ACCESS_KEY_ID"), "wrong credentials; check AWS_ACCESS_KEY_ID"),
    ] {
        let mut load = setup.load(url, &[]);
        load.envs(variable.map(|name| (name, "hunter2")));
        let failed = finish(load).await?;
        ensure!(failed.code == Some(1) && failed.printed(cause) && !failed.printed("hunter2"), "{url}: {failed:?}");
    }
    Ok(())
}

async fn a_killed_load_resumes(setup: &Setup) -> anyhow::Result<()> {
    setup.put("resume/part-0", csv(0..5_000, 3)).await?;
    setup.put("resume/part-1", csv(5_000..6_000, 3)).await?;
    let url = setup.s3.url("resume");
    let proxy = Proxy::start(&setup.s3, "resume/part-0", 2).await?;
    let mut load = setup.load(&url, &[]).env("AWS_ENDPOINT_URL", &proxy.endpoint).spawn()?;
    proxy.until_held().await?;
    until("the first batch is written", async || {
        ensure!(setup.value(0, "units_7d").await? == 3);
        Ok(())
    })
    .await?;
    load.kill().await?;
    let resumed = setup.report(&url, &[]).await?;
    ensure!(matches!(resumed["rows_before"].as_u64(), Some(1..=5_000)) && resumed["rows_read"] == 6_000, "{resumed}");
    ensure!(setup.value(5_999, "units_7d").await? == 3);
    Ok(())
}

async fn a_replaced_object_stops_the_load(setup: &Setup) -> anyhow::Result<()> {
    setup.put("replaced.csv", csv(0..10, 4)).await?;
    let proxy = Proxy::start(&setup.s3, "replaced.csv", 3).await?;
    let mut load = setup.load(&setup.s3.url("replaced.csv"), &[]);
    load.env("AWS_ENDPOINT_URL", &proxy.endpoint);
    let replace = async {
        proxy.until_held().await?;
        setup.put("replaced.csv", csv(0..10, 5)).await?;
        proxy.release.notify_one();
        Ok(())
    };
    let (failed, ()) = tokio::try_join!(finish(load), replace)?;
    ensure!(failed.code == Some(1) && failed.printed("s3://stoa/replaced.csv: the file changed"), "{failed:?}");
    Ok(())
}

async fn storage_survives_a_server_restart(s3: &mut S3) -> anyhow::Result<()> {
    let open = |url: &str, seconds: &str| {
        Storage::open_with(url, &[s3.env(), vec![("STOA_S3_RETRY_SECONDS", seconds.into())]].concat())
    };
    let (storage, impatient) = (open(&s3.url("x/"), "180")?, open(&s3.url("x"), "0")?);
    let missing = open("s3://missing", "30")?;
    for error in [missing.list("").await.err(), missing.get("a").await.err()] {
        ensure!(error.as_ref().is_some_and(|error| error.to_string().contains("bucket does not exist")), "{error:?}");
    }
    ensure!(storage.list("").await?.is_empty() && storage.get("a/b").await?.is_none());
    storage.delete("a/b").await?;
    ensure!(storage.put_new("a/b", "first".into()).await? && !storage.put_new("a/b", "second".into()).await?);
    s3.kill();
    let error = impatient.get("a/b").await.err().map(|error| error.to_string()).unwrap_or_default();
    ensure!(error.contains("s3://stoa/x/a/b") && error.contains("is unreachable"), "{error}");
    let (created, restarted) = tokio::join!(storage.put_new("a/c/d", "third".into()), s3.restart());
    restarted?;
    ensure!(created? && storage.get("a/b").await? == Some("first".into()));
    storage.delete("a/b").await?;
    let listed = storage.list("a").await?;
    ensure!(matches!(&listed[..], [only] if only.name == "a/c/d" && only.bytes == 5), "{listed:?}");
    Ok(())
}

fn csv(ids: Range<u32>, units: u32) -> String {
    format!("product_id,units_7d\n{}", ids.map(|id| format!("{id},{units}\n")).collect::<String>())
}

impl Setup {
    /// Writes a file to the bucket and to the working directory of commands.
    async fn put(&self, name: &str, bytes: impl Into<bytes::Bytes>) -> anyhow::Result<()> {
        let bytes = bytes.into();
        Storage::open(&self.cluster.dir().to_string_lossy())?.put(name, bytes.clone()).await?;
        Ok(self.s3.storage("")?.put(name, bytes).await?)
    }

    fn load(&self, file: &str, args: &[&str]) -> Command {
        let mut load = command(&self.cluster, "a", &["load", "crm/sales@1", file, "--json", "--ignore-unknown"]);
        // Plain HTTP must work without system CA certificates.
        load.env("SSL_CERT_FILE", "/dev/null").env_remove("SSL_CERT_DIR");
        load.args(["--on-bad", "skip"]).args(args).envs(self.s3.env());
        load
    }

    async fn report(&self, file: &str, args: &[&str]) -> anyhow::Result<Value> {
        finish(self.load(file, args)).await?.succeeded()?.json()
    }

    async fn value(&self, id: u32, feature: &str) -> anyhow::Result<Value> {
        until("a read succeeds", async || {
            let get = run(&self.cluster, &["get", "crm/all@1", &format!("product_id={id}"), "--json"]).await?;
            Ok(get.succeeded()?.json()?["rows"][0]["features"][feature]["value"].clone())
        })
        .await
    }
}

/// Pauses a load after it has sent the rows of an object, by holding a HEAD request for it. The earlier ones open the
/// object, end the comparison of its rows and, if it is the argument of the load, check that it is not a table.
struct Proxy {
    endpoint: String,
    server_port: u16,
    request: String,
    earlier: usize,
    seen: AtomicUsize,
    held: Notify,
    release: Notify,
}

impl Proxy {
    #[allow(clippy::disallowed_methods, reason = "the tasks end with the runtime of the test")]
    async fn start(s3: &S3, key: &str, earlier: usize) -> anyhow::Result<Arc<Self>> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let proxy = Arc::new(Self {
            endpoint: format!("http://{}", listener.local_addr()?),
            server_port: s3.port(),
            request: format!("HEAD /stoa/{key} "),
            earlier,
            seen: AtomicUsize::new(0),
            held: Notify::new(),
            release: Notify::new(),
        });
        let shared = proxy.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().forward(client));
            }
        });
        Ok(proxy)
    }

    async fn until_held(&self) -> anyhow::Result<()> {
        Ok(tokio::time::timeout(LIMIT, self.held.notified()).await?)
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream) -> std::io::Result<()> {
        let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, self.server_port)).await?;
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
        let requests = async {
            let mut request = Vec::new();
            while from_client.read_buf(&mut request).await? > 0 {
                // A load sends no request bodies.
                if !request.ends_with(b"\r\n\r\n") {
                    continue;
                }
                if request.starts_with(self.request.as_bytes())
                    && self.seen.fetch_add(1, Ordering::SeqCst) == self.earlier
                {
                    self.held.notify_one();
                    self.release.notified().await;
                }
                to_server.write_all(&std::mem::take(&mut request)).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = requests => result,
            result = tokio::io::copy(&mut from_server, &mut to_client) => result.map(drop),
        }
    }
}
