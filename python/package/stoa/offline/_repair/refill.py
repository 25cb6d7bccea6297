"""Writes the current values of a history table to the online store."""

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from functools import reduce
from operator import or_
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ... import _native
from ..._arrow import record_batch, type_of
from ..._client import Client
from ..._encodings import plain_array
from ..._group import Group
from ..._loads import Record, recording
from ..._progress import Meter, Progress
from ..._terminal import join_lines, print_text
from ...errors import Conflict, InvalidInput, Unavailable, _from_message
from .._engines.duckdb import DuckDB, background_memory
from .._erasure.pending_erasures import hide_erased
from .._queries.selection import Selection
from .._tables.files import DataFile
from .._tables.locate import current_tables, flush_if_live, statuses_of
from .._tables.pins import overlaps
from .._tables.schema import TIME, FeatureSpec, GroupSpec, decode_supplied
from .._tables.segments import Period, Segments, Span, merge_adjacent
from .._tables.storage import Storage
from .._tables.table import Table
from .._tables.unarchived import with_streamed_rows
from .refill_events import EventOptions, EventRefill
from .winners import Missing, Winners

# The highest sequence is reserved for erasures.
_SEQUENCE_MAX = np.uint64(2**64 - 2)
# See `sequence_of` in connectors/kafka/src/batches.rs. Loads have the sequence 0.
_KAFKA_SEQUENCE_MIN = 1 << 16

REFILL_INPUT = "a refill from "
"""The prefix of `Load.input` for a refill whose writes look like Kafka records."""


@dataclass(frozen=True, repr=False)
class RefillReport:
    """The result of a refill. Events that the online store already had, or had newer ones for, are not written."""

    history_rows: int
    rows_written: int
    """A key needs one row for each event that it has values from."""
    deletes_written: int
    rows_expired: int
    """Rows that were left out because they expired more than `late_horizon` ago."""
    left_out: dict[str, str]
    """The features that were not refilled, each with the reason."""
    notes: list[str]

    def __repr__(self) -> str:
        lines = [f"{self.history_rows:,} history rows read: {self.rows_written:,} written to the online store"]
        others = {"deletes written": self.deletes_written, "left out as expired": self.rows_expired}
        lines[0] += "".join(f", {rows:,} {what}" for what, rows in others.items() if rows)
        if self.history_rows and not self.rows_written and not any(others.values()):
            lines[0] += ", which is up to date"
        lines += [f"left out {name}: {reason}" for name, reason in self.left_out.items()]
        return join_lines(lines + [f"note: {note}" for note in self.notes])


def refill(
    group: Group,
    *,
    location: str | os.PathLike[str] | None = None,
    before: datetime | str | None = None,
    force: bool = False,
    wait: bool = True,
    progress: Progress = True,
) -> RefillReport:
    """`location` is a history table; the default is the feature group's own."""
    unserved = _native.unserved(group._reopen())
    if unserved and unserved[0] != "unfilled":
        raise Conflict(unserved[1])
    own = _own_location(group)
    if location is not None and own and Storage(location).is_same(Storage(own)):
        location = None
    if before is not None and not (location and group._open().has_aggregates()):
        raise InvalidInput("before= (--before) applies only to aggregates that are refilled from another table")
    with closing(Meter(progress)) as meter:
        if location is None and unserved:
            table = _with_offline_rows(group, meter, wait=wait)
        elif location is None:
            table = current_tables(group._link, [group.name], wait=wait, meter=meter)[group.name]
        else:
            table = Table(Storage(location))
            if wait:
                table = flush_if_live(group._link, table, meter)
        hide_erased(group._link, [table])
        try:
            connection = group._link.for_project(group.name)
            native = group._reopen()
            if location is None and unserved:
                # It imports this module.
                from .refill_staged import needs_staging, refill_staged

                if needs_staging(group, table):
                    sent = refill_staged(group, table, meter, force=force)
                    return RefillReport(sum(file.rows for file in table.files), sent, 0, 0, {}, [])
            job = Refill(table, native, meter, Segments(table.state).recoverable())
            with _recording(group, table) as record:
                options = EventOptions(before, force, wait)
                report = job.run_events(group, options) if native.has_aggregates() else job.run(connection)
                written = report.rows_written + report.deletes_written
                record.counts, record.skipped = {"read": written, "written": written}, not written
            # Only the feature group's own table has the rows that it has accepted without storing them.
            if unserved and (location is None or (own is None and table.spec.name == group.name)):
                _record_served(group)
                _native.finish_refill(native)
            elif unserved:
                report.notes.append(unserved[1])
            return report
        except FileNotFoundError as error:
            raise Unavailable(f"a file of {table.storage} is gone, perhaps after an erasure; run it again") from error
        finally:
            group._link.note_write()


def run_command(client: Client, job: dict[str, Any]) -> int:
    group, force = client.group(job["group"]), bool(job.get("force"))
    report = refill(group, location=job.get("from"), before=job.get("before"), force=force, wait=not job.get("no_wait"))
    print_text(json.dumps(asdict(report)) if job.get("json") else report)
    return 0


