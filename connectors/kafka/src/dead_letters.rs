//! The format of dead letters, and their producer.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use futures_util::future::join_all;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use stoa_protocol::source::SourceDefinition;
use stoa_records::Record;

use crate::cluster::{Cluster, DEADLINE};
use crate::kafka::{Events, Kafka};

/// The size limit of a dead-letter topic that a worker creates: a dead letter is larger than its record.
const MESSAGE_BYTES_MAX: &str = "16777216";
const REASON_CHARS_MAX: usize = 2_000;
/// Our headers come last, and start with this one.
const FIRST_HEADER: &str = "stoa.source";

/// An unusable record and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    pub source: String,
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: Option<i64>,
    pub error: String,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// The key, value and headers did not fit into the dead-letter topic.
    pub omitted: bool,
    /// The aggregates and `stream` that count the record only through a replay.
    pub stream: Option<String>,
    /// See [`crate::replay::events`].
    pub pass: u8,
}

impl DeadLetter {
    pub fn new(source: &SourceDefinition, record: &Record<'_>, offset: i64, error: &str) -> Self {
        Self {
            source: source.full_name(),
            topic: source.topic.clone(),
            partition: record.partition,
            offset,
            timestamp_ms: record.timestamp_ms,
            error: error.chars().take(REASON_CHARS_MAX).collect(),
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: owned_headers(record.headers),
            omitted: false,
            stream: None,
            pass: 0,
        }
    }

    /// Reads a record of a dead-letter topic; `None` if it is not a dead letter.
    pub fn parse(record: &Record<'_>) -> Option<Self> {
        let (original, ours) =
            record.headers.split_at(record.headers.iter().rposition(|(name, _)| *name == FIRST_HEADER)?);
        let ours: BTreeMap<&str, &[u8]> = ours.iter().filter_map(|(name, value)| Some((*name, (*value)?))).collect();
        let text = |name| Some(String::from_utf8_lossy(ours.get(name)?).into_owned());
        Some(Self {
            source: text(FIRST_HEADER)?,
            topic: text("stoa.topic")?,
            partition: text("stoa.partition")?.parse().ok()?,
            offset: text("stoa.offset")?.parse().ok().filter(|offset| *offset >= 0)?,
            timestamp_ms: text("stoa.timestamp").and_then(|ms| ms.parse().ok()),
            error: text("stoa.error")?,
            key: ours.get("stoa.key").map(|key| key.to_vec()),
            value: record.value.map(<[u8]>::to_vec),
            headers: owned_headers(original),
            omitted: ours.contains_key("stoa.omitted"),
            stream: text("stoa.stream"),
            pass: text("stoa.pass").map_or(Some(0), |pass| pass.parse().ok())?,
        })
    }

    /// Calls `visit` with the original record.
    pub fn with_record<R>(&self, visit: impl FnOnce(&Record<'_>) -> R) -> R {
        let headers = &Vec::from_iter(self.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())));
        let Self { partition, timestamp_ms, .. } = *self;
        visit(&Record { key: self.key.as_deref(), value: self.value.as_deref(), headers, timestamp_ms, partition })
    }

    /// Roughly its size in memory.
    pub fn bytes(&self) -> usize {
        let bytes = |part: &Option<Vec<u8>>| part.as_ref().map_or(0, Vec::len);
        let headers: usize = self.headers.iter().map(|(name, value)| 64 + name.len() + bytes(value)).sum();
        512 + self.error.len() + bytes(&self.key) + bytes(&self.value) + headers
    }

    fn all_headers(&self) -> Vec<(String, Option<Vec<u8>>)> {
        let text = |value: &dyn ToString| Some(value.to_string().into_bytes());
        let ours = [
            (FIRST_HEADER, text(&self.source)),
            ("stoa.topic", text(&self.topic)),
            ("stoa.partition", text(&self.partition)),
            ("stoa.offset", text(&self.offset)),
            ("stoa.timestamp", self.timestamp_ms.and_then(|ms| text(&ms))),
            ("stoa.error", text(&self.error)),
            ("stoa.key", self.key.clone()),
            ("stoa.omitted", text(&true).filter(|_| self.omitted)),
            ("stoa.stream", self.stream.as_ref().filter(|_| !self.omitted).and_then(|stream| text(stream))),
            // Always with the stream, so that a letter still fits the topic when it moves to another pass.
            ("stoa.pass", text(&format!("{:03}", self.pass)).filter(|_| self.stream.is_some())),
        ];
        let ours = ours.into_iter().filter(|(_, value)| value.is_some()).map(|(name, value)| (name.to_owned(), value));
        self.headers.iter().cloned().chain(ours).collect()
    }
}

