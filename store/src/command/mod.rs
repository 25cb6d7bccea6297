//! The commands in a partition's log and their encoding, with the small pieces of replicated state that they act on:
//! writer sessions, split and merge progress, and the purge mark.
//!
//! This module does not know how rows are stored. Start at [`Command`].

pub(crate) mod pack;
pub(crate) mod purge;
pub(crate) mod repartition;
pub(crate) mod sessions;
pub(crate) mod sweep;

use bytes::Bytes;
use stoa_protocol::batch::Retarget;
use stoa_protocol::codec::{get_list, put_list};
use stoa_protocol::limits::SWEEP_ROWS_MAX;
use stoa_protocol::message::SessionSequence;
use stoa_protocol::stored_rows::StoredRows;
use stoa_protocol::{DecodeError, FeatureGroup, FeatureGroupId, MapVersion, Reader, RowBatch, Wire};

use self::pack::Pack;
use self::repartition::RepartitionStep;
use self::sessions::content_hash;
use self::sweep::Sweep;

const COMMAND_VERSION: u8 = 1;
const KIND_NOOP: u8 = 0;
const KIND_DEFINE: u8 = 1;
const KIND_WRITE: u8 = 2;
const KIND_STAMP: u8 = 3;
const KIND_SWEEP: u8 = 4;
const KIND_REPARTITION: u8 = 5;
const KIND_RESTORE: u8 = 6;
const KIND_REMAINDER: u8 = 7;
const KIND_REPLACE: u8 = 8;
const KIND_COPIED: u8 = 20;
const KIND_GUARDED_SWEEP: u8 = 40;
const KIND_REWIND: u8 = 41;
const KIND_INSERT: u8 = 60;
const KIND_REWIND_CLOCK: u8 = 61;
const KIND_PURGE: u8 = 100;
pub(crate) const KIND_PACKED: u8 = 121;
const KIND_SEPARATE_SESSIONS: u8 = 141;
const KIND_APPEND: u8 = 195;
const FLAG_STEP: u8 = 1;
const FLAG_VALUES: u8 = 2;
const FLAG_GROUP: u8 = 4;
const FLAG_EXACT: u8 = 8;
/// The position of the flags in a command.
const FLAGS_AT: usize = 2;
const WRITE_HEADER_BYTES: usize = 40;

