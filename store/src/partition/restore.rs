//! Applies rows from a backup or from the source of a mirror. A new key gets the row unchanged.

use bytes::Bytes;
use stoa_protocol::aggregate::{self, State};
use stoa_protocol::codec::put_bytes;
use stoa_protocol::generation::RestoreCounts;
use stoa_protocol::stored_rows::{Cell, RowHeader, RowLayout, StoredRow, StoredRows};
use stoa_protocol::{DecodeError, ErrorBody, ErrorCode, FeatureGroupId, LogIndex, PartitionId};

use super::Partition;
use crate::command::repartition::{Import, Round};
use crate::format::chunk::ChunkLayout;
use crate::format::chunk_writer::ChunkWriter;
use crate::format::error::RestoreError;
use crate::index::index_hash;
use crate::layout::row::RowBuffer;
use crate::table::writer::TableWriter;

/// What happens when a restored row has the same key as an existing one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    /// For each value, the newer event wins.
    Merge,
    /// The existing row stays, unless the restored one is a newer delete.
    Keep,
    Replace,
}

impl Partition {
    pub(super) fn hydrate_restored(&mut self, group: FeatureGroupId, rows: &StoredRows) -> Result<(), RestoreError> {
        let Some(writer) = self.tables.get_mut(&group) else { return Ok(()) };
        let keys: Vec<&[u8]> = rows.iter().flat_map(RowHeader::parse).map(|row| row.key).collect();
        writer.hydrate_keys(&mut self.ctx, &keys)
    }

    pub(super) fn restore_rows(
        &mut self,
        index: LogIndex,
        group: FeatureGroupId,
        rows: &StoredRows,
        existing: Existing,
    ) -> Result<RestoreCounts, ErrorBody> {
        self.repartition.write_rejection().map_or(Ok(()), Err)?;
        let Some(writer) = self.tables.get(&group).filter(|writer| rows.layout().matches(&writer.table.definition))
        else {
            let message = format!("the schema of feature group {group} changed while rows were being restored");
            return Err(ErrorBody::new(ErrorCode::SchemaNotReady, message));
        };
        let mut counts = RestoreCounts::default();
        let import = Import {
            // Only splits and merges have rounds.
            round: Round { source: PartitionId(0), as_of: index },
            group,
            schema_version: writer.table.definition.schema_version,
            known_features: rows.layout().known(),
            rows: match existing {
                Existing::Merge | Existing::Keep => self.merged(writer, rows, existing, &mut counts)?,
                Existing::Replace => rows.bytes().clone(),
            },
        };
        self.import(index, &import)?;
        self.tables.get_mut(&group).expect("it was found above").latest.written_us = Some(self.time_us);
        Ok(counts)
    }

    /// Merges `rows` with the existing rows by `rule`. Returns the encoded rows to import, and updates `counts`.
    fn merged(
        &self,
        writer: &TableWriter,
        rows: &StoredRows,
        rule: Existing,
        counts: &mut RestoreCounts,
    ) -> Result<Bytes, DecodeError> {
        let (table, arena) = (&writer.table, self.ctx.arena.shared());
        let layout = RowLayout::new(&table.definition, writer.implicit_times.known_features);
        let is_forgotten =
            |deleted_us: Option<i64>| deleted_us.is_some_and(|us| table.definition.forgets_delete(us, self.time_us));
        let mut encoder = ChunkWriter::new(table.definition.id, ChunkLayout::Ranges, 0);
        let (mut version, mut out) = (RowBuffer::default(), Vec::with_capacity(rows.bytes().len()));
        let aggregates = aggregate::Layout::new(&table.definition.features)?.filter(|_| rule == Existing::Merge);
        let expired_before = table.definition.expired_before(self.time_us);
        for row in rows.iter() {
            let RowHeader { key, event: (event_us, _), deleted_us, .. } = RowHeader::parse(row)?;
            let is_live = u64::from(deleted_us.is_none() && event_us >= expired_before);
            counts.expired += u64::from(deleted_us.is_none()) - is_live;
            if is_forgotten(deleted_us) {
                continue;
            }
            let hash = index_hash(self.ctx.seed, key);
            let found = writer.index.find(hash, |existing| table.is_key(existing, key, arena));
            found.iter().for_each(|found| table.load(found.row, &mut version));
            if found.is_none() || is_forgotten(version.tombstone(&table.plan)) {
                put_bytes(row, &mut out);
                counts.written += is_live;
                continue;
            }
            encoder.put((hash, key), &table.plan, &version, |value, out| arena.read(value, out));
            let merge = |_: &[u8], existing: &[u8]| -> Result<(), DecodeError> {
                if existing == row && layout.known() == rows.layout().known() {
                    counts.unchanged += is_live;
                    return Ok(());
                }
                let (existing, restored) =
                    (StoredRow::decode(existing, &layout)?, StoredRow::decode(row, rows.layout())?);
                // A row can arrive in several parts with the same event. Those are merged even under `Keep`.
                let is_newer_delete = deleted_us.is_some() && restored.event > existing.event;
                if rule == Existing::Keep && restored.event != existing.event && !is_newer_delete {
                    counts.superseded += is_live;
                    return Ok(());
                }
                let state = aggregates
                    .as_ref()
                    .and_then(|layout| self.combined(layout, table.definition.id, [&existing, &restored]));
                let (is_same, mut merged) = (existing == restored, existing.clone().merge(restored));
                if let Some((state, value)) = state.zip(merged.values.last_mut()) {
                    value.cell = Cell::Value(state.into());
                }
                *match merged == existing {
                    true if is_same => &mut counts.unchanged,
                    true => &mut counts.superseded,
                    false => &mut counts.written,
                } += is_live;
                merged.encode(rows.layout(), &mut out);
                Ok(())
            };
            encoder.take_row(merge).transpose()?;
        }
        Ok(out.into())
    }

    /// Combines the aggregate states of `rows`: the existing row, then the restored one. Returns `None` unless the
    /// existing row is marked as having only events that were copied during this restore.
    fn combined(
        &self,
        layout: &aggregate::Layout,
        group: FeatureGroupId,
        rows: [&StoredRow<'_>; 2],
    ) -> Option<Vec<u8>> {
        let [existing, mut restored] = rows.map(|row| {
            let mut state = State::new(layout);
            state.load(row.last_value().len(), |to| to.copy_from_slice(row.last_value()));
            state
        });
        existing.awaits_restore(group).then(|| {
            restored.combine(&existing, self.time_us);
            restored.bytes().to_vec()
        })
    }
}