fn owned_headers(headers: &[(&str, Option<&[u8]>)]) -> Vec<(String, Option<Vec<u8>>)> {
    headers.iter().map(|(name, value)| ((*name).to_owned(), value.map(<[u8]>::to_vec))).collect()
}

/// Writes to a dead-letter topic. It connects, and creates the topic, on first use.
pub struct DeadLetterTopic {
    kafka: Kafka,
    name: String,
    producer: Option<Arc<FutureProducer<Events>>>,
}

impl DeadLetterTopic {
    pub fn new(kafka: &Kafka, source: &SourceDefinition) -> Self {
        Self { kafka: kafka.clone(), name: source.dead_letter_topic(), producer: None }
    }

    /// Returns once Kafka has acknowledged all of them.
    pub fn send(&mut self, cluster: &Cluster, letters: Vec<DeadLetter>) -> anyhow::Result<()> {
        if letters.is_empty() {
            return Ok(());
        }
        let sent = cluster.runtime.block_on(async {
            let producer = match self.producer.take() {
                Some(producer) => producer,
                None => self.connect().await?,
            };
            let results = join_all(letters.iter().map(|letter| self.produce(&producer, letter))).await;
            for (letter, mut result) in letters.into_iter().zip(results) {
                // The broker rejects a whole batch, so the letter may fit by itself.
                if result.as_ref().is_err_and(is_too_large) {
                    result = self.produce(&producer, &letter).await;
                }
                if result.as_ref().is_err_and(is_too_large) {
                    let short = DeadLetter { key: None, value: None, headers: Vec::new(), omitted: true, ..letter };
                    result = self.produce(&producer, &short).await;
                }
                result?;
            }
            self.producer = Some(producer);
            anyhow::Ok(())
        });
        sent.with_context(|| {
            format!("cannot write to the dead-letter topic {}; check that it exists and is writable", self.name)
        })
    }

    async fn connect(&self) -> anyhow::Result<Arc<FutureProducer<Events>>> {
        let admin: Arc<AdminClient<Events>> = self.kafka.writer()?;
        let options = AdminOptions::new().request_timeout(Some(DEADLINE));
        let topic = || NewTopic::new(&self.name, 1, TopicReplication::Fixed(-1));
        // Managed services may refuse the size. If both fail, the topic may still exist or be created automatically.
        for topic in [topic().set("max.message.bytes", MESSAGE_BYTES_MAX), topic()] {
            match admin.create_topics([&topic], &options).await.map_err(|error| anyhow!(error))?.pop() {
                Some(Err((_, code))) if code != RDKafkaErrorCode::TopicAlreadyExists => {
                    tracing::debug!("cannot create topic {}: {code}", self.name);
                }
                _ => break,
            }
        }
        Ok(self.kafka.writer()?)
    }

    async fn produce(&self, producer: &FutureProducer<Events>, letter: &DeadLetter) -> Result<(), KafkaError> {
        let key = format!("{}:{}:{}:{}", letter.source, letter.topic, letter.partition, letter.offset);
        let headers = letter
            .all_headers()
            .iter()
            .fold(OwnedHeaders::new(), |headers, (key, value)| headers.insert(Header { key, value: value.as_ref() }));
        let record =
            FutureRecord { payload: letter.value.as_ref(), ..FutureRecord::to(&self.name).key(&key).headers(headers) };
        match producer.send_result(record).map_err(|(error, _)| error)?.await {
            Ok(delivery) => delivery.map(drop).map_err(|(error, _)| error),
            Err(_) => Err(KafkaError::Canceled),
        }
    }
}

fn is_too_large(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(RDKafkaErrorCode::MessageSizeTooLarge | RDKafkaErrorCode::MessageBatchTooLarge)
    )
}

#[cfg(test)]
mod tests {
    use stoa_protocol::about::FullName;
    use stoa_protocol::source::RecordFormat;

    use super::*;

    #[test]
    fn a_record_cannot_forge_the_headers_of_its_dead_letter() {
        let source = SourceDefinition::new("s", "t", RecordFormat::Json, FullName::parse("", "p/g@1").unwrap());
        let headers = [
            ("stoa.source", Some(&b"other"[..])),
            ("stoa.key", Some(b"7")),
            ("stoa.omitted", Some(b"true")),
            ("a", None),
        ];
        let record = Record { key: None, value: Some(b"{"), headers: &headers, timestamp_ms: Some(5), partition: 2 };
        let letter = DeadLetter::new(&source, &record, 9, "not JSON");
        let stored = letter.all_headers();
        let stored = Vec::from_iter(stored.iter().map(|(name, value)| (name.as_str(), value.as_deref())));
        assert_eq!(DeadLetter::parse(&Record { headers: &stored, ..record }), Some(letter));
        assert_eq!(DeadLetter::parse(&record), None);
    }
}
