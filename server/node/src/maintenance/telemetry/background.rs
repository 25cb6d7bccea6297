//! The metrics of background work.

use prometheus::{Counter, Gauge, IntCounterVec, Opts, Registry};
use stoa_env::background::Usage;

use crate::context::metrics::register;

pub(crate) fn report(registry: &Registry, usage: Usage) {
    let counter = |name, help, value| register(registry, Counter::new(name, help)).inc_by(value);
    let help = "CPU time charged to the background budget.";
    counter("stoa_background_cpu_seconds_total", help, usage.cpu.as_secs_f64());
    let help = "Bytes of disk traffic charged to the background budget.";
    counter("stoa_background_disk_bytes_total", help, usage.disk_bytes as f64);
    let help = "Time that background jobs have waited for their budget, summed over jobs.";
    counter("stoa_background_throttled_seconds_total", help, usage.throttled.as_secs_f64());

    let limit = |name, help, limit: Option<f64>| register(registry, Gauge::new(name, help)).set(limit.unwrap_or(0.0));
    let help = "Current CPU limit of background work in cores; 0 if there is none.";
    limit("stoa_background_cpu_limit_cores", help, usage.cpu_limit);
    let help = "Current disk limit of background work in bytes per second; 0 if there is none.";
    limit("stoa_background_disk_limit_bytes", help, usage.disk_limit);

    let help = "Bytes of bulk responses sent over TCP, by the kind of thread: bulk or reads.";
    let sent = register(registry, IntCounterVec::new(Opts::new("stoa_bulk_sent_bytes_total", help), &["thread"]));
    sent.with_label_values(&["bulk"]).inc_by(usage.sent_by_bulk_threads);
    sent.with_label_values(&["reads"]).inc_by(usage.sent_by_read_threads);
}
