//! Restores a partition from a snapshot.

use stoa_protocol::key::check_key;
use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::{DecodeError, FeatureGroup, FeatureGroupId, Reader, Wire};

use crate::format::chunk::{ChunkKind, Opened, open};
use crate::format::chunk_source::ChunkSource;
use crate::format::error::RestoreError;
use crate::format::header::Header;
use crate::format::trailer::Table;
use crate::index::index_hash;
use crate::options::StoreOptions;
use crate::partition::Partition;
use crate::read::reader::PartitionReader;
use crate::table::context::Space;
use crate::table::mapped::Cold;
use crate::table::writer::{GroupWriter, Restored, RestoredRow};

impl Partition {
    /// Restores a partition from the chunks of a [`SnapshotSource`](crate::SnapshotSource), in order. The index seed
    /// comes from the snapshot, and all other settings from `options`.
    ///
    /// The header, definitions and trailer are checked now. Each row chunk is verified on first access, and its rows
    /// are served in place until [`Partition::hydrate`] has loaded them. The digest of all rows is checked at the end
    /// of hydration. A format 1 snapshot has no chunk list, so it is read completely here.
    pub fn restore<I>(options: StoreOptions, chunks: I) -> Result<(Partition, PartitionReader), RestoreError>
    where
        I: IntoIterator,
        I::Item: Into<ChunkSource>,
    {
        let chunks: Vec<ChunkSource> = chunks.into_iter().map(Into::into).collect();
        let first = open_at(&chunks, 0)?;
        if first.kind != ChunkKind::Header {
            return Err(RestoreError::Incomplete);
        }
        let mut restore = Restore::begin(options, first.payload)?;
        match first.version {
            1 => restore.read_whole(&chunks)?,
            _ => restore.read_table(&chunks)?,
        }
        let Restore { mut partition, reader, .. } = restore;
        partition.publish();
        Ok((partition, reader))
    }
}

fn open_at(chunks: &[ChunkSource], at: usize) -> Result<Opened<'_>, RestoreError> {
    let place = at as u32;
    open(chunks.get(at).ok_or(RestoreError::Incomplete)?.fetched(place)?, place)
}

struct Restore {
    partition: Partition,
    reader: PartitionReader,
    /// The feature group, hash and key of the previous row. Rows must be strictly ascending, which rules out duplicate
    /// keys.
    last: Option<(FeatureGroupId, u64)>,
    last_key: Vec<u8>,
    ended: bool,
}

impl Restore {
    fn begin(options: StoreOptions, payload: &[u8]) -> Result<Self, RestoreError> {
        let header = Header::get(payload)?;
        let (mut partition, reader) = Partition::new(StoreOptions { index_seed: header.seed, ..options });
        partition.applied = header.applied;
        partition.time_us = header.time_us;
        partition.sessions = header.sessions;
        partition.transfers = header.transfers;
        partition.purge = header.purge;
        Ok(Self { partition, reader, last: None, last_key: Vec::new(), ended: false })
    }

    /// Reads format 2 or later: the definitions, and the trailer that assigns the row chunks to feature groups.
    fn read_table(&mut self, chunks: &[ChunkSource]) -> Result<(), RestoreError> {
        let last = chunks.len() - 1;
        let trailer = open_at(chunks, last)?;
        if trailer.kind != ChunkKind::Trailer || trailer.version < 2 {
            return Err(RestoreError::Incomplete);
        }
        let table = Table::get(trailer.payload, trailer.version)?;
        let mut at = 1;
        for _ in &table.groups {
            let definition = open_at(chunks, at)?;
            if definition.kind != ChunkKind::Definition {
                return Err(RestoreError::Incomplete);
            }
            self.definition(definition.payload)?;
            at += 1;
        }
        let Partition { groups, applied, space, .. } = &mut self.partition;
        for (writer, of) in groups.values_mut().zip(&table.groups) {
            let definition = &writer.group.definition;
            if definition.id != of.id {
                return Err(RestoreError::Digest {
                    what: format!("found feature group {}, expected {}", of.id, definition.id),
                });
            }
            let end = at.checked_add(of.chunks.len()).filter(|end| *end <= last).ok_or(RestoreError::Incomplete)?;
            let here = chunks[at..end].iter().cloned().zip(at as u32..).zip(&of.chunks);
            let here = here.map(|((source, place), entry)| (source, place, *entry)).collect();
            let cold = Cold::new(of.id, definition.features.len(), here, of.run_chunks());
            writer.begin_cold(space, of, cold, *applied);
            at = end;
        }
        if at != last {
            return Err(RestoreError::Incomplete);
        }
        self.partition.definitions = self.partition.sum_definitions();
        self.partition.publish_groups(0);
        match self.partition.digest().state == table.state {
            true => Ok(()),
            false => Err(RestoreError::Digest { what: "sessions, definitions or time".into() }),
        }
    }

    /// Reads format 1: loads all rows in order, and checks them against the digests in the trailer.
    fn read_whole(&mut self, chunks: &[ChunkSource]) -> Result<(), RestoreError> {
        for at in 1..chunks.len() {
            let opened = open_at(chunks, at)?;
            if self.ended || opened.version != 1 {
                return Err(RestoreError::Incomplete);
            }
            match opened.kind {
                ChunkKind::Header => return Err(RestoreError::Incomplete),
                ChunkKind::Definition => self.definition(opened.payload)?,
                ChunkKind::Rows => self.rows(opened.payload)?,
                ChunkKind::Trailer => self.trailer(opened.payload)?,
            }
        }
        let applied = self.partition.applied;
        self.partition.groups.values_mut().for_each(|writer| writer.forget_changes(applied));
        if self.ended { Ok(()) } else { Err(RestoreError::Incomplete) }
    }

