//! Decides which of two records of a key came first.
//!
//! Offsets order the records of a partition. A key moves when partitions are added, and then record timestamps decide.
//! A stored position may also be that of another topic, or of this one before it was recreated. Only times are left
//! to compare then.

use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::collections::{BTreeMap, HashMap};
use std::ops::{ControlFlow, Range};

use stoa_protocol::source::StartPosition;
use stoa_records::{Action, Failure, Rows};

use super::stored::Stored;
use super::time::Neighbors;
use super::{Input, Pending, Version};
use crate::cluster::{self, Cluster};
use crate::kafka::Kafka;
use crate::offsets::Topic;
use crate::scan::scan;
use crate::source::Source;

/// Records fetched in a round to check stored positions. Nearly all positions of another topic fail the check.
const CHECKS_MAX: usize = 4;

/// Merges the partitions of a round by record timestamp, and keeps the order within each.
pub fn merge(mut changes: Vec<Pending>) -> Vec<Pending> {
    changes.sort_by_key(|change| change.position);
    let mut earliest = HashMap::new();
    let mut ranked = Vec::from_iter(changes.into_iter().rev().map(|change| {
        let own = (change.produced_ms, change.event.commit_us);
        (*earliest.entry(change.position.0).and_modify(|rank| *rank = own.min(*rank)).or_insert(own), change)
    }));
    ranked.reverse();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, change)| change).collect()
}

pub struct TopicOrder<'a> {
    pub cluster: &'a Cluster,
    pub kafka: &'a Kafka,
    pub source: &'a Source,
    pub input: Input,
}

impl TopicOrder<'_> {
    /// Places each change among its stored versions. Kafka is not asked if they precede it in its own partition.
    pub fn neighbors(&self, changes: &[Pending], stored: &[Stored]) -> anyhow::Result<Vec<Neighbors>> {
        let mut index =
            Index::new(Topic { consumer: &self.kafka.observer, name: &self.source.definition().topic }, changes);
        let (mut neighbors, mut doubtful) = (vec![Neighbors::default(); changes.len()], Vec::new());
        for (at, (change, Stored { versions, .. })) in changes.iter().zip(stored).enumerate() {
            // A rejected change matters only if it is stored.
            if change.event.is_rejected && versions.iter().all(|version| version.position() != change.position) {
                continue;
            }
            for &version in versions {
                match index.compare(version, change)? {
                    Greater if by_time(version, change) == Less => doubtful.push((at, version)),
                    Less | Equal if self.input == Input::DeadLetters && index.is_outdated(change, version)? => {
                        note(&mut neighbors[at], version, Greater)
                    }
                    order => note(&mut neighbors[at], version, order),
                }
            }
        }
        // Equal times are common in a topic that is read again, so the others are checked first.
        doubtful.sort_by_key(|(at, version)| version.event.0.saturating_sub(changes[*at].latest_us()));
        // A wrongly rejected position is harmless only if its record is going to be read again.
        for doubtful in doubtful.chunks(if self.input == Input::DeadLetters { 1 } else { usize::MAX }) {
            let mut sample: Vec<(&Pending, Version)> = Vec::new();
            for &(at, version) in doubtful {
                if sample.len() < CHECKS_MAX && sample.iter().all(|(_, other)| *other != version) {
                    sample.push((&changes[at], version));
                }
            }
            let order = if sample.is_empty() || self.all_follow(&sample)? { Greater } else { Less };
            doubtful.iter().for_each(|&(at, version)| note(&mut neighbors[at], version, order));
        }
        Ok(neighbors)
    }

    /// False if the record at a version's position is not a later change of the same key.
    fn all_follow(&self, sample: &[(&Pending, Version)]) -> anyhow::Result<bool> {
        // A replay can hold this lock already.
        let _one_at_a_time = (self.input == Input::Topic).then(|| self.kafka.lock_scans());
        let consumer = self.kafka.consumer(self.cluster.id(), self.source.definition())?;
        let topic = Topic { consumer: &consumer, name: &self.source.definition().topic };
        let retained = topic.ranges(&topic.partitions_after_events()?)?;
        let mut decoder = cluster::decoder(self.cluster, self.kafka, self.source)?;
        let (mut rows, mut follow) = (Rows::default(), true);
        for (change, version) in sample {
            let (partition, offset) = version.position();
            if !follow || !retained.get(&partition).is_some_and(|range| range.contains(&offset)) {
                continue;
            }
            scan(topic, [(partition, offset..offset + 1)].into(), |_, record| {
                match decoder.decode(record, self.cluster.now_us(), &mut rows) {
                    Ok(()) => {
                        follow = rows
                            .iter()
                            .any(|(action, row)| matches!(action, Action::Skip(_)) || row.key == change.row.key)
                    }
                    Err(Failure::Unavailable(why)) => anyhow::bail!(why),
                    // It may be a truncate, or the definition has changed.
                    Err(_) => {}
                }
                follow &= partition == change.position.0 || record.timestamp_ms >= Some(change.produced_ms);
                Ok(ControlFlow::Break(()))
            })?;
        }
        Ok(follow)
    }
}