/// An entry of a partition's log.
///
/// ```text
///  0  u8   version, 1
///  1  u8   kind: 0 noop, 1 define, 2 write, 3 stamp, 4 sweep, 5 repartition, 6 restore, 7 write remainder,
///          8 replace, 20 copied write
///  2  u8   flags: 1 the write belongs to a writer session; 2 (define, write) each value has its own event time;
///          4 (write remainder) a u64 feature group takes the place of the rows (version 23);
///          8 (any write with stored rows) its batches are exact (version 25)
///  3  5 zeros
///  8  define: the feature group
///     write:  i64 stamp, u128 session, u64 sequence (both 0 without a session), then at 40 the row batch
///     stamp:  i64 stamp
///     sweep:  i64 stamp, u64 feature group, u64 first hash, u64 last hash, u32 maximum row count
///     guarded sweep (kind 40):  as a sweep, then u32 schema version (cluster version 15)
///     rewind (kind 41):  i64 stamp (cluster version 15)
///     clock rewind (kind 61):  as a rewind (cluster version 16)
///     repartition:  i64 stamp, u8 tag, then the fields of that step
///     restore:   i64 stamp, u64 feature group, stored rows (cluster version 10)
///     replace:   as a restore (version 13)
///     insert (kind 60):  as a restore (version 16)
///     purge (kind 100):  u64 purge ID, list of u64 feature groups (version 18)
///     packed (kind 121):  u64 count, then for each write a u64 length and its command (version 20)
///     separate sessions (kind 141):  nothing (version 23)
///     append (kind 195):  as a write remainder with rows (version 24)
///     write remainder:  as a write, but at 40 u64 hash of the original batch, then the remaining rows, if any (version 12)
///     copied write:     as a write remainder, with the conversion and zeros to a multiple of 8 before the rows (version 15)
/// ```
///
/// Stamps, sweeps and definitions with a TTL need cluster version 3, flag 2 needs version 5, and repartition steps need
/// version 8. An entry is always applied by the rule that it was logged with, even if the cluster has been upgraded
/// since.
#[derive(Debug, Clone)]
pub enum Command {
    /// Changes nothing. It is a new leader's first entry.
    Noop,
    /// Creates a feature group or changes its schema. In existing rows, added features count as never written.
    Define(FeatureGroup),
    /// [`Command::Define`] before cluster version 5: existing rows count as written with all features.
    DefineByRow(FeatureGroup),
    /// Writes rows of one feature group. For each feature, the newest event that sets it wins.
    Write {
        /// The leader's time when it proposed the batch, microseconds since 1970-01-01T00:00:00Z.
        stamp_us: i64,
        /// The writer session and the batch's sequence number in it.
        step: Option<SessionSequence>,
        /// The rows.
        batch: RowBatch,
    },
    /// [`Command::Write`] before cluster version 5: an event that is older than its row changes nothing.
    WriteByRow {
        /// See [`Command::Write`].
        stamp_us: i64,
        /// See [`Command::Write`].
        step: Option<SessionSequence>,
        /// See [`Command::Write`].
        batch: RowBatch,
    },
    /// A write from which the leader has dropped erased rows.
    WriteRemainder {
        /// See [`Command::Write`].
        stamp_us: i64,
        /// See [`Command::Write`].
        step: Option<SessionSequence>,
        /// The hash of the original batch, so that its session recognizes a retry from before or after the erasure.
        content: u64,
        /// The remaining rows.
        batch: Option<RowBatch>,
        /// If none remain: their feature group, whose project the session counts for. See [`Command::with_group`].
        group: Option<FeatureGroupId>,
    },
    /// A write that also goes to the staged generation of its feature group.
    WriteCopied {
        /// See [`Command::Write`].
        stamp_us: i64,
        /// See [`Command::Write`].
        step: Option<SessionSequence>,
        /// See [`Command::WriteRemainder`].
        content: u64,
        /// The rows for the current generation.
        batch: RowBatch,
        /// The conversion of `batch` for the staged generation, and its result, which is recomputed instead of logged.
        copy: Box<(Retarget, RowBatch)>,
    },
    /// Rows of an offline-only feature group. They reach change streams, but are not stored.
    Append {
        /// See [`Command::Write`].
        stamp_us: i64,
        /// See [`Command::Write`].
        step: Option<SessionSequence>,
        /// See [`Command::WriteRemainder`].
        content: u64,
        /// The rows.
        batch: RowBatch,
    },
    /// Several writes.
    Packed(Pack),
    /// Gives each project its own writer sessions from here on. A repeated command has no effect.
    SeparateSessions,
    /// Raises the partition's time, and changes nothing else.
    Stamp {
        /// The leader's time when it proposed the command, in microseconds since 1970.
        stamp_us: i64,
    },
    /// Removes expired rows and tombstones whose retention has ended.
    Sweep(Sweep),
    /// A sweep that removes nothing if the schema, and with it perhaps the TTL, has changed since it was proposed.
    GuardedSweep {
        /// The sweep.
        sweep: Sweep,
        /// The schema version that the leader saw.
        schema_version: u32,
    },
    /// Sets the partition's time back, along with all later times in its rows and tombstones.
    Rewind {
        /// The new time, in microseconds since 1970.
        stamp_us: i64,
    },
    /// Like [`Command::Rewind`], but keeps writer-supplied event times that a write would still accept at the new time.
    RewindClock {
        /// The new time, in microseconds since 1970.
        stamp_us: i64,
    },
    /// Keeps later snapshots from reusing chunks of these feature groups, which may hold erased values. No row changes.
    Purge {
        /// Identifies the purge. A repeated command has no effect.
        round: MapVersion,
        /// The feature groups.
        groups: Vec<FeatureGroupId>,
    },
    /// A step of a split or merge.
    Repartition {
        /// The source leader's time when it sent the step, in microseconds since 1970.
        stamp_us: i64,
        /// The step.
        transfer: RepartitionStep,
    },
    /// Rows from a backup, to be merged with the existing ones by event time.
    Restore {
        /// The leader's time when it proposed the command, in microseconds since 1970.
        stamp_us: i64,
        /// The feature group.
        group: FeatureGroupId,
        /// The rows, in the partition's current schema.
        rows: StoredRows,
    },
    /// Rows from a backup, for the keys that have none. Two states of aggregates cannot be merged.
    Insert {
        /// See [`Command::Restore`].
        stamp_us: i64,
        /// See [`Command::Restore`].
        group: FeatureGroupId,
        /// See [`Command::Restore`].
        rows: StoredRows,
    },
    /// Rows from the source of a mirror, which replace the existing ones whatever their event times.
    Replace {
        /// See [`Command::Restore`].
        stamp_us: i64,
        /// See [`Command::Restore`].
        group: FeatureGroupId,
        /// See [`Command::Restore`].
        rows: StoredRows,
    },
}

