//! Delivers batches of spans to an OpenTelemetry collector, with the retries that OTLP/HTTP specifies.

use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use stoa_env::{BootTime, Clock, RealClock};
use ureq::Agent;
use ureq::http::{HeaderName, HeaderValue, Uri};

use crate::config::TracesConfig;

/// Retries per batch. The delays add up to 15 s, which covers a collector's restart. New spans queue meanwhile.
const RETRIES_MAX: u32 = 5;
const FIRST_DELAY: Duration = Duration::from_millis(500);
/// Caps `Retry-After`, so that one response cannot stop the export for long.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// How often the same kind of failure is logged.
const WARN_EVERY: Duration = Duration::from_mins(1);
/// A response has only a count and a message.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Collector {
    agent: Agent,
    url: Uri,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// The status and time of the last logged failure.
    warned: Option<(Option<u16>, BootTime)>,
}

struct Failure {
    /// `None` if there was no response.
    status: Option<u16>,
    retry_after: Duration,
    reason: String,
}

impl Collector {
    pub fn new(config: &TracesConfig) -> anyhow::Result<Self> {
        let url = format!("{}/v1/traces", config.endpoint.0.trim_end_matches("/v1/traces")).parse()?;
        let headers = config.headers.iter().map(|(name, value)| {
            let header = name.parse().ok().zip(value.trim().parse().ok());
            header.with_context(|| format!("traces.headers: {name:?} has an invalid name or value"))
        });
        let headers = headers.collect::<anyhow::Result<_>>()?;
        Ok(Self { agent: crate::web::agent(&url, config.ca.as_deref())?, url, headers, warned: None })
    }

    /// Blocks until the batch is delivered or dropped.
    pub fn export(&mut self, batch: &str) {
        for retries in 0..=RETRIES_MAX {
            let Err(failure) = self.post(batch) else { return };
            if retries == RETRIES_MAX || !matches!(failure.status, None | Some(429 | 502..=504)) {
                return self.warn(&failure);
            }
            std::thread::sleep(failure.retry_after.max(FIRST_DELAY * (1 << retries)).min(DELAY_MAX));
        }
    }

    fn post(&self, batch: &str) -> Result<(), Failure> {
        let request = self.agent.post(&self.url).config().http_status_as_error(false).build();
        let request = self.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        let sent = request.content_type("application/json").send(batch);
        let mut response =
            sent.map_err(|error| Failure { status: None, retry_after: Duration::ZERO, reason: error.to_string() })?;
        let status = response.status();
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec().unwrap_or_default();
        let reason = match status.as_u16() {
            200..300 => match partial_failure(&body) {
                Some(reason) => reason,
                None => return Ok(()),
            },
            300..400 => format!("the collector returned {status}; use its direct URL"),
            _ => format!("the collector returned {status}"),
        };
        let seconds = response.headers().get("retry-after").and_then(|value| value.to_str().ok()?.parse().ok());
        Err(Failure { status: Some(status.as_u16()), retry_after: Duration::from_secs(seconds.unwrap_or(0)), reason })
    }

    fn warn(&mut self, failure: &Failure) {
        let now = RealClock.boot();
        if self.warned.is_none_or(|(status, at)| status != failure.status || now.since(at) >= WARN_EVERY) {
            self.warned = Some((failure.status, now));
            tracing::warn!(target: "stoa::machine::collector", error = failure.reason, "cannot export spans to traces.endpoint; dropping them");
        }
    }
}

fn partial_failure(body: &[u8]) -> Option<String> {
    let partial = &serde_json::from_slice::<Value>(body).ok()?["partialSuccess"];
    // Protobuf's JSON encoding allows a number or a string.
    let count = &partial["rejectedSpans"];
    let count = count.as_u64().or_else(|| count.as_str()?.parse().ok()).filter(|count| *count > 0)?;
    Some(format!("the collector rejected {count} spans: {:.200}", partial["errorMessage"].as_str().unwrap_or_default()))
}
