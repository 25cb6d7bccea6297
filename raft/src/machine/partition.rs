//! The state machine of a store partition, and the view through which other threads read it.

use std::cmp::Ordering;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use stoa_env::{BootTime, Clock};
use stoa_protocol::codec::{DecodeError, Reader, Wire};
use stoa_protocol::message::{DigestAnswer, WriteAnswer};
use stoa_protocol::recent_writes::RecentWrites;
use stoa_protocol::{ErrorBody, Feature, FeatureGroup, FeatureGroupId, LogIndex};
use stoa_store::{
    Command, Finish, Outcome, Partition, PartitionReader, RepartitionStep, RestoreError, SnapshotBase, StoreOptions,
};

use crate::machine::apply_results::ApplyResults;
use crate::machine::partition_time::PartitionTime;
use crate::machine::recent_writers::RecentWriters;
use crate::machine::{ApplyError, Machine, SnapshotPart};
use crate::snapshot::{SnapshotChunk, SnapshotEnds};
use stoa_protocol::versions::*;

/// The number of rows per step of memory compaction. A step delays commands by one or two milliseconds.
const COMPACTION_ROWS: usize = 8_192;

/// Applies log entries to one partition of the store.
pub struct PartitionMachine {
    partition: Partition,
    options: StoreOptions,
    /// The highest cluster version that this node supports.
    version_max: u32,
    /// Returns the cluster version as known to this node, which determines the snapshot format.
    cluster_version: Box<dyn Fn() -> u32 + Send + Sync>,
    /// Used only to record when a timestamp was applied. The replicated state never depends on it.
    clock: Arc<dyn Clock>,
    view: PartitionView,
    /// The file of each snapshot chunk, for error messages. Kept until all rows are hydrated (loaded into memory).
    files: Vec<PathBuf>,
    writers: RecentWriters,
}

/// The lowest cluster version at which a command may be proposed. Older releases cannot decode it.
fn version_of(command: &Command) -> u32 {
    match command {
        _ if command.is_exact() => EXACT_VERSION,
        Command::Append { .. } => stoa_protocol::versions::LOGGING_VERSION,
        Command::SeparateSessions
        | Command::WriteRemainder { group: Some(_), .. }
        | Command::Repartition { transfer: RepartitionStep::Finish(Finish { projects: Some(_), .. }), .. } => {
            RECOVERY_VERSION
        }
        Command::Packed(pack) => pack.writes().iter().map(version_of).fold(PACKING_VERSION, u32::max),
        Command::Purge { .. } => QUALITY_VERSION,
        Command::Insert { .. } | Command::RewindClock { .. } => LOADS_VERSION,
        Command::WriteCopied { .. } => GENERATIONS_VERSION,
        Command::WriteRemainder { .. } => HISTORY_VERSION,
        Command::Replace { .. } => FEDERATION_VERSION,
        Command::Restore { .. } => BACKUP_VERSION,
        Command::Repartition { .. } => REPARTITION_VERSION,
        Command::Define(group) if stoa_protocol::aggregate::has_options(&group.features) => STREAMS_VERSION,
        Command::Define(group) if group.has_aggregates() => AGGREGATES_VERSION,
        Command::GuardedSweep { .. } | Command::Rewind { .. } => GENERATIONS_VERSION,
        Command::Stamp { .. } | Command::Sweep(_) => EXPIRY_VERSION,
        Command::Define(_) | Command::Write { .. } => VALUE_TIMES_VERSION,
        Command::DefineByRow(group) if group.has_units() => FILE_COLUMNS_VERSION,
        Command::DefineByRow(group) if group.features.iter().any(|feature| feature.storage.is_some()) => {
            STORAGE_VERSION
        }
        Command::DefineByRow(group) if group.features.iter().any(Feature::has_more) => EVOLUTION_VERSION,
        Command::DefineByRow(group) if group.ttl.is_some() => EXPIRY_VERSION,
        Command::Noop | Command::DefineByRow(_) | Command::WriteByRow { .. } => FIRST_VERSION,
    }
}