impl Command {
    /// Converts the command to its equivalent for clusters before version 5.
    pub fn by_row(self) -> Self {
        match self {
            Self::Define(group) => Self::DefineByRow(group),
            Self::Write { stamp_us, step, batch } => Self::WriteByRow { stamp_us, step, batch },
            other => other,
        }
    }

    /// Writes `batch` and `copy` in place of the batch that a client has `sent`.
    pub fn rewritten(
        stamp_us: i64,
        step: Option<SessionSequence>,
        sent: &RowBatch,
        batch: Option<RowBatch>,
        copy: Option<(Retarget, RowBatch)>,
    ) -> Self {
        let content = content_hash(sent);
        match (batch, copy) {
            (Some(batch), Some(copy)) => Self::WriteCopied { stamp_us, step, content, batch, copy: copy.into() },
            (batch, _) => Self::WriteRemainder { stamp_us, step, content, batch, group: None },
        }
    }

    /// Makes a write leave its rows out of the store. That needs cluster version 24.
    #[must_use]
    pub fn unstored(self) -> Self {
        match self {
            Self::Write { stamp_us, step, batch } => {
                Self::Append { stamp_us, step, content: step.map_or(0, |_| content_hash(&batch)), batch }
            }
            Self::WriteRemainder { stamp_us, step, content, batch: Some(batch), .. } => {
                Self::Append { stamp_us, step, content, batch }
            }
            other => other,
        }
    }

    /// Whether an encoded command is a [`Command::Append`].
    pub fn is_append(entry: &[u8]) -> bool {
        entry.starts_with(&[COMMAND_VERSION, KIND_APPEND])
    }

    /// Names the feature group in a session's write that has no rows left. That needs cluster version 23.
    #[must_use]
    pub fn with_group(mut self, id: FeatureGroupId) -> Self {
        if let Self::WriteRemainder { step: Some(_), batch: None, group, .. } = &mut self {
            *group = Some(id);
        }
        self
    }

    /// Makes the batches that a write stores [exact](RowBatch::is_exact). That needs cluster version 25.
    #[must_use]
    pub fn exact(mut self) -> Self {
        match &mut self {
            Self::Write { batch, .. } | Self::WriteRemainder { batch: Some(batch), .. } => batch.make_exact(),
            Self::WriteCopied { batch, copy, .. } => {
                batch.make_exact();
                copy.1.make_exact();
            }
            _ => {}
        }
        self
    }

    /// Whether it is a write that [`Self::exact`] has changed.
    pub fn is_exact(&self) -> bool {
        self.batch().is_some_and(RowBatch::is_exact)
    }

