//! The HTTP port: `/livez`, `/readyz` and `/metrics`.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};

const PORT: u16 = 8081;
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_LIMIT: Duration = Duration::from_secs(5);
/// Twice the time limit of a pass.
const STUCK_AFTER: Duration = Duration::from_secs(120);

pub struct Report {
    /// Whether it has read its settings and its lease.
    pub ready: bool,
    pub leads: bool,
    pub warnings: BTreeSet<&'static str>,
    pub last_pass: Instant,
}

impl Report {
    pub fn new() -> Self {
        Self { ready: false, leads: false, warnings: BTreeSet::new(), last_pass: Instant::now() }
    }

    fn respond(&self, path: &str) -> hyper::http::Result<Response<String>> {
        let check = |passes| (if passes { 200 } else { 503 }, String::new());
        let (status, body) = match path {
            "/livez" => check(self.last_pass.elapsed() < STUCK_AFTER),
            "/readyz" => check(self.ready),
            "/metrics" => (200, self.metrics()),
            _ => (404, String::new()),
        };
        Response::builder().status(status).header("content-type", "text/plain; version=0.0.4").body(body)
    }

    fn metrics(&self) -> String {
        let warnings = self.warnings.iter().map(|reason| format!("stoa_controller_warning{{reason=\"{reason}\"}} 1\n"));
        format!(
            "# HELP stoa_controller_leader 1 if this controller holds the lease, otherwise 0.\n\
             # TYPE stoa_controller_leader gauge\n\
             stoa_controller_leader {}\n\
             # HELP stoa_controller_warning 1 while the condition of a warning event lasts.\n\
             # TYPE stoa_controller_warning gauge\n{}",
            u8::from(self.leads),
            warnings.collect::<String>()
        )
    }
}

pub async fn serve(report: watch::Receiver<Report>) -> anyhow::Result<()> {
    let any = [SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT)), SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT))];
    let listener = TcpListener::bind(&any[..]).await.with_context(|| format!("listening on port {PORT}"))?;
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let (slot, report) = (slots.clone().acquire_owned().await?, report.clone());
        let (stream, _) = listener.accept().await?;
        let respond = move |request: Request<_>| std::future::ready(report.borrow().respond(request.uri().path()));
        let connection =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service_fn(respond));
        tokio::spawn(async move { drop((tokio::time::timeout(CONNECTION_LIMIT, connection).await, slot)) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metrics_have_the_series_that_the_alerts_use() {
        let series = |report: Report| {
            let body = report.respond("/metrics").unwrap().into_body();
            Vec::from_iter(body.lines().filter(|line| !line.starts_with('#')).map(String::from))
        };
        assert_eq!(series(Report::new()), ["stoa_controller_leader 0"]);
        assert_eq!(
            series(Report { leads: true, warnings: ["VolumeLost"].into(), ..Report::new() }),
            ["stoa_controller_leader 1", r#"stoa_controller_warning{reason="VolumeLost"} 1"#]
        );
    }
}