/// Encodes a command for the log. Before cluster version `VALUE_TIMES_VERSION`, definitions and writes use the older
/// form with one event time per row.
pub fn partition_entry(command: Command, cluster_version: u32) -> Bytes {
    match cluster_version >= VALUE_TIMES_VERSION {
        true => command.encode(),
        false => command.by_row().encode(),
    }
}

/// Splits the response to a packed entry into the results of its writes.
pub(crate) fn unpack_results(packed: &Bytes) -> Result<Vec<Result<Bytes, ErrorBody>>, DecodeError> {
    let (mut input, mut results) = (Reader::new(packed), Vec::new());
    while input.left() > 0 {
        results.push(match Option::<ErrorBody>::get(&mut input)? {
            Some(error) => Err(error),
            None => Ok(Vec::<u8>::get(&mut input)?.into()),
        });
    }
    Ok(results)
}

/// The handle through which other threads read a partition. Clones share it. Installing a snapshot replaces the
/// partition behind it. Its lock is held only to copy a handle, never while rows are read or written.
#[derive(Clone)]
pub struct PartitionView {
    shared: Arc<RwLock<Shared>>,
    time: Arc<PartitionTime>,
    apply_results: Arc<ApplyResults>,
}

struct Shared {
    reader: PartitionReader,
    definitions: Arc<Vec<FeatureGroup>>,
}

impl PartitionView {
    /// A reader of the current partition.
    pub fn reader(&self) -> PartitionReader {
        self.shared.read().unwrap_or_else(|e| e.into_inner()).reader.clone()
    }

    /// The feature groups that the partition's log has defined.
    pub fn definitions(&self) -> Arc<Vec<FeatureGroup>> {
        self.shared.read().unwrap_or_else(|e| e.into_inner()).definitions.clone()
    }

    /// The definition of one feature group.
    pub fn definition(&self, id: FeatureGroupId) -> Option<FeatureGroup> {
        self.definitions().iter().find(|group| group.id == id).cloned()
    }

    /// Whether any feature group of the partition has rows that expire.
    #[inline]
    pub fn expires(&self) -> bool {
        self.time.expires()
    }

    /// The partition time on this replica, in microseconds since 1970: the newest timestamp in its log, plus the time
    /// that has passed since on its own clock. It is `i64::MIN` before the first timestamp. Only a rewind decreases it.
    pub fn time_us(&self, now: BootTime) -> i64 {
        self.time.now_us(now)
    }

    /// Whether a timestamp would make the partition time leap far ahead of this replica's estimate, as after a long
    /// downtime.
    pub fn would_leap(&self, stamp_us: i64, now: BootTime) -> bool {
        self.time.would_leap(stamp_us, now)
    }

    /// Microseconds since the partition time last leapt on this replica, or `i64::MAX` if it never has.
    pub fn since_leap_us(&self, now: BootTime) -> i64 {
        self.time.since_leap_us(now)
    }

    /// The logical digests of the partition, all at the same log index.
    pub fn digest(&self) -> DigestAnswer {
        self.reader().digest()
    }
}

impl PartitionMachine {
    /// Creates an empty partition and its view. Commands that need a cluster version above `version_max` halt the
    /// replica.
    pub fn new(options: StoreOptions, version_max: u32, clock: Arc<dyn Clock>) -> (Self, PartitionView) {
        let (partition, reader) = Partition::new(options.clone());
        let shared = Shared { reader, definitions: Arc::default() };
        let view = PartitionView {
            shared: Arc::new(RwLock::new(shared)),
            time: Arc::default(),
            apply_results: Arc::default(),
        };
        let cluster_version = Box::new(|| FIRST_VERSION);
        let (files, writers) = Default::default();
        (Self { partition, options, version_max, cluster_version, clock, view: view.clone(), files, writers }, view)
    }

    /// Sets the clock drift, in parts per million, that the partition time corrects.
    pub fn with_clock_drift(self, ppm: u32) -> Self {
        self.view.time.set_drift(ppm);
        self
    }

    /// Sets the function that returns the cluster version. Without it, snapshots have no deltas.
    pub fn in_cluster(self, version: impl Fn() -> u32 + Send + Sync + 'static) -> Self {
        Self { cluster_version: Box::new(version), ..self }
    }