fn note(neighbors: &mut Neighbors, version: Version, order: Ordering) {
    match order {
        Less => neighbors.before = neighbors.before.max(Some(version)),
        Equal => neighbors.same = neighbors.same.max(Some(version)),
        Greater => neighbors.after = Some(neighbors.after.map_or(version, |after| after.min(version))),
    }
}

fn by_time(version: Version, change: &Pending) -> Ordering {
    version.event.0.cmp(&change.latest_us()).then(Less)
}

/// The brokers' responses during one round.
struct Index<'a> {
    topic: Topic<'a>,
    /// The first and last record timestamp of each partition in the round.
    periods: HashMap<i32, (i64, i64)>,
    retained: Option<BTreeMap<i32, Range<i64>>>,
    /// By partition and timestamp.
    offsets: HashMap<(i32, i64), i64>,
}

impl<'a> Index<'a> {
    fn new(topic: Topic<'a>, changes: &[Pending]) -> Self {
        let mut periods = HashMap::new();
        for &Pending { position: (partition, _), produced_ms: ms, .. } in changes {
            let period = periods.entry(partition).or_insert((ms, ms));
            *period = (ms.min(period.0), ms.max(period.1));
        }
        Self { topic, periods, retained: None, offsets: HashMap::new() }
    }

    /// `Less` if the version's record precedes the change.
    fn compare(&mut self, version: Version, change: &Pending) -> anyhow::Result<Ordering> {
        let (partition, offset) = version.position();
        let is_same_partition = partition == change.position.0;
        if is_same_partition && offset <= change.position.1 {
            return Ok(offset.cmp(&change.position.1));
        }
        let retained = match &mut self.retained {
            Some(retained) => retained,
            unknown => unknown.insert(self.topic.ranges(&self.topic.partitions()?)?),
        };
        let retained = retained.get(&partition).cloned().unwrap_or_default();
        if is_same_partition && offset < retained.end {
            return Ok(Greater);
        }
        if retained.contains(&offset) {
            // The period of the whole round usually decides, which saves a request for each change.
            for (first_ms, last_ms) in [self.periods[&change.position.0], (change.produced_ms, change.produced_ms)] {
                if offset < self.offset_at(partition, first_ms)? {
                    return Ok(Less);
                }
                if offset >= self.offset_at(partition, last_ms.saturating_add(1))? {
                    return Ok(Greater);
                }
            }
        }
        Ok(by_time(version, change))
    }

    /// Whether a dead letter is from an earlier topic: the version is newer by both its time and its record's timestamp.
    fn is_outdated(&mut self, letter: &Pending, version: Version) -> anyhow::Result<bool> {
        let (partition, offset) = version.position();
        Ok(by_time(version, letter) == Greater
            && offset >= self.offset_at(partition, letter.produced_ms.saturating_add(1))?)
    }

    fn offset_at(&mut self, partition: i32, ms: i64) -> anyhow::Result<i64> {
        if let Some(offset) = self.offsets.get(&(partition, ms)) {
            return Ok(*offset);
        }
        let offset = self.topic.offsets(&[partition], StartPosition::Time(ms.saturating_mul(1_000)))?[&partition];
        self.offsets.insert((partition, ms), offset);
        Ok(offset)
    }
}
