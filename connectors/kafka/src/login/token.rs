//! A bearer token, and its way into librdkafka.

use std::ffi::CString;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use rdkafka::ClientContext;
use rdkafka::admin::AdminClient;
use rdkafka::bindings::rd_kafka_oauthbearer_set_token;
use rdkafka::client::NativeClient;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::producer::{FutureProducer, Producer};
use rdkafka::types::RDKafkaRespErr;

/// Not `Debug`, because it is a secret.
#[derive(Clone)]
pub struct Token {
    value: CString,
    expires: SystemTime,
    /// The names and values of SASL extensions, alternating.
    extensions: Vec<CString>,
}

impl Token {
    pub fn new(value: &str, expires: SystemTime, extensions: Vec<CString>) -> anyhow::Result<Self> {
        ensure!(!value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic()), "the token is malformed");
        ensure!(expires > SystemTime::now(), "the credentials have already expired");
        Ok(Self { value: CString::new(value)?, expires, extensions })
    }

    pub fn time_left(&self) -> Duration {
        self.expires.duration_since(SystemTime::now()).unwrap_or_default()
    }

    #[allow(unsafe_code, reason = "rdkafka has no wrapper for this function")]
    pub fn give_to(&self, client: &dyn KafkaClient) {
        let mut extensions = Vec::from_iter(self.extensions.iter().map(|text| text.as_ptr()));
        // Never shown, since it can quote the token.
        let mut reason = [0; 256];
        // SAFETY: the client is borrowed, the strings end in NUL, and both arrays are passed with their lengths.
        // librdkafka copies the strings under its own lock, and keeps no pointer.
        let code = unsafe {
            rd_kafka_oauthbearer_set_token(
                client.native().ptr(),
                self.value.as_ptr(),
                self.expires.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64,
                c"stoa-ingest".as_ptr(),
                extensions.as_mut_ptr(),
                extensions.len(),
                reason.as_mut_ptr(),
                reason.len(),
            )
        };
        if code != RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR && !self.time_left().is_zero() {
            tracing::warn!("the Kafka client refused a token: {code:?}");
        }
    }
}

/// A consumer, producer or admin client.
pub trait KafkaClient: Send + Sync + 'static {
    fn native(&self) -> &NativeClient;
}

impl<C: ConsumerContext + 'static> KafkaClient for BaseConsumer<C> {
    fn native(&self) -> &NativeClient {
        self.client().native_client()
    }
}

impl<C: ClientContext + 'static> KafkaClient for FutureProducer<C> {
    fn native(&self) -> &NativeClient {
        self.client().native_client()
    }
}

impl<C: ClientContext + 'static> KafkaClient for AdminClient<C> {
    fn native(&self) -> &NativeClient {
        self.inner().native_client()
    }
}
