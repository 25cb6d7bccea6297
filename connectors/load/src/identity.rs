//! Which load a batch belongs to, so that a second run of the same load continues the first.
//!
//! The writer session of a load is a number of two halves: the hash of what the load is, and the microsecond at which it
//! began. So whoever runs the load again, on whatever machine, finds the session by its upper half ([`find_session`]) and learns
//! from it when the load began.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_client::{Client, WriteError};
use stoa_env::Transport;
use stoa_files::{ColumnMap, TextOptions};
use stoa_protocol::codec::Wire;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::repartition::Repartition;
use stoa_protocol::{FeatureGroup, FeatureGroupId};
use xxhash_rust::xxh3::xxh3_64;

/// Partitions that are asked at once: each question is a round of messages between the leader and its followers.
pub(super) const ASKED_AT_ONCE: usize = 64;
/// How long one partition may take to answer: a leader may have to be elected first.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// The most upper halves that a node looks up in one request.
const HASHES_AT_ONCE: usize = 4_096;

/// A generation and a schema version.
pub(super) type Schema = (FeatureGroupId, u32);

/// Everything that decides what the batches of a load are, but for the time at which it began. Two runs that agree in it are
/// of one load.
#[derive(Debug, Clone, Copy)]
pub struct LoadIdentity<'a> {
    /// The load's name, which its user may choose; a new one makes a load that has run run again.
    pub name: &'a str,
    /// The digest of the file, [`super::SourceFile::digest`].
    pub file_digest: u128,
    /// The group.
    pub group: &'a FeatureGroup,
    /// The group's partitions.
    pub set: &'a PartitionSet,
    /// As given to [`super::Batcher::new`].
    pub rows_per_batch: usize,
    /// The time of the load if its user has given one: all its runs have it then, and another time makes another load.
    pub at_us: Option<i64>,
    /// As in [`super::LoadOptions`]: the same file read in another way has other rows.
    pub map: &'a [ColumnMap],
    /// Likewise.
    pub text: &'a TextOptions,
}

impl LoadIdentity<'_> {
    /// XXH3-64 over all of it: the upper half of the load's session.
    ///
    /// The partitions' ranges are part of it. Were they to change between two runs, the second one would number other
    /// batches with the same numbers, and partitions would pass over rows that they do not have.
    fn hash(&self) -> u64 {
        self.hash_under((self.group.id, self.group.schema_version))
    }

    pub(super) fn hash_under(&self, schema: Schema) -> u64 {
        let mut bytes = Vec::new();
        // The version of what batches are made of and how; raised when files are read or batches are cut differently.
        2u32.put(&mut bytes);
        self.name.to_owned().put(&mut bytes);
        self.file_digest.put(&mut bytes);
        self.group.full_name().put(&mut bytes);
        schema.put(&mut bytes);
        (self.rows_per_batch as u64).put(&mut bytes);
        self.at_us.put(&mut bytes);
        self.set.id.put(&mut bytes);
        self.set.incarnation.put(&mut bytes);
        for partition in &self.set.partitions {
            partition.id.put(&mut bytes);
            partition.first_hash.put(&mut bytes);
        }
        // A load without such options is the one that programs without them have begun.
        format_options(self.map, self.text).into_iter().for_each(|said| said.put(&mut bytes));
        xxh3_64(&bytes)
    }
}

/// The options for reading a file, as text that does not depend on the order in which they were given.
pub(super) fn format_options(map: &[ColumnMap], text: &TextOptions) -> Vec<String> {
    let TextOptions { encoding, delimiter, decimal, dates, units } = text;
    let mut said: Vec<String> = map.iter().map(|ColumnMap { column, name }| format!("map {column}={name}")).collect();
    said.extend(units.iter().map(|(column, unit)| format!("unit {column}={unit}")));
    said.extend(encoding.iter().map(|encoding| format!("encoding {encoding}")));
    said.extend(delimiter.iter().map(|delimiter| format!("delimiter {delimiter}")));
    said.extend(decimal.iter().map(|decimal| format!("decimal {}", decimal.name())));
    said.extend(dates.iter().map(|dates| format!("dates {}", dates.name())));
    said.sort_unstable();
    said
}

/// The writer session of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadSession {
    /// Its number.
    pub id: u128,
    /// Whether a partition knows it: an earlier run has written under it.
    pub is_known: bool,
    /// What time it is, microseconds since 1970-01-01T00:00:00Z.
    pub now_us: i64,
}