    /// The batch that the command writes.
    pub fn batch(&self) -> Option<&RowBatch> {
        match self {
            Self::Write { batch, .. }
            | Self::WriteByRow { batch, .. }
            | Self::WriteCopied { batch, .. }
            | Self::Append { batch, .. } => Some(batch),
            Self::WriteRemainder { batch, .. } => batch.as_ref(),
            _ => None,
        }
    }

    /// The batch of a write, and its copy for a staged generation.
    pub fn batches(&self) -> impl Iterator<Item = &RowBatch> {
        let copy = if let Self::WriteCopied { copy, .. } = self { Some(&copy.1) } else { None };
        self.batch().into_iter().chain(copy)
    }

    /// The writes of a pack, or else the command itself.
    pub fn unpacked(&self) -> &[Self] {
        if let Self::Packed(pack) = self { pack.writes() } else { std::slice::from_ref(self) }
    }

    /// The timestamp of a write.
    pub fn write_stamp_us(&self) -> Option<i64> {
        match self {
            Self::Write { stamp_us, .. }
            | Self::WriteByRow { stamp_us, .. }
            | Self::WriteRemainder { stamp_us, .. }
            | Self::WriteCopied { stamp_us, .. }
            | Self::Append { stamp_us, .. } => Some(*stamp_us),
            _ => None,
        }
    }

    /// The approximate size of a write in a pack: its header, length, hash and rows.
    pub fn write_bytes(&self) -> usize {
        WRITE_HEADER_BYTES + 16 + self.batch().map_or(0, |batch| batch.bytes().len())
    }

    fn flags(&self) -> u8 {
        let values_flag = match self {
            Self::Define(_) | Self::Write { .. } => FLAG_VALUES,
            _ => 0,
        };
        let has_step = matches!(self, Self::Write { step: Some(_), .. } | Self::WriteByRow { step: Some(_), .. });
        values_flag | if has_step { FLAG_STEP } else { 0 }
    }

