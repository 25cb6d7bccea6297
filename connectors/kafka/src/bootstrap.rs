//! Reconnects a consumer that has forgotten all brokers.
//!
//! While all brokers are fenced, for example after a pause of their controller, their metadata lists none. librdkafka
//! then drops every address, including the bootstrap servers, and may never connect again. Producers and admin clients
//! are replaced after an error, but consumers are long-lived.

use std::ffi::CString;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::bindings::rd_kafka_brokers_add;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::KafkaResult;

use crate::kafka::Consumer;

/// How long a consumer waits for an answer before it suspects this.
pub const SILENCE: Duration = Duration::from_secs(5);
/// librdkafka keeps a copy of the list for each call.
const INTERVAL: Duration = Duration::from_secs(10);

pub struct Bootstrap {
    servers: CString,
    added: Mutex<Instant>,
}

impl Bootstrap {
    pub fn new(config: &ClientConfig) -> KafkaResult<Self> {
        let servers = CString::new(config.get("bootstrap.servers").unwrap_or_default())?;
        Ok(Self { servers, added: Mutex::new(Instant::now()) })
    }
}

/// Adds the bootstrap servers again. A connected consumer drops them with its next metadata.
#[allow(unsafe_code, reason = "rdkafka has no wrapper for this function")]
pub fn rebootstrap(consumer: &Consumer) {
    let Bootstrap { servers, added } = &consumer.context().bootstrap;
    let mut added = added.lock().unwrap_or_else(PoisonError::into_inner);
    if added.elapsed() >= INTERVAL {
        *added = Instant::now();
        // SAFETY: the client is borrowed and the string ends in NUL. librdkafka copies it under its own lock.
        unsafe { rd_kafka_brokers_add(consumer.client().native_ptr(), servers.as_ptr()) };
    }
}