impl LoadSession {
    /// That of a load that begins at a time, or began then.
    pub fn of(identity: &LoadIdentity<'_>, began_us: i64) -> Self {
        Self { id: session_id(identity.hash(), began_us), is_known: false, now_us: began_us }
    }

    /// The time that counts for the load, microseconds since 1970-01-01T00:00:00Z: when its first run began, or what its user
    /// has given. It is the event time of rows without one, and "in the future" is measured against it.
    pub fn at_us(&self) -> i64 {
        self.id as u64 as i64
    }

    /// The upper half, which all runs and parts of the load share.
    pub(super) fn prefix(&self) -> u64 {
        (self.id >> 64) as u64
    }
}

fn session_id(hash: u64, began_us: i64) -> u128 {
    u128::from(hash) << 64 | u128::from(began_us as u64)
}

/// The session under which a load is to be run, now that it is `own_now_us` by the clock of this machine.
///
/// All partitions are asked for the newest session of the load. Its batches go to the partitions side by side, so a run that
/// died early may have reached any of them and none of the others; and each forgets sessions by itself. The newest answer
/// counts: an older one is of a run that was forgotten where a later one asked, whose rows the later one has written again.
/// If no partition knows the load, it begins now: by the latest of the leaders' clocks rather than by that of this machine, so
/// that of two loads from two machines the later one stands.
///
/// With the session come the partitions to cut batches by. A load keeps those that it began with, whatever has split or merged since.
///
/// # Errors
/// [`WriteError`], if a partition cannot be asked. Without its answer an interrupted load might begin anew, and its rows
/// would stand in the place of what was written since.
pub async fn find_session<T: Transport>(
    client: &Client<T>,
    identity: &LoadIdentity<'_>,
    own_now_us: i64,
) -> Result<(LoadSession, PartitionSet), WriteError> {
    let found = find_under(client, identity, &[(identity.group.id, identity.group.schema_version)], own_now_us).await?;
    Ok((found.session, found.set))
}

/// A session, with the partitions and the schema that it began with.
pub(super) struct Found {
    pub session: LoadSession,
    pub set: PartitionSet,
    pub schema: Schema,
    /// Whether earlier runs may have written rows that the session does not cover.
    pub is_incomplete: bool,
}

impl Found {
    /// A session that begins now, and after this one.
    pub fn restarted(self, identity: &LoadIdentity<'_>, schema: Schema) -> Self {
        let LoadSession { is_known, now_us, .. } = self.session;
        let began_us = if is_known && self.schema == schema { now_us.max(self.session.at_us() + 1) } else { now_us };
        let session = LoadSession { id: session_id(identity.hash_under(schema), began_us), is_known: false, now_us };
        Self { session, set: identity.set.clone(), schema, ..self }
    }
}

/// Like [`find_session`], for a load that may have begun under any of these schemas.
pub(super) async fn find_under<T: Transport>(
    client: &Client<T>,
    identity: &LoadIdentity<'_>,
    schemas: &[Schema],
    own_now_us: i64,
) -> Result<Found, WriteError> {
    let unknown = |error| WriteError::NoPartition { what: format!("{error}"), map_version: client.map().version.0 };
    let history = if identity.set.is_as_made() { Vec::new() } else { client.repartitions().await.map_err(unknown)? };
    let mut hashes = Vec::new();
    for set in layouts(identity.set, &history) {
        hashes.extend(schemas.iter().map(|schema| LoadIdentity { set: &set, ..*identity }.hash_under(*schema)));
    }
    let (hashes, mut questions) = (&hashes, Vec::new());
    for partition in &identity.set.partitions {
        questions.extend((0..hashes.len()).step_by(HASHES_AT_ONCE).map(|first| (partition.id, first)));
    }
    let questions = questions.into_iter().map(|(partition, first)| async move {
        let hashes = &hashes[first..hashes.len().min(first + HASHES_AT_ONCE)];
        match hashes[..] {
            [hash] => client.newest_session(partition, hash, ANSWER_LIMIT).await,
            _ => client.newest_session_of(partition, hashes, ANSWER_LIMIT).await.map(Some),
        }
    });
    let answers: Vec<_> = stream::iter(questions).buffer_unordered(ASKED_AT_ONCE).try_collect().await?;
    // A partition whose leader is of an earlier program says nothing.
    let answers = || answers.iter().flatten();
    let now_us = answers().map(|answer| answer.time_us).max().unwrap_or(own_now_us);
    let known = answers().filter_map(|answer| answer.session).max_by_key(|session| *session as u64 as i64);
    let id = known.unwrap_or_else(|| session_id(hashes[0], identity.at_us.unwrap_or(now_us)));
    let at = hashes.iter().position(|hash| *hash == (id >> 64) as u64).unwrap_or(0);
    let set = layouts(identity.set, &history).nth(at / schemas.len()).expect("each hash is of a layout");
    Ok(Found {
        session: LoadSession { id, is_known: known.is_some(), now_us },
        set,
        schema: schemas[at % schemas.len()],
        is_incomplete: false,
    })
}