    /// The last writes to a feature group. A repeated load uses them to decide whether it can resume its earlier
    /// `session` instead of writing all rows again.
    pub fn recent_writes(&self, group: FeatureGroupId, session: u128) -> RecentWrites {
        let mut recent = self.writers.of(group);
        // The time of the last write is unknown after a start from a snapshot. An upper bound is used instead.
        let is_empty = recent.has_only_fill || self.partition.groups().all(|defined| defined.id != group);
        let upper_bound_us = if is_empty { i64::MIN } else { self.partition.time_us() };
        recent.written_us = self.view.reader().statistics(group, 0).written_us.unwrap_or(upper_bound_us);
        recent.has_session = self.partition.session(session).last > 0;
        recent
    }

    /// The partition, for inspection between two entries.
    pub fn partition(&self) -> &Partition {
        &self.partition
    }

    fn respond(&self, outcome: Outcome) -> Result<Bytes, ApplyError> {
        match outcome {
            Outcome::Noop => Ok(Bytes::new()),
            Outcome::Defined => {
                self.publish_definitions();
                Ok(Bytes::new())
            }
            Outcome::Swept(removed) => Ok(removed.to_bytes().into()),
            Outcome::Repartitioned(index) => Ok(index.to_bytes().into()),
            Outcome::Restored(counts) => Ok(counts.to_bytes().into()),
            Outcome::Wrote(answer) => Ok(WriteAnswer::to_bytes(&answer).into()),
            Outcome::Packed(outcomes) => {
                let mut out = Vec::new();
                for outcome in outcomes {
                    match self.respond(outcome) {
                        Err(ApplyError::Refused(error)) => Some(error).put(&mut out),
                        response => (None::<ErrorBody>, Vec::from(response?)).put(&mut out),
                    }
                }
                Ok(out.into())
            }
            Outcome::Refused(error) => Err(error.into()),
            Outcome::Damaged(error) => Err(ApplyError::Damaged(snapshot_error(&self.files, &error).to_string())),
        }
    }

    fn publish_time(&self, before_us: i64) {
        let time_us = self.partition.time_us();
        match time_us.cmp(&before_us) {
            Ordering::Greater => self.view.time.advance(time_us, self.clock.boot()),
            Ordering::Less => self.view.time.rewind(time_us, self.clock.boot()),
            Ordering::Equal => {}
        }
    }

    fn publish_definitions(&self) {
        let definitions = Arc::new(self.partition.groups().cloned().collect::<Vec<_>>());
        // Dropped feature groups have no readers.
        self.view.time.set_expires(definitions.iter().any(|group| group.depends_on_time() && !group.has_ended()));
        self.view.shared.write().unwrap_or_else(|e| e.into_inner()).definitions = definitions;
    }
}

impl Machine for PartitionMachine {
    fn checks_chunks(&self) -> bool {
        true
    }

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Result<Bytes, ApplyError> {
        let command = Command::decode(command).map_err(ApplyError::Unreadable)?;
        let version = version_of(&command);
        if version > self.version_max {
            let error =
                DecodeError::invalid("a command's cluster version", version, format!("up to {}", self.version_max));
            return Err(ApplyError::Unreadable(error));
        }
        if matches!(&command, Command::Define(group) | Command::DefineByRow(group) if group.depends_on_time()) {
            // Set this before the definition becomes visible, because its readers need the time.
            self.view.time.set_expires(true);
        }
        let before = self.partition.time_us();
        let outcome = self.partition.apply(index, &command);
        self.view.apply_results.record(index, &outcome);
        self.writers.record(&command, &outcome, &self.view);
        self.publish_time(before);
        self.respond(outcome)
    }

    fn apply_results(&self) -> Arc<ApplyResults> {
        self.view.apply_results.clone()
    }

    fn skip(&mut self, index: LogIndex) {
        // Entry 0 is the initial membership. An empty partition is already at index 0.
        if index > LogIndex(0) {
            self.partition.apply(index, &Command::Noop);
        }
    }