def _own_location(group: Group) -> str | None:
    """Empty until an archiver has reported a table, and `None` without history."""
    try:
        return str(statuses_of(group._link, [group.name])[group.name]["location"] or "")
    except InvalidInput:
        return None


def _with_offline_rows(group: Group, meter: Meter, *, wait: bool) -> Table:
    """The table with every row that nodes have accepted without storing it."""
    # From here on, every leader stores the rows that it accepts.
    group._link.for_project(group.name).fence_generation(group.name, GroupSpec(group._open().definition()).id)
    table = current_tables(group._link, [group.name], wait=wait, meter=meter)[group.name]
    return table if wait else with_streamed_rows(group._link, table, meter)


def _recording(group: Group, table: Table) -> AbstractContextManager[Record]:
    """Rows keep their sequences, so a rollback would take another feature group's Kafka records for this one's."""
    is_foreign = table.spec.name != group.name or table.state.inherited
    has_sequences = any(overlaps(file, "_sequence", [(_KAFKA_SEQUENCE_MIN, 1 << 63)]) for file in table.files)
    if is_foreign and has_sequences and not group._open().has_aggregates():
        return recording(group, "merge", REFILL_INPUT + table.spec.name)
    return nullcontext(Record())


def _record_served(group: Group) -> None:
    """Records the refill for `Segments.as_served`.

    Call it before reads are enabled. If it fails, they stay disabled, and a repeated refill records it.
    """
    if location := _own_location(group):
        now_us = group._open().now_us()
        Table(Storage(location)).update(lambda state: replace(state, refills_us=(*state.refills_us, now_us)))


