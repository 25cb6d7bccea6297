//! Identifies a load, so that running it again resumes the first run.
//!
//! The ID of a load's writer session has two halves: a hash of the load's identity, and its start time in microseconds.
//! A later run on any machine finds the session by its upper half ([`find_session`]), and recovers the start time from
//! it.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_client::{Client, WriteError};
use stoa_env::Transport;
use stoa_files::{ColumnMap, TextOptions};
use stoa_protocol::map::PartitionSet;
use stoa_protocol::repartition::Repartition;
use stoa_protocol::{FeatureGroup, FeatureGroupId, Wire};
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of concurrent queries. Each costs a round trip between a partition's leader and its followers.
pub(super) const CONCURRENT_QUERIES_MAX: usize = 64;
/// The timeout for one partition's response, which allows for a leader election.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// The most upper halves that a node looks up in one request.
const HASHES_PER_REQUEST_MAX: usize = 4_096;

/// A generation and a schema version.
pub(super) type Schema = (FeatureGroupId, u32);

/// Everything that determines the batches of a load, except its start time. Two runs with the same identity are the
/// same load.
#[derive(Debug, Clone, Copy)]
pub struct LoadIdentity<'a> {
    /// The name of the load, which the user can choose. A new name makes a completed load run again.
    pub name: &'a str,
    /// The digest of the file, [`super::SourceFile::digest`].
    pub file_digest: u128,
    /// The group.
    pub group: &'a FeatureGroup,
    /// The group's partitions.
    pub set: &'a PartitionSet,
    /// As given to [`super::Batcher::new`].
    pub rows_per_batch: usize,
    /// The explicit load time, if the user gave one. A different time makes a different load.
    pub at_us: Option<i64>,
    /// As in [`super::LoadOptions`]. The same file has different rows under different options.
    pub map: &'a [ColumnMap],
    /// As in [`super::LoadOptions`].
    pub text: &'a TextOptions,
}

impl LoadIdentity<'_> {
    /// The XXH3-64 hash of the identity, which is the upper half of the session ID.
    ///
    /// It includes the partitions' hash ranges. If those changed between runs, the second run would give the same
    /// sequence numbers to different batches, and partitions would skip rows that they do not have.
    fn hash(&self) -> u64 {
        self.hash_under((self.group.id, self.group.schema_version))
    }

    /// A hash that is the same under every schema and partition layout of the generation.
    pub(super) fn input_hash(&self) -> u64 {
        let set = PartitionSet { incarnation: 0, partitions: Vec::new(), ..self.set.clone() };
        LoadIdentity { set: &set, ..*self }.hash_under((self.group.id, 0))
    }

    pub(super) fn hash_under(&self, schema: Schema) -> u64 {
        let mut bytes = Vec::new();
        // The batching version. Increase it whenever parsing or batch boundaries change.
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
        // No options add no bytes, so loads from releases without these options keep their identity.
        format_options(self.map, self.text).into_iter().for_each(|options| options.put(&mut bytes));
        xxh3_64(&bytes)
    }
}

/// The options for reading a file, as text that does not depend on the order in which they were given.
pub(super) fn format_options(map: &[ColumnMap], text: &TextOptions) -> Vec<String> {
    let TextOptions { encoding, delimiter, decimal, dates, units } = text;
    let mut options: Vec<String> =
        map.iter().map(|ColumnMap { column, name }| format!("map {column}={name}")).collect();
    options.extend(units.iter().map(|(column, unit)| format!("unit {column}={unit}")));
    options.extend(encoding.iter().map(|encoding| format!("encoding {encoding}")));
    options.extend(delimiter.iter().map(|delimiter| format!("delimiter {delimiter}")));
    options.extend(decimal.iter().map(|decimal| format!("decimal {}", decimal.name())));
    options.extend(dates.iter().map(|dates| format!("dates {}", dates.name())));
    options.sort_unstable();
    options
}

/// The writer session of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadSession {
    /// The session ID.
    pub id: u128,
    /// Whether a partition knows the session, because an earlier run has written in it.
    pub is_known: bool,
    /// The current time, in microseconds since the Unix epoch.
    pub now_us: i64,
}

