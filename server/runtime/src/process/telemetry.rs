//! Rotates the intervals of the last hour's traffic history, and exports spans as OTLP JSON.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::{Value, json};
use stoa_env::trace::{Span, SpanSink};
use stoa_env::{Clock, RealClock, RealDisk};
use stoa_node::Node;
use stoa_protocol::traffic::INTERVAL_US;

use super::collector::Collector;
use crate::config::{Config, TracesConfig};

/// The length of the span queue. Further spans are dropped, so that no request waits for the collector.
const QUEUED_SPANS_MAX: usize = 2_048;
/// How long a span waits for others to form a batch.
const BATCH_DELAY: Duration = Duration::from_millis(200);

/// Ends each interval on a wall clock boundary, so that the intervals of all nodes can be summed.
pub(super) async fn rotate_intervals(node: Weak<Node<RealDisk>>) {
    loop {
        let now_us = RealClock.wall().0;
        let left_us = INTERVAL_US - now_us.rem_euclid(INTERVAL_US);
        tokio::time::sleep(Duration::from_micros(left_us.unsigned_abs())).await;
        let Some(node) = node.upgrade() else { return };
        node.metrics.end_interval(now_us + left_us);
    }
}

/// Starts a thread that exports spans until the last handle to the sink is dropped.
pub(super) fn export(traces: &TracesConfig, of: &Config) -> anyhow::Result<SpanSink> {
    let mut collector = Collector::new(traces)?;
    let resource = attributes(&[
        ("service.name", "stoa".into()),
        ("service.namespace", of.cluster_name.clone()),
        ("service.instance.id", of.node.to_string()),
        ("cloud.availability_zone", of.zone.clone()),
    ]);
    let (sender, queue) = sync_channel(QUEUED_SPANS_MAX);
    let overflow = Arc::new(AtomicU64::new(0));
    let dropped = overflow.clone();
    std::thread::Builder::new().name("traces".into()).spawn(move || {
        let mut was_full = false;
        while let Ok(first) = queue.recv() {
            std::thread::sleep(BATCH_DELAY);
            let spans: Vec<Value> = std::iter::once(first).chain(queue.try_iter().take(QUEUED_SPANS_MAX)).collect();
            let scope = json!({"scope": {"name": "stoa"}, "spans": spans});
            let body = json!({"resourceSpans": [{"resource": {"attributes": resource}, "scopeSpans": [scope]}]});
            collector.export(&body.to_string());
            let spans = dropped.swap(0, Ordering::Relaxed);
            if !std::mem::replace(&mut was_full, spans > 0) && spans > 0 {
                tracing::warn!(target: "stoa::machine::telemetry", spans, "the queue for traces.endpoint is full; dropping spans until it has room");
            }
        }
    })?;
    Ok(Arc::new(move |span| {
        if sender.try_send(otlp(span)).is_err() {
            overflow.fetch_add(1, Ordering::Relaxed);
        }
    }))
}

fn otlp(span: &Span) -> Value {
    let parent = if span.trace.parent == 0 { String::new() } else { format!("{:016x}", span.trace.parent) };
    json!({
        "traceId": format!("{:032x}", span.trace.id), "spanId": format!("{:016x}", span.id), "parentSpanId": parent,
        "name": span.name, "kind": span.kind as u8, "attributes": attributes(&span.attributes),
        "startTimeUnixNano": format!("{}000", span.start.0), "endTimeUnixNano": format!("{}000", span.end.0),
        "status": span.error.as_ref().map_or(json!({}), |error| json!({"code": 2, "message": error})),
    })
}

fn attributes(all: &[(&str, String)]) -> Value {
    all.iter().map(|(key, value)| json!({"key": key, "value": {"stringValue": value}})).collect()
}
