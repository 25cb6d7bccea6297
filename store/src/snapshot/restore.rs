//! Restores a partition from a snapshot.

use stoa_protocol::key::check_key;
use stoa_protocol::{DecodeError, FeatureGroup, FeatureGroupId, Reader, Wire};

use crate::format::chunk::{ChunkKind, Frame, open};
use crate::format::chunk_source::ChunkSource;
use crate::format::error::RestoreError;
use crate::format::header::Header;
use crate::format::row::EncodedRow;
use crate::format::trailer::Trailer;
use crate::index::index_hash;
use crate::options::StoreOptions;
use crate::partition::Partition;
use crate::read::reader::PartitionReader;
use crate::table::mapped::MappedRows;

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
            1 => restore.read_format_1(&chunks)?,
            _ => restore.read_with_trailer(&chunks)?,
        }
        let Restore { mut partition, reader, .. } = restore;
        partition.publish();
        Ok((partition, reader))
    }
}

fn open_at(chunks: &[ChunkSource], at: usize) -> Result<Frame<'_>, RestoreError> {
    let position = at as u32;
    open(chunks.get(at).ok_or(RestoreError::Incomplete)?.fetched(position)?, position)
}

struct Restore {
    partition: Partition,
    reader: PartitionReader,
    /// The feature group, hash and key of the previous row. Rows must be strictly ascending, which rules out duplicate
    /// keys.
    last: Option<(FeatureGroupId, u64)>,
    last_key: Vec<u8>,
    /// Whether the trailer of a format 1 snapshot has been read.
    ended: bool,
}

impl Restore {
    fn begin(options: StoreOptions, payload: &[u8]) -> Result<Self, RestoreError> {
        let header = Header::get(payload)?;
        let (mut partition, reader) = Partition::new(StoreOptions { index_seed: header.seed, ..options });
        partition.applied = header.applied;
        partition.time_us = header.time_us;
        partition.sessions = header.sessions;
        partition.repartition = header.repartition;
        partition.purge = header.purge;
        Ok(Self { partition, reader, last: None, last_key: Vec::new(), ended: false })
    }

    /// Reads format 2 or later: the definitions, and the trailer that assigns the row chunks to feature groups.
    fn read_with_trailer(&mut self, chunks: &[ChunkSource]) -> Result<(), RestoreError> {
        let last = chunks.len() - 1;
        let frame = open_at(chunks, last)?;
        if frame.kind != ChunkKind::Trailer || frame.version < 2 {
            return Err(RestoreError::Incomplete);
        }
        let trailer = Trailer::get(frame.payload, frame.version)?;
        let mut at = 1;
        for _ in &trailer.groups {
            let definition = open_at(chunks, at)?;
            if definition.kind != ChunkKind::Definition {
                return Err(RestoreError::Incomplete);
            }
            self.definition(definition.payload)?;
            at += 1;
        }
        let Partition { tables, applied, ctx, .. } = &mut self.partition;
        for (writer, summary) in tables.values_mut().zip(&trailer.groups) {
            let definition = &writer.table.definition;
            if definition.id != summary.id {
                return Err(RestoreError::Digest {
                    what: format!("found feature group {}, expected {}", summary.id, definition.id),
                });
            }
            let end =
                at.checked_add(summary.chunks.len()).filter(|end| *end <= last).ok_or(RestoreError::Incomplete)?;
            let here = chunks[at..end].iter().cloned().zip(at as u32..).zip(&summary.chunks);
            let here = here.map(|((source, position), entry)| (source, position, *entry)).collect();
            let mapped = MappedRows::new(summary.id, definition.features.len(), here, summary.run_chunks());
            writer.attach_snapshot(ctx, summary, mapped, *applied);
            at = end;
        }
        if at != last {
            return Err(RestoreError::Incomplete);
        }
        self.partition.definitions = self.partition.sum_definitions();
        self.partition.publish_tables(0);
        match self.partition.digest().state == trailer.state {
            true => Ok(()),
            false => Err(RestoreError::Digest { what: "sessions, definitions or time".into() }),
        }
    }

    /// Reads format 1: loads all rows in order, and checks them against the digests in the trailer.
    fn read_format_1(&mut self, chunks: &[ChunkSource]) -> Result<(), RestoreError> {
        for at in 1..chunks.len() {
            let frame = open_at(chunks, at)?;
            if self.ended || frame.version != 1 {
                return Err(RestoreError::Incomplete);
            }
            match frame.kind {
                ChunkKind::Header => return Err(RestoreError::Incomplete),
                ChunkKind::Definition => self.definition(frame.payload)?,
                ChunkKind::Rows => self.rows(frame.payload)?,
                ChunkKind::Trailer => self.trailer(frame.payload)?,
            }
        }
        let applied = self.partition.applied;
        self.partition.tables.values_mut().for_each(|writer| writer.reset_dirty_tracking(applied));
        if self.ended { Ok(()) } else { Err(RestoreError::Incomplete) }
    }

    fn definition(&mut self, payload: &[u8]) -> Result<(), RestoreError> {
        let group = FeatureGroup::from_bytes(payload)?;
        group.check()?;
        let after_last = self.partition.tables.last_key_value().is_none_or(|(last, _)| *last < group.id);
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
        let Partition { tables, ctx, .. } = &mut self.partition;
        let writer = tables.get_mut(&id).ok_or_else(|| {
            DecodeError::invalid("the feature group of a row chunk", id, "a previously defined feature group")
        })?;
        let implicit_times = writer.implicit_times.clone();
        for _ in 0..count {
            let row = EncodedRow::new(payload, input.position(), writer.table.plan.features.len())?;
            let key = row.key;
            if let Err(error) = check_key(&writer.table.key_types, key) {
                return Err(DecodeError::invalid("a key", error, "canonical encoding").into());
            }
            let hash = index_hash(ctx.seed, key);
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
            input.take(row.end_in_format_1(&writer.table.plan)? - input.position(), "a row")?;
            writer.import_row(ctx, row, hash, &implicit_times)?;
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
        for (id, writer) in &self.partition.tables {
            let memory = writer.memory();
            if u64::get(&mut input)? != memory.rows + memory.tombstones {
                return differs(format!("the row count of feature group {id}"));
            }
        }
        self.ended = true;
        Ok(input.finish()?)
    }
}