    fn snapshot(&self, base: Option<&SnapshotEnds>) -> Box<dyn Iterator<Item = io::Result<SnapshotPart>> + Send> {
        let base = base.and_then(|ends| SnapshotBase::read(&ends.first, &ends.last));
        let files = self.files.clone();
        let parts = match (self.cluster_version)() >= WRITES_VERSION {
            true => self.partition.snapshot_with_deltas(base.as_ref()),
            false => self.partition.snapshot_reusing(base.as_ref()),
        };
        Box::new(parts.map(move |part| part.map_err(|error| snapshot_error(&files, &error))))
    }

    fn restore(&mut self, chunks: Vec<SnapshotChunk>) -> io::Result<()> {
        let (sources, files) =
            chunks.into_iter().map(|chunk| (chunk.source, chunk.file)).unzip::<_, _, Vec<_>, Vec<_>>();
        let restored = Partition::restore(self.options.clone(), sources);
        let (partition, reader) = restored.map_err(|error| snapshot_error(&files, &error))?;
        (self.files, self.writers) = (files, RecentWriters::default());
        let before = std::mem::replace(&mut self.partition, partition).time_us();
        self.publish_time(before);
        if self.partition.groups().any(FeatureGroup::depends_on_time) {
            self.view.time.set_expires(true);
        }
        self.view.apply_results.forget(self.partition.applied());
        self.view.reader().supersede();
        self.view.shared.write().unwrap_or_else(|e| e.into_inner()).reader = reader;
        self.publish_definitions();
        Ok(())
    }

    fn compact_memory(&mut self) -> bool {
        self.partition.compact_memory(COMPACTION_ROWS)
    }

    fn verify_next_chunk(&mut self) -> bool {
        self.partition.verify_next_chunk()
    }

    fn hydrate(&mut self, rows: usize) -> io::Result<bool> {
        match self.partition.hydrate(rows) {
            Ok(false) => {
                self.files = Vec::new();
                Ok(false)
            }
            hydrated => hydrated.map_err(|error| snapshot_error(&self.files, &error)),
        }
    }
}

/// The error for a damaged snapshot, with the name of the affected file if it is known.
fn snapshot_error(files: &[PathBuf], error: &RestoreError) -> io::Error {
    let file = error.chunk().and_then(|chunk| files.get(chunk as usize));
    let file_suffix = file.map_or_else(String::new, |file| format!(" ({})", file.display()));
    io::Error::new(io::ErrorKind::InvalidData, format!("cannot load this replica's snapshot: {error}{file_suffix}"))
}

#[cfg(test)]
mod tests {
    use stoa_env::RealClock;
    use stoa_protocol::unit::Unit;
    use stoa_protocol::{FeatureType, KeyType, OnExpired, RowBatchBuilder, Storage, Ttl, Value};
    use stoa_store::Sweep;

    use super::*;