impl LoadSession {
    /// The session of a load with this identity and start time.
    pub fn of(identity: &LoadIdentity<'_>, began_us: i64) -> Self {
        Self { id: session_id(identity.hash(), began_us), is_known: false, now_us: began_us }
    }

    /// The load time in microseconds since the Unix epoch: the start of its first run, or the time that the user gave.
    /// It is the event time of rows without one, and the reference for rejecting future events.
    pub fn at_us(&self) -> i64 {
        start_us_of(self.id)
    }

    /// The upper half, which all runs and parts of the load share.
    pub(super) fn prefix(&self) -> u64 {
        prefix_of(self.id)
    }
}

/// The upper half of a session ID.
pub(super) fn prefix_of(session: u128) -> u64 {
    (session >> 64) as u64
}

/// The lower half of a session ID.
pub(super) fn start_us_of(session: u128) -> i64 {
    session as u64 as i64
}

fn session_id(hash: u64, began_us: i64) -> u128 {
    u128::from(hash) << 64 | u128::from(began_us as u64)
}

/// Finds the session that a load should use, and the partition set to batch its rows by. `own_now_us` is the local
/// time.
///
/// Every partition is asked for its newest session of the load, because an interrupted run may have reached any subset
/// of them, and each evicts sessions independently. The newest session wins. An older one belongs to a run that a later
/// run did not find, and whose rows it has written again.
///
/// If no partition knows the load, it starts now. The latest of the leaders' clocks is used instead of the local one,
/// so that the later of two loads from different machines wins.
///
/// A load keeps the partitions that it started with, even if they have been split or merged since.
///
/// # Errors
/// [`WriteError`], if a partition does not respond. Without its answer, an interrupted load could start over and
/// overwrite newer writes.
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
    /// Whether another run has begun the session. Partitions may not know it yet.
    pub is_of_other_run: bool,
}

impl Found {
    /// A session that begins now, and after this one.
    pub fn restarted(self, identity: &LoadIdentity<'_>, schema: Schema) -> Self {
        let LoadSession { is_known, now_us, .. } = self.session;
        let began_us = if is_known && self.schema == schema { now_us.max(self.session.at_us() + 1) } else { now_us };
        let session = LoadSession { id: session_id(identity.hash_under(schema), began_us), is_known: false, now_us };
        Self { session, set: identity.set.clone(), schema, is_of_other_run: false, ..self }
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
    let (hashes, mut queries) = (&hashes, Vec::new());
    for partition in &identity.set.partitions {
        queries.extend((0..hashes.len()).step_by(HASHES_PER_REQUEST_MAX).map(|first| (partition.id, first)));
    }
    let queries = queries.into_iter().map(|(partition, first)| async move {
        let hashes = &hashes[first..hashes.len().min(first + HASHES_PER_REQUEST_MAX)];
        match hashes[..] {
            [hash] => client.newest_session(partition, hash, ANSWER_LIMIT).await,
            _ => client.newest_session_of(partition, hashes, ANSWER_LIMIT).await.map(Some),
        }
    });
    let answers: Vec<_> = stream::iter(queries).buffer_unordered(CONCURRENT_QUERIES_MAX).try_collect().await?;
    // A leader that runs an earlier release returns no answer.
    let answers = || answers.iter().flatten();
    let now_us = answers().map(|answer| answer.time_us).max().unwrap_or(own_now_us);
    let known = answers().filter_map(|answer| answer.session).max_by_key(|session| start_us_of(*session));
    let id = known.unwrap_or_else(|| session_id(hashes[0], identity.at_us.unwrap_or(now_us)));
    let at = hashes.iter().position(|hash| *hash == prefix_of(id)).unwrap_or(0);
    let set = layouts(identity.set, &history).nth(at / schemas.len()).expect("each hash is of a layout");
    Ok(Found {
        session: LoadSession { id, is_known: known.is_some(), now_us },
        set,
        schema: schemas[at % schemas.len()],
        is_incomplete: false,
        is_of_other_run: known.is_some(),
    })
}

/// Yields a partition set, and then its layout before each split or merge, newest first.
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
    fn every_identity_field_changes_the_prefix_and_the_start_time_does_not() {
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