/// A set, and then what it was before each of its splits and merges, the last one first.
fn layouts<'a>(set: &PartitionSet, history: &'a [Repartition]) -> impl Iterator<Item = PartitionSet> + use<'a> {
    let mut earlier = history.iter().rev();
    std::iter::successors(Some(set.clone()), move |set| earlier.find_map(|repartition| repartition.undo(set)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_files::csv::Delimiter;
    use stoa_files::{DateOrder, DecimalSign};
    use stoa_protocol::{FeatureType, KeyType, PartitionSetId, Unit};

    #[test]
    fn each_part_of_the_identity_makes_another_session_and_each_time_one_that_is_found_beside_it() {
        let group = FeatureGroup::simple(7, "g", &[("id", KeyType::Int64)], &[("a", FeatureType::Int32)]);
        let newer = FeatureGroup { schema_version: 2, ..group.clone() };
        let other_name = FeatureGroup { version: 2, ..group.clone() };
        let set = PartitionSet { id: PartitionSetId(1), name: "s".into(), incarnation: 0, partitions: vec![] };
        let restored = PartitionSet { incarnation: 1, ..set.clone() };
        let base = LoadIdentity {
            name: "daily",
            file_digest: 1,
            group: &group,
            set: &set,
            rows_per_batch: 1_000,
            at_us: None,
            map: &[],
            text: &TextOptions::default(),
        };
        assert_eq!(
            base.hash(),
            17_951_325_590_908_155_431,
            "a load that was begun by a program of before is continued"
        );
        let map = ["Kunde=id", "id=a"].map(|map| map.parse::<ColumnMap>().unwrap());
        let reversed = [map[1].clone(), map[0].clone()];
        assert_eq!(LoadIdentity { map: &map, ..base }.hash(), LoadIdentity { map: &reversed, ..base }.hash());
        let unit = |unit| TextOptions { units: vec![("a".into(), unit)], ..TextOptions::default() };
        let texts = [
            TextOptions { encoding: Some("comma".into()), ..TextOptions::default() },
            TextOptions { delimiter: Some(Delimiter::Comma), ..TextOptions::default() },
            TextOptions { decimal: Some(DecimalSign::Comma), ..TextOptions::default() },
            TextOptions { dates: Some(DateOrder::DayFirst), ..TextOptions::default() },
            TextOptions { dates: Some(DateOrder::MonthFirst), ..TextOptions::default() },
            unit(Unit::Seconds),
            unit(Unit::Millis),
        ];
        let mut all = vec![
            base,
            LoadIdentity { name: "dail", ..base },
            LoadIdentity { file_digest: 2, ..base },
            LoadIdentity { group: &newer, ..base },
            LoadIdentity { group: &other_name, ..base },
            LoadIdentity { set: &restored, ..base },
            LoadIdentity { rows_per_batch: 1_001, ..base },
            LoadIdentity { at_us: Some(6), ..base },
            LoadIdentity { map: &map, ..base },
            LoadIdentity { map: &map[..1], ..base },
        ];
        all.extend(texts.iter().map(|text| LoadIdentity { text, ..base }));
        let mut hashes: Vec<u64> = all.iter().map(LoadIdentity::hash).collect();
        assert_eq!(hashes[0], base.hash());
        for at_us in [-1, 0, i64::MIN, i64::MAX] {
            let session = LoadSession::of(&base, at_us);
            assert_eq!((session.at_us(), (session.id >> 64) as u64), (at_us, hashes[0]));
        }
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), all.len());
    }
}