    /// Encodes the command as a log entry.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut out);
        out.into()
    }

    /// The length of `out` must be a multiple of 8.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.put_kind(out);
        if self.is_exact() {
            out[start + FLAGS_AT] |= FLAG_EXACT;
        }
    }

    fn put_kind(&self, out: &mut Vec<u8>) {
        match self {
            Self::Packed(pack) => {
                put_head(KIND_PACKED, 0, out);
                pack.put(out);
            }
            Self::Noop => put_head(KIND_NOOP, 0, out),
            Self::SeparateSessions => put_head(KIND_SEPARATE_SESSIONS, 0, out),
            Self::Define(group) | Self::DefineByRow(group) => {
                put_head(KIND_DEFINE, self.flags(), out);
                group.put(out);
            }
            Self::Write { stamp_us, step, batch } | Self::WriteByRow { stamp_us, step, batch } => {
                out.reserve_exact(WRITE_HEADER_BYTES + batch.bytes().len());
                put_head(KIND_WRITE, self.flags(), out);
                stamp_us.put(out);
                step.unwrap_or(SessionSequence { session: 0, sequence: 0 }).put(out);
                out.extend_from_slice(batch.bytes());
            }
            Self::WriteRemainder { stamp_us, step, content, batch, group } => {
                put_head(KIND_REMAINDER, step.map_or(0, |_| FLAG_STEP) | group.map_or(0, |_| FLAG_GROUP), out);
                ((*stamp_us, step.unwrap_or(SessionSequence { session: 0, sequence: 0 })), *content).put(out);
                group.iter().for_each(|group| group.put(out));
                batch.iter().for_each(|batch| out.extend_from_slice(batch.bytes()));
            }
            Self::WriteCopied { stamp_us, step, content, batch, copy } => {
                put_head(KIND_COPIED, if step.is_some() { FLAG_STEP } else { 0 }, out);
                ((*stamp_us, step.unwrap_or(SessionSequence { session: 0, sequence: 0 })), *content).put(out);
                copy.0.put(out);
                out.resize(out.len().next_multiple_of(8), 0);
                out.extend_from_slice(batch.bytes());
            }
            Self::Append { stamp_us, step, content, batch } => {
                out.reserve_exact(self.write_bytes());
                put_head(KIND_APPEND, step.map_or(0, |_| FLAG_STEP), out);
                ((*stamp_us, step.unwrap_or(SessionSequence { session: 0, sequence: 0 })), *content).put(out);
                out.extend_from_slice(batch.bytes());
            }
            Self::Stamp { stamp_us } => {
                put_head(KIND_STAMP, 0, out);
                stamp_us.put(out);
            }
            Self::Rewind { stamp_us } | Self::RewindClock { stamp_us } => {
                put_head(if matches!(self, Self::Rewind { .. }) { KIND_REWIND } else { KIND_REWIND_CLOCK }, 0, out);
                stamp_us.put(out);
            }
            Self::GuardedSweep { sweep, schema_version } => {
                put_head(KIND_GUARDED_SWEEP, 0, out);
                (*sweep, *schema_version).put(out);
            }
            Self::Purge { round, groups } => {
                put_head(KIND_PURGE, 0, out);
                round.put(out);
                put_list(groups, out);
            }
            Self::Sweep(sweep) => {
                put_head(KIND_SWEEP, 0, out);
                sweep.put(out);
            }
            Self::Restore { stamp_us, group, rows }
            | Self::Replace { stamp_us, group, rows }
            | Self::Insert { stamp_us, group, rows } => {
                let kind = match self {
                    Self::Restore { .. } => KIND_RESTORE,
                    Self::Insert { .. } => KIND_INSERT,
                    _ => KIND_REPLACE,
                };
                put_head(kind, 0, out);
                (*stamp_us, *group).put(out);
                rows.put(out);
            }
            Self::Repartition { stamp_us, transfer } => {
                put_head(KIND_REPARTITION, 0, out);
                stamp_us.put(out);
                transfer.put(out);
            }
        }
    }

    /// Decodes a log entry. A batch shares the entry's bytes instead of copying them.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes);
        let version = u8::get(&mut input)?;
        if version != COMMAND_VERSION {
            return Err(DecodeError::invalid("a command's version", version, COMMAND_VERSION));
        }
        let kind = u8::get(&mut input)?;
        let flags = u8::get(&mut input)?;
        input.align(8)?;
        let allowed = match kind {
            KIND_WRITE if flags & FLAG_VALUES == 0 => FLAG_STEP,
            KIND_WRITE => FLAG_STEP | FLAG_VALUES | FLAG_EXACT,
            KIND_DEFINE => FLAG_VALUES,
            KIND_REMAINDER => FLAG_STEP | FLAG_GROUP | FLAG_EXACT,
            KIND_COPIED => FLAG_STEP | FLAG_EXACT,
            KIND_APPEND => FLAG_STEP,
            _ => 0,
        };
        if flags & !allowed != 0 {
            return Err(DecodeError::invalid("a command's flags field", flags, format!("a subset of {allowed:#b}")));
        }
        let mut command = Self::decode_kind(kind, flags, input, bytes)?;
        if flags & FLAG_EXACT != 0 {
            command = command.exact();
            if !command.is_exact() {
                return Err(DecodeError::invalid("a command's flags field", flags, "flag 8 only with rows"));
            }
        }
        Ok(if flags & FLAG_VALUES != 0 { command } else { command.by_row() })
    }

    fn decode_kind(kind: u8, flags: u8, mut input: Reader<'_>, bytes: &Bytes) -> Result<Self, DecodeError> {
        let command = match kind {
            KIND_NOOP => Self::Noop,
            KIND_SEPARATE_SESSIONS => Self::SeparateSessions,
            KIND_DEFINE => {
                let group = FeatureGroup::get(&mut input)?;
                group.check()?;
                Self::Define(group)
            }
            KIND_WRITE | KIND_REMAINDER | KIND_COPIED | KIND_APPEND => {
                let stamp_us = i64::get(&mut input)?;
                let step = SessionSequence::get(&mut input)?;
                let no_sequence = SessionSequence { session: 0, sequence: 0 };
                if flags & FLAG_STEP == 0 && step != no_sequence {
                    return Err(DecodeError::invalid("an unused batch sequence number", "not zero", "zero"));
                }
                let step = (flags & FLAG_STEP != 0).then_some(step);
                if kind == KIND_WRITE {
                    return Ok(Self::Write {
                        stamp_us,
                        step,
                        batch: RowBatch::parse(bytes.slice(WRITE_HEADER_BYTES..))?,
                    });
                }
                let content = u64::get(&mut input)?;
                if kind == KIND_APPEND {
                    let batch = RowBatch::parse(bytes.slice(input.position()..))?;
                    return Ok(Self::Append { stamp_us, step, content, batch });
                }
                if kind == KIND_COPIED {
                    let retarget = Retarget::get(&mut input)?;
                    input.align(8)?;
                    let batch = RowBatch::parse(bytes.slice(input.position()..))?;
                    let copy = retarget.apply(&batch).map(|rows| Box::new((retarget, rows)))?;
                    return Ok(Self::WriteCopied { stamp_us, step, content, batch, copy });
                }
                if flags & FLAG_GROUP != 0 {
                    let group = Some(FeatureGroupId::get(&mut input)?);
                    return input.finish().map(|()| Self::WriteRemainder {
                        stamp_us,
                        step,
                        content,
                        batch: None,
                        group,
                    });
                }
                let batch = (input.left() > 0).then(|| RowBatch::parse(bytes.slice(input.position()..))).transpose()?;
                return Ok(Self::WriteRemainder { stamp_us, step, content, batch, group: None });
            }
            KIND_PACKED => return Pack::decode(input, bytes).map(Self::Packed),
            KIND_STAMP => Self::Stamp { stamp_us: i64::get(&mut input)? },
            KIND_PURGE => {
                Self::Purge { round: Wire::get(&mut input)?, groups: get_list(&mut input, "feature groups")? }
            }
            KIND_REWIND => Self::Rewind { stamp_us: i64::get(&mut input)? },
            KIND_REWIND_CLOCK => Self::RewindClock { stamp_us: i64::get(&mut input)? },
            KIND_SWEEP | KIND_GUARDED_SWEEP => {
                let sweep = Sweep::get(&mut input)?;
                if !(1..=SWEEP_ROWS_MAX).contains(&sweep.rows_max) {
                    let allowed = format!("1 to {SWEEP_ROWS_MAX}");
                    return Err(DecodeError::invalid("the row count of a sweep", sweep.rows_max, allowed));
                }
                match kind {
                    KIND_SWEEP => Self::Sweep(sweep),
                    _ => Self::GuardedSweep { sweep, schema_version: u32::get(&mut input)? },
                }
            }
            KIND_REPARTITION => {
                Self::Repartition { stamp_us: Wire::get(&mut input)?, transfer: Wire::get(&mut input)? }
            }
            KIND_RESTORE | KIND_REPLACE | KIND_INSERT => {
                let ((stamp_us, group), rows) = Wire::get(&mut input)?;
                match kind {
                    KIND_RESTORE => Self::Restore { stamp_us, group, rows },
                    KIND_INSERT => Self::Insert { stamp_us, group, rows },
                    _ => Self::Replace { stamp_us, group, rows },
                }
            }
            other => return Err(DecodeError::invalid("a command's kind", other, "one that this release knows")),
        };
        input.finish().map(|()| command)
    }
}