    fn definition(&mut self, payload: &[u8]) -> Result<(), RestoreError> {
        let group = FeatureGroup::from_bytes(payload)?;
        group.check()?;
        let after_last = self.partition.groups.last_key_value().is_none_or(|(last, _)| *last < group.id);
        if group.id == FeatureGroupId(0) || !after_last || self.last.is_some() {
            return Err(DecodeError::invalid(
                "the ID of a definition",
                group.id,
                "definitions in ascending ID order before all rows",
            )
            .into());
        }
        self.partition.add_group(group);
        Ok(())
    }

    fn rows(&mut self, payload: &[u8]) -> Result<(), RestoreError> {
        let mut input = Reader::new(payload);
        let id = FeatureGroupId::get(&mut input)?;
        // A row has at least a key length, an event time, a sequence and flags.
        let count = input.count(19, "rows")?;
        let Partition { groups, space, .. } = &mut self.partition;
        let writer = groups.get_mut(&id).ok_or_else(|| {
            DecodeError::invalid("the feature group of a row chunk", id, "a previously defined feature group")
        })?;
        let mut values = Vec::new();
        for _ in 0..count {
            let length = usize::from(u16::get(&mut input)?);
            let key = input.take(length, "a key")?;
            if let Err(error) = check_key(&writer.group.key_types, key) {
                return Err(DecodeError::invalid("a key", error, "canonical encoding").into());
            }
            let hash = index_hash(space.seed, key);
            if self.last.is_some_and(|(last, last_hash)| (last, last_hash, &self.last_key[..]) >= (id, hash, key)) {
                return Err(DecodeError::invalid(
                    "a row",
                    "out of order",
                    "ascending order by feature group, hash and key",
                )
                .into());
            }
            self.last = Some((id, hash));
            self.last_key.clear();
            self.last_key.extend_from_slice(key);
            restore_row(&mut input, writer, space, (key, hash), &mut values)?;
        }
        Ok(input.finish()?)
    }

    fn trailer(&mut self, payload: &[u8]) -> Result<(), RestoreError> {
        let mut input = Reader::new(payload);
        let state = u128::get(&mut input)?;
        let count = u32::get(&mut input)? as usize;
        // Each row was added to the digest as it was read.
        let digest = self.partition.digest();
        let differs = |what: String| Err(RestoreError::Digest { what });
        if state != digest.state {
            return differs("sessions, definitions or time".into());
        }
        if count != digest.groups.len() {
            return differs(format!("found {} feature groups, expected {count}", digest.groups.len()));
        }
        for (id, group) in &digest.groups {
            if (FeatureGroupId::get(&mut input)?, u128::get(&mut input)?) != (*id, group.total()) {
                return differs(format!("the rows of feature group {id}"));
            }
        }
        for (id, writer) in &self.partition.groups {
            let memory = writer.memory();
            if u64::get(&mut input)? != memory.rows + memory.tombstones {
                return differs(format!("the row count of feature group {id}"));
            }
        }
        self.ended = true;
        Ok(input.finish()?)
    }
}

/// Decodes the part of a row after its key, and inserts the row. It parses all values before it stores any, so that a
/// truncated row changes nothing.
fn restore_row<'a>(
    input: &mut Reader<'a>,
    writer: &mut GroupWriter,
    space: &mut Space,
    (key, hash): (&[u8], u64),
    values: &mut Vec<Restored<'a>>,
) -> Result<(), DecodeError> {
    let event_time = i64::get(input)?;
    let sequence = u64::get(input)?;
    let group = writer.group.clone();
    let plan = &group.plan;
    values.clear();
    let tombstone = match u8::get(input)? {
        1 => Some(i64::get(input)?),
        0 => {
            let validity = input.take(plan.features.len().div_ceil(8), "validity")?;
            let nulls = input.take(plan.defaults.len().div_ceil(8), "the null bitmap")?;
            let mut bit = 0;
            for (feature, place) in plan.features.iter().enumerate() {
                let present = validity[feature / 8] >> (feature % 8) & 1 == 1;
                let null = place.null.is_some() && {
                    bit += 1;
                    nulls[(bit - 1) / 8] >> ((bit - 1) % 8) & 1 == 1
                };
                values.push(match (present, place.variable) {
                    (true, _) if null => {
                        return Err(DecodeError::invalid("a field marked as null", "non-null", "null"));
                    }
                    (false, _) if null => Restored::Null,
                    (false, _) => Restored::Nothing,
                    (true, false) => Restored::Value(input.take(place.width, "a value")?),
                    (true, true) => {
                        let length = input.count(1, "a value")?;
                        if length > VALUE_BYTES_MAX {
                            return Err(DecodeError::invalid("a value's length", length, VALUE_BYTES_MAX));
                        }
                        Restored::Value(input.take(length, "a value")?)
                    }
                });
            }
            None
        }
        other => return Err(DecodeError::invalid("a row's flags field", other, "0 or 1")),
    };
    writer.restore_row(space, key, hash, &RestoredRow { event_time, sequence, tombstone, values });
    Ok(())
}
