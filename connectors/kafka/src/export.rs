//! Decodes the topics of a feature group's sources for `stoa rebuild`, which runs this program.
//!
//! Each input line starts a round, which reads up to the topics' current ends. The first line is a [`Request`]. The
//! output has row batches, each after a line `{"bytes": N}`, and a line with a [`Summary`] at the end of each round.

mod partition;
mod topic;

use std::collections::BTreeMap;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use stoa_protocol::rebuild::Redefinition;
use stoa_protocol::{FeatureGroup, Wire};

use self::partition::prefix_of;
use self::topic::Export;
use crate::cluster::Cluster;
use crate::kafka::Kafka;
use crate::print;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    /// The current generation with the new features, and the [`Redefinition`], both in hexadecimal.
    group: String,
    change: String,
    sources: Vec<String>,
    dry_run: bool,
    kafka_only: bool,
    /// The start of the longest window.
    oldest_us: i64,
    /// The time of the last replacing load.
    replaced_us: Option<i64>,
    /// By stream prefix: the first offset and the number of records in history.
    archived: BTreeMap<String, (i64, i64)>,
}

/// It covers all rounds so far.
#[derive(Default, Serialize)]
struct Summary {
    records: i64,
    /// Those that are still unusable.
    dead_letters: u64,
    /// By stream prefix: the offset from which the output supersedes history.
    streams: BTreeMap<String, i64>,
    /// Messages about records that Kafka lacks and history may have.
    deleted: Vec<String>,
    /// Messages about records that the rebuild would lose.
    missing: Vec<String>,
    /// With `kafka_only`, the time of the newest counted event whose stream belongs to no current source.
    other_stream_us: Option<i64>,
    /// Those of each source, in hexadecimal.
    checkpoints: Vec<String>,
}

pub fn run(cluster: &Cluster, kafka: &Kafka) -> anyhow::Result<u8> {
    let mut lines = std::io::stdin().lines();
    let request: Request = serde_json::from_str(&lines.next().context("start this with `stoa rebuild`")??)
        .context("`stoa-ingest` and the Python package are from different releases; install the same one")?;
    let (group, change): (FeatureGroup, Redefinition) = (from_hex(&request.group)?, from_hex(&request.change)?);
    let open = |name: &String| Export::open(cluster, kafka, name, (&group, &change), &request);
    let mut exports = request.sources.iter().map(open).collect::<anyhow::Result<Vec<_>>>()?;
    let marks = match request.sources.first().filter(|_| request.kafka_only) {
        Some(name) => cluster.stream_marks(&cluster.open_source(name)?)?.unwrap_or_default(),
        None => BTreeMap::new(),
    };
    loop {
        let mut summary = Summary::default();
        for export in &mut exports {
            export.read()?;
            export.summarize(&mut summary);
        }
        let others = marks.values().filter(|mark| !summary.streams.contains_key(&prefix_of(mark.stream)));
        summary.other_stream_us = others.map(|mark| mark.newest_us).max();
        print(&serde_json::to_string(&summary)?)?;
        if lines.next().transpose()?.is_none() {
            return Ok(0);
        }
    }
}

fn from_hex<T: Wire>(text: &str) -> anyhow::Result<T> {
    let bytes = text.as_bytes().chunks(2).map(|pair| Ok(u8::from_str_radix(str::from_utf8(pair)?, 16)?));
    Ok(T::from_bytes(&bytes.collect::<anyhow::Result<Vec<u8>>>()?)?)
}