    #[test]
    fn commands_of_a_later_cluster_version_halt_the_replica() {
        let clock = Arc::new(RealClock);
        let plain = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("x", FeatureType::Int64)]);
        let ttl = Some(Ttl { after_us: 1_000_000, on_expired: OnExpired::Expire });
        let (group, sweep) = (plain.id, |group| Sweep { stamp_us: 1, group, first_hash: 0, last_hash: 1, rows_max: 1 });
        let later = [
            Command::Stamp { stamp_us: 1 },
            Command::Sweep(sweep(group)),
            Command::Define(FeatureGroup { ttl, ..plain.clone() }).by_row(),
        ];
        for command in later {
            let bytes = command.encode();
            let (mut old, view) = PartitionMachine::new(StoreOptions::default(), EXPIRY_VERSION - 1, clock.clone());
            assert!(!old.apply(LogIndex(1), &bytes).unwrap_err().is_deterministic(), "{command:?}");
            assert_eq!(view.reader().applied(), LogIndex(0), "it halts there");
            assert!(old.apply(LogIndex(1), &partition_entry(Command::Define(plain.clone()), FIRST_VERSION)).is_ok());
            let (mut new, _) = PartitionMachine::new(StoreOptions::default(), EXPIRY_VERSION, clock.clone());
            assert!(new.apply(LogIndex(1), &bytes).is_ok(), "{command:?}");
        }
        let mut narrow = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("x", FeatureType::Float32)]);
        narrow.features[0].storage = Some(Storage::Float16);
        let column = Some("at".to_owned());
        let counted = FeatureGroup { event_time: column, event_time_unit: Some(Unit::Millis), ..plain };
        for (group, version) in [(narrow, STORAGE_VERSION), (counted, FILE_COLUMNS_VERSION)] {
            for (version_max, understood) in [(version - 1, false), (version, true)] {
                let (mut machine, _) = PartitionMachine::new(StoreOptions::default(), version_max, clock.clone());
                let entry = partition_entry(Command::Define(group.clone()), version_max);
                assert_eq!(machine.apply(LogIndex(1), &entry).is_ok(), understood);
            }
        }
    }

    #[test]
    fn snapshots_are_of_the_format_with_deltas_once_the_cluster_is_at_its_version() {
        for (version, format) in [(WRITES_VERSION - 1, 2), (WRITES_VERSION, 4)] {
            let (machine, _) = PartitionMachine::new(StoreOptions::default(), WRITES_VERSION, Arc::new(RealClock));
            let table = machine.in_cluster(move || version).snapshot(None).last().unwrap().unwrap();
            assert_eq!(table.into_chunk().unwrap()[4], format);
        }
    }

    #[test]
    fn readers_know_the_time_from_the_moment_at_which_something_expires() {
        let (mut machine, view) = PartitionMachine::new(StoreOptions::default(), EXPIRY_VERSION, Arc::new(RealClock));
        let plain = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("x", FeatureType::Int64)]);
        let ttl = Some(Ttl { after_us: 1_000_000, on_expired: OnExpired::Expire });
        machine.apply(LogIndex(1), &partition_entry(Command::Define(plain.clone()), FIRST_VERSION)).unwrap();
        assert_eq!((view.expires(), view.time_us(BootTime(0))), (false, i64::MIN));
        machine.apply(LogIndex(2), &Command::Stamp { stamp_us: 1 << 50 }.encode()).unwrap();
        let expiring = Command::Define(FeatureGroup { ttl, schema_version: 2, ..plain.clone() });
        machine.apply(LogIndex(3), &partition_entry(expiring, EXPIRY_VERSION)).unwrap();
        let time_us = view.time_us(RealClock.boot());
        assert!(view.expires() && time_us >= 1 << 50);
        machine.apply(LogIndex(4), &Command::Stamp { stamp_us: 5 }.encode()).unwrap();
        assert!(view.time_us(RealClock.boot()) >= time_us);

        let parts = machine.snapshot(None).map(|part| part.unwrap().into_chunk().unwrap());
        let chunks: Vec<_> = parts.collect();
        let (mut other, view) = PartitionMachine::new(StoreOptions::default(), EXPIRY_VERSION, Arc::new(RealClock));
        let chunk = |bytes: Bytes| SnapshotChunk { source: bytes.into(), file: PathBuf::from("chunk") };
        other.restore(chunks.into_iter().map(chunk).collect()).unwrap();
        assert!(view.expires() && view.time_us(RealClock.boot()) >= 1 << 50, "a snapshot brings both");
        other
            .apply(
                LogIndex(5),
                &partition_entry(Command::Define(FeatureGroup { schema_version: 3, ..plain }), EXPIRY_VERSION),
            )
            .unwrap();
        assert!(!view.expires(), "nothing expires any more");
    }

    #[test]
    fn entries_are_encoded_for_the_cluster_version() {
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Bool)], &[("x", FeatureType::Int64)]);
        let mut batch = RowBatchBuilder::new(&group, &[0]);
        batch.upsert(&[0x10, 1], 5, 6, &[Value::Int(7)]).unwrap();
        let write = Command::Write { stamp_us: 1, step: None, batch: batch.finish().unwrap() };
        for (command, kind) in [(Command::Define(group), 1), (write, 2)] {
            let before = partition_entry(command.clone(), VALUE_TIMES_VERSION - 1);
            assert_eq!(before[..3], [1, kind, 0], "the encoding that older releases know");
            assert_eq!(version_of(&Command::decode(&before).unwrap()), FIRST_VERSION);
            let since = partition_entry(command, VALUE_TIMES_VERSION);
            assert_eq!((since[2], &since[3..]), (2, &before[3..]));
            assert_eq!(version_of(&Command::decode(&since).unwrap()), VALUE_TIMES_VERSION);
        }
    }
}
