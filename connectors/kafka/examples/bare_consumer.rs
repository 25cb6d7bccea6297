//! The baseline of `stoa-bench ingest`: `bare_consumer BROKERS TOPIC RECORDS` decodes that many JSON records into a
//! struct and discards them. It then prints a line and waits, so that the caller can read its CPU time.

use anyhow::{Context, bail};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, Message};

#[derive(serde::Deserialize)]
#[expect(dead_code, reason = "decoded only to be measured")]
struct Record {
    id: i64,
    f0: f32,
    f1: f32,
    f2: f32,
    f3: f32,
    f4: f32,
    f5: f32,
    f6: f32,
    f7: f32,
}

fn main() -> anyhow::Result<()> {
    let [_, brokers, topic, records] = &Vec::from_iter(std::env::args())[..] else {
        bail!("usage: bare_consumer BROKERS TOPIC RECORDS");
    };
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", brokers)
        .set("group.id", "bare")
        .set("auto.offset.reset", "earliest")
        .set("fetch.queue.backoff.ms", "5")
        .create()?;
    consumer.subscribe(&[topic])?;
    for message in consumer.iter().take(records.parse()?) {
        std::hint::black_box(serde_json::from_slice::<Record>(message?.payload().context("no value")?)?);
    }
    println!("done");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}