class Refill:
    """Writes the newest of the rows in `spans`. Of those in `sequenced`, it considers the Kafka records."""

    def __init__(
        self, table: Table, native: _native.Group, meter: Meter, spans: list[Span], sequenced: Sequence[Span] = ()
    ) -> None:
        self._table, self._native, self._meter = table, native, meter
        self._target = GroupSpec(native.definition())
        _check_keys(table, self._target)
        self._positions, self._left_out = _match_features(table.spec, self._target)
        if not self._positions:
            reasons = "; ".join(f"{name}: {reason}" for name, reason in self._left_out.items())
            raise InvalidInput(f"no feature of {table.storage} fits {self._target.name} ({reasons})")
        self._rows = self._deletes = 0
        stored = list(table.spec.columns.values())
        self._columns = {position: stored[at].name for at, position in self._positions.items()}
        self._eligible = reduce(or_, (span.expression() for span in merge_adjacent(spans)))
        for span in sequenced:
            self._eligible |= span.expression() & (pc.field("_sequence") >= _KAFKA_SEQUENCE_MIN)
        self._files = Selection([Period(None, None, [*spans, *sequenced])]).files(table.files)
        self._notes = [f"the history has a gap {gap}" for gap in table.state.gaps if not gap.repaired]
        if any(span.oldest_us for span in spans):
            self._notes.append("backfilled rows with event times before the last replacement were left out")

    def run_events(self, group: Group, options: EventOptions) -> RefillReport:
        """Replaces `run` for a feature group with aggregates."""
        with closing(DuckDB(background_memory())) as engine:
            job = EventRefill(engine, self._table, group, dict(sorted(self._columns.items())), options, self._meter)
            written, notes = job.run()
        return RefillReport(sum(file.rows for file in self._table.files), written, 0, 0, self._left_out, notes)

    def run(self, connection: _native.Connection, *, is_staged: bool = False) -> RefillReport:
        """A staged generation cannot be scanned, so it gets all of the rows."""
        now_us = connection.now_us()
        # Opened first, so that an unavailable cluster is noticed before the long part.
        stored, expired = None if is_staged else _native.StoredEvents(self._native), 0
        with closing(DuckDB(background_memory())) as engine:
            winners = Winners(engine, self._target)
            ranges = self._read_history(winners)
            if winners.history_rows:
                if stored:
                    self._read_stored(stored, winners)
                for done, total in winners.rank(now_us, self._table.spec.late_horizon_us, Segments(self._table.state)):
                    self._meter.show(("ranking", done, total))
                expired = winners.count_expired()
                self._write(winners, ranges)
        return RefillReport(winners.history_rows, self._rows, self._deletes, expired, self._left_out, self._notes)

    def _read_history(self, winners: Winners) -> list[tuple[DataFile, int, int]]:
        """Returns each file with the range of its rows' positions."""
        columns = [*self._target.keys, "_event_time", "_sequence", "_deleted", "_supplied"]
        ranges, total, positions = [], sum(file.rows for file in self._files), self._positions
        for file, pieces in self._read(self._files, columns):
            start = winners.history_rows
            for rows in pieces:
                texts = rows["_supplied"].combine_chunks().dictionary_encode()
                supplied = map(decode_supplied, texts.dictionary.to_pylist())
                winners.add_history(
                    rows, [[positions[at] for at in one if at in positions] for one in supplied], texts.indices
                )
                self._meter.show(("reading", winners.history_rows, max(total, winners.history_rows)))
            ranges.append((file, start, winners.history_rows))
        return ranges

    def _read(self, files: list[DataFile], columns: list[str]) -> Iterator[tuple[DataFile, Iterator[pa.Table]]]:
        """Each file with its rows that were not undone or replaced."""
        for file, pieces in self._table.read_each(files, [*columns, *self._table.spec.span_columns]):
            yield file, filter(len, (rows.filter(self._eligible) for rows in pieces))

    def _read_stored(self, stored: _native.StoredEvents, winners: Winners) -> None:
        done = 0
        while chunks := stored.read():
            for supplied, buffers in chunks:
                rows = pa.Table.from_batches([record_batch(buffers)])
                winners.add_stored(rows, supplied)
                done += len(rows)
            self._meter.show(("scanning", done, done))

    def _write(self, winners: Winners, ranges: list[tuple[DataFile, int, int]]) -> None:
        total = winners.count_missing(0, winners.history_rows)
        with closing(_native.EventWriter(self._native)) as writer:
            for rows, missing in self._missing_rows(winners, ranges):
                if not self._send(writer, rows, missing):
                    break
                self._meter.show(("loading", self._rows + self._deletes, total))
            failure, note = writer.finish()
        if failure:
            raise _from_message(f"{failure}. The refill is incomplete; running it again is safe", Unavailable)
        self._notes += [note] if note else []

    def _missing_rows(
        self, winners: Winners, ranges: list[tuple[DataFile, int, int]]
    ) -> Iterator[tuple[pa.Table, Missing]]:
        columns = [*self._target.keys, "_event_time", "_sequence", *self._columns.values()]
        starts = {file.path: start for file, start, _ in ranges}
        for file, pieces in self._read([file for file, *rows in ranges if winners.count_missing(*rows)], columns):
            start = starts[file.path]
            for rows in pieces:
                for missing in winners.missing(start, start + len(rows)):
                    yield rows.take(pc.subtract(missing.positions, start)), missing
                start += len(rows)

    def _send(self, writer: _native.EventWriter, rows: pa.Table, missing: Missing) -> bool:
        times = rows["_event_time"].cast(pa.int64()).to_numpy()
        sequences = rows["_sequence"].to_numpy().view(np.uint64)
        if not missing.is_delete:
            self._rows += len(rows)
        else:
            self._deletes += len(rows)
            # A delete would win its tie if it arrived last. Just before its event, it removes only what is older.
            is_tied = missing.is_tied.to_numpy()
            times = times - (is_tied & (sequences == 0))
            sequences = np.where(is_tied, np.minimum(sequences - np.uint64(1), _SEQUENCE_MAX), sequences)
        features = missing.features or [next(iter(self._positions.values()))]
        columns = {name: plain_array(rows[name]) for name in self._target.keys} | {"_event_time": pa.array(times, TIME)}
        columns |= {self._target.features[at].name: plain_array(rows[self._columns[at]]) for at in features}
        return writer.write(pa.record_batch(columns), missing.features, sequences, missing.is_delete)


def _check_keys(table: Table, target: GroupSpec) -> None:
    keys = table.spec.keys
    if keys.keys() != target.keys.keys() or not all(_fits(kind, target.keys[name]) for name, kind in keys.items()):
        found, wanted = (", ".join(map(" ".join, one.items())) for one in (keys, target.keys))
        raise InvalidInput(f"{table.storage} has the keys ({found}), but {target.name} has ({wanted})")


def _match_features(source: GroupSpec, target: GroupSpec) -> tuple[dict[int, int], dict[str, str]]:
    """The target's position for each position in `_supplied`, and the features that have none."""
    wanted = {feature.name: feature for feature in _writable(target) if not feature.dropped}
    positions, left_out = {}, {}
    for feature in _writable(source):
        if feature.dropped:
            continue
        if not (other := wanted.pop(feature.name, None)):
            left_out[feature.name] = f"it is not in {target.name}"
        elif not _fits(feature.type, other.type):
            left_out[feature.name] = f"it is {feature.type} in the history and {other.type} in {target.name}"
        else:
            positions[source.columns[feature.identity].position] = other.position
    return positions, left_out | dict.fromkeys(wanted, "it is not in the history")


def _writable(spec: GroupSpec) -> list[FeatureSpec]:
    return spec.features[: min(spec.aggregates, default=None)]


def _fits(found: str, wanted: str) -> bool:
    """Whether the types are equal, or a schema change could widen one to the other."""
    is_same_family = any(found.startswith(family) and wanted.startswith(family) for family in ("Int", "Float"))
    return found == wanted or (is_same_family and type_of(found).bit_width < type_of(wanted).bit_width)