fn put_head(kind: u8, flags: u8, out: &mut Vec<u8>) {
    out.extend_from_slice(&[COMMAND_VERSION, kind, flags, 0, 0, 0, 0, 0]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_protocol::{FeatureType, KeyType, RowBatchBuilder, Value};

    fn samples() -> Vec<Command> {
        let id = stoa_protocol::FeatureGroupId(3);
        let group = FeatureGroup::simple(3, "g", &[("id", KeyType::Bool)], &[("x", FeatureType::Int64)]);
        let mut batch = RowBatchBuilder::new(&group, &[0]);
        batch.upsert(&[0x10, 1], 5, 6, &[Value::Int(7)]).unwrap();
        let batch = batch.finish().unwrap();
        let step = Some(SessionSequence { session: 1 << 100, sequence: 4 });
        let mut pack = Pack::default();
        pack.push(Command::Write { stamp_us: 9, step, batch: batch.clone() });
        pack.push(Command::rewritten(8, None, &batch, Some(batch.clone()), None));
        vec![
            Command::Noop,
            Command::SeparateSessions,
            Command::rewritten(8, step, &batch, None, None).with_group(id),
            pack.finish(),
            Command::Define(group.clone()),
            Command::Define(group).by_row(),
            Command::Write { stamp_us: -1, step: None, batch: batch.clone() },
            Command::Write { stamp_us: 9, step, batch: batch.clone() }.unstored(),
            Command::Write { stamp_us: 9, step, batch: batch.clone() },
            Command::Write { stamp_us: 9, step, batch: batch.clone() }.exact(),
            Command::rewritten(8, step, &batch, Some(batch.clone()), None).exact(),
            Command::Write { stamp_us: 9, step, batch }.by_row(),
            Command::Stamp { stamp_us: 10 },
            Command::Rewind { stamp_us: 10 },
            Command::RewindClock { stamp_us: 10 },
            Command::Purge { round: MapVersion(3), groups: vec![FeatureGroupId(1)] },
            Command::GuardedSweep {
                sweep: Sweep { stamp_us: 11, group: id, first_hash: 0, last_hash: 9, rows_max: 7 },
                schema_version: 2,
            },
            Command::Repartition { stamp_us: 10, transfer: RepartitionStep::Seal(4) },
            Command::Sweep(Sweep { stamp_us: 11, group: id, first_hash: 1 << 63, last_hash: u64::MAX, rows_max: 7 }),
        ]
    }

    #[test]
    fn commands_round_trip_and_the_batch_shares_their_bytes() {
        for command in samples() {
            let bytes = command.encode();
            let back = Command::decode(&bytes).unwrap();
            assert_eq!(format!("{command:?}"), format!("{back:?}"));
            if let Some(batch) = back.batch() {
                assert_eq!(batch.bytes().as_ptr_range().end, bytes.as_ptr_range().end);
            }
        }
    }

    #[test]
    fn an_exact_write_differs_only_in_flag_8() {
        for command in samples().into_iter().filter(Command::is_exact) {
            let mut bytes = command.encode().to_vec();
            bytes[2] -= 8;
            let plain = Command::decode(&bytes.into()).unwrap();
            assert!(!plain.is_exact() && plain.exact().encode() == command.encode());
        }
    }

    #[test]
    fn a_sweep_of_zero_or_too_many_rows_does_not_decode() {
        for rows_max in [0, SWEEP_ROWS_MAX + 1, u32::MAX] {
            let group = stoa_protocol::FeatureGroupId(3);
            let sweep = Command::Sweep(Sweep { stamp_us: 0, group, first_hash: 0, last_hash: u64::MAX, rows_max });
            assert!(Command::decode(&sweep.encode()).is_err(), "{rows_max}");
        }
    }

    #[test]
    fn no_damaged_command_panics() {
        for command in samples() {
            let whole = command.encode();
            for cut in 0..whole.len() {
                assert!(Command::decode(&whole.slice(..cut)).is_err());
            }
            for bit in 0..whole.len() * 8 {
                let mut copy = whole.to_vec();
                copy[bit / 8] ^= 1 << (bit % 8);
                let _ = Command::decode(&copy.into());
            }
        }
    }
}
