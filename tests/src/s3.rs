//! A real S3 server on loopback: SeaweedFS with one bucket and static credentials.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use serde_json::json;
use stoa::port::Port;
use stoa_storage::Storage;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::wait::{LIMIT, until_within};
use crate::{repository, skip};

const BUCKET: &str = "stoa";
const ACCESS_KEY: &str = "test-access-key";
const SECRET_KEY: &str = "test-secret-key";

const FLAGS: &str = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
    -master.volumeSizeLimitMB=64 -volume.max=256 -volume.minFreeSpace=0 -filer.localSocket=filer.sock \
    -s3.config=s3.json -s3.iam=false -s3.port.iceberg=0 -s3.localSocket=s3.sock";
/// Runs the server until standard input closes, which also happens if the test process is killed.
const SUPERVISOR: &str = r#""$@" & read -r _; kill -KILL $!; wait"#;

/// The server. It is killed and its data is deleted on drop.
pub struct S3 {
    program: PathBuf,
    dir: TempDir,
    services: Vec<Service>,
    /// Holds no objects. It runs separately and outlives `kill`, because a new master delays writes for 15 seconds.
    master: Option<Child>,
    /// The S3 gateway, the filer and the volume server.
    server: Option<Child>,
}

struct Service {
    name: &'static str,
    http: Port,
    grpc: Port,
}

impl S3 {
    /// Starts a server and waits until it accepts writes. `None` if SeaweedFS is not installed and the test must skip.
    pub async fn start() -> anyhow::Result<Option<Self>> {
        let Some(program) = find_program() else {
            return skip("SeaweedFS is not installed; run .ci/install or set STOA_TEST_WEED").map(|()| None);
        };
        let dir = tempfile::Builder::new().prefix("stoa-s3-").tempdir()?;
        // Without the Admin action, a write does not create a missing bucket.
        let credentials = json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
        let identity = json!({"name": "test", "credentials": credentials, "actions": ["Read", "Write", "List"]});
        fs::write(dir.path().join("s3.json"), json!({"identities": [identity]}).to_string())?;
        let service = |name| anyhow::Ok(Service { name, http: Port::free()?, grpc: Port::free()? });
        let services = ["master", "volume", "filer", "s3"].into_iter().map(service).collect::<Result<_, _>>()?;
        let program = program.canonicalize().with_context(|| program.display().to_string())?;
        let mut s3 = Self { program, dir, services, master: None, server: None };
        s3.master = Some(s3.spawn("master.log", &["-volume=false", "-master.peers=none"])?);
        s3.restart().await?;
        Ok(Some(s3))
    }

    /// The environment of a client. It overrides inherited endpoints, credentials and proxies.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        let endpoint = format!("http://127.0.0.1:{}", self.port());
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ENDPOINT_URL_S3", ""),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_SESSION_TOKEN", ""),
            ("AWS_REGION", "us-east-1"),
            ("NO_PROXY", "127.0.0.1"),
        ];
        variables.map(|(name, value)| (name, value.to_owned())).into()
    }

    /// The URL of a key or prefix in the bucket.
    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// The port of the S3 API.
    pub fn port(&self) -> u16 {
        self.service("s3").http.number()
    }

    /// Direct access to the objects under a prefix.
    pub fn storage(&self, prefix: &str) -> anyhow::Result<Storage> {
        Ok(Storage::open_with(&self.url(prefix), &self.env())?)
    }

    /// Kills the server with SIGKILL and waits until it has exited.
    pub fn kill(&mut self) {
        stop(self.server.take());
    }

    /// Kills the server if it is running, starts it with the same data and ports, and waits until it accepts writes.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        self.kill();
        let master = self.service("master");
        let peers = format!("-master.peers=127.0.0.1:{}.{}", master.http.number(), master.grpc.number());
        self.server = Some(self.spawn("server.log", &["-s3", "-master=false", &peers])?);
        let ready = until_within("SeaweedFS accepts writes", 2 * LIMIT, async || self.probe().await).await;
        let read = |log| fs::read_to_string(self.dir.path().join(log)).unwrap_or_default();
        ready.with_context(|| ["master.log", "server.log"].map(read).join("\n"))
    }

    fn spawn(&self, log: &str, flags: &[&str]) -> anyhow::Result<Child> {
        let log = File::create(self.dir.path().join(log))?;
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", SUPERVISOR, "sh"])
            .arg(&self.program)
            .arg("-logtostderr")
            .args(FLAGS.split(' '))
            .args(flags);
        for Service { name, http, grpc } in &self.services {
            command.arg(format!("-{name}.port={}", http.number())).arg(format!("-{name}.port.grpc={}", grpc.number()));
        }
        command.env_clear().env("HOME", self.dir.path()).env("TMPDIR", self.dir.path()).current_dir(self.dir.path());
        // In its own process group, the supervisor survives Ctrl-C and can clean up.
        Ok(command.process_group(0).stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    /// Creates the bucket, which is a directory of the filer, and writes to it.
    async fn probe(&self) -> anyhow::Result<()> {
        let mut filer = TcpStream::connect((Ipv4Addr::LOCALHOST, self.service("filer").http.number())).await?;
        filer.write_all(format!("POST /buckets/{BUCKET}/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        tokio::time::timeout(LIMIT, filer.read_to_string(&mut response)).await??;
        ensure!(matches!(response.split(' ').nth(1), Some("201" | "409")), "{response}");
        let env = [self.env(), vec![("STOA_S3_RETRY_SECONDS", "0".into())]].concat();
        let storage = Storage::open_with(&self.url(""), &env)?;
        // A new master accepts the first write immediately and delays the second.
        for _ in 0..2 {
            storage.put(".ready", "ready".into()).await?;
        }
        Ok(storage.delete(".ready").await?)
    }

    fn service(&self, name: &str) -> &Service {
        self.services.iter().find(|service| service.name == name).expect("`start` adds every service")
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.kill();
        stop(self.master.take());
        for Service { name, grpc, .. } in &self.services {
            // SeaweedFS has no option to put these sockets elsewhere.
            let _may_be_missing = fs::remove_file(format!("/tmp/seaweedfs-{name}-grpc-{}.sock", grpc.number()));
        }
    }
}

fn stop(supervisor: Option<Child>) {
    // `wait` closes standard input first.
    let _exited = supervisor.map(|mut supervisor| supervisor.wait());
}

fn find_program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = [repository("target/seaweedfs/bin")].into_iter().chain(std::env::split_paths(&path));
    let installed = dirs.map(|dir| dir.join("weed")).find(|program| program.is_file());
    std::env::var_os("STOA_TEST_WEED").map(PathBuf::from).or(installed)
}
