"""A change stream that continues a history table, and the rows read since the last commit."""

import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import replace

import pyarrow as pa

from .._link import Link
from ..errors import NotFound, Unavailable
from ._archiver import log
from ._files import COLUMN_BYTES
from ._schema import GroupSpec, rows_of
from ._state import BLOCK_ROWS, HistoryGap, State
from ._table import CommitConflict, Table

CONSUMER = "stoa_history"
READ_S = 0.15
READ_BYTES = 4 << 20

_COMBINE_BYTES = 8 << 20


class Run:
    """After an exception from `read`, `commit` or `refresh`, discard it."""

    _rows: list[pa.Table]
    _gap: HistoryGap | None

    def __init__(self, link: Link, table: Table, from_creation: bool) -> None:
        self._link, self.table = link, table
        self._base = state = table.state
        position = None if state.position is None else bytes.fromhex(state.position)
        self._reader = link.connection().history_reader(table.spec.name, position, state.order + 1)
        self._spec = GroupSpec(self._reader.definition())
        if self._spec.id != table.spec.id:
            raise NotFound(f"{self._spec.name} was recreated")
        self._barrier_us = self._complete_us = state.complete_us
        self._clear()
        if position is None and not from_creation:
            self._gap = HistoryGap("late_start", state.complete_us, self.now_us())

    @property
    def age_s(self) -> float:
        return time.monotonic() - self._committed

    @property
    def bytes(self) -> int:
        """The memory of the uncommitted rows."""
        return self._row_bytes + self._column_bytes

    @property
    def has_changes(self) -> bool:
        return bool(self._rows or self._gap) or not self._base.position or self._spec.definition != self._base.group

    @property
    def needs_baseline(self) -> bool:
        return self._gap is not None or any(not gap.repaired for gap in self._base.gaps)

    def now_us(self) -> int:
        return self._link.connection().now_us()

    def set_barrier(self) -> None:
        now_us = self.now_us()
        self._reader.set_barrier()
        self._barrier_us = now_us

    def passed_barrier(self) -> bool:
        if passed := self._reader.passed_barrier():
            self._spec, self._complete_us = GroupSpec(self._reader.definition()), self._barrier_us
        return passed

    def read(self) -> None:
        chunks, gaps = self._reader.read(READ_S, READ_BYTES)
        if chunks:
            self._spec = GroupSpec(self._reader.definition())
        for chunk in chunks:
            self._rows.append(rows := rows_of(self._spec, chunk, "stream"))
            self._row_bytes += rows.nbytes
            self._column_bytes += COLUMN_BYTES * rows.num_columns
        if chunks and self._column_bytes > _COMBINE_BYTES:
            self._combine()
        if gaps and not (self._gap and self._gap.cause == "overflow"):
            if not self.needs_baseline:
                log.warning("%s: changes were lost; recording a gap and appending a baseline", self._spec.name)
            self._gap = HistoryGap("overflow", self._base.complete_us, self.now_us())

    def commit(self, reserve: bool = False) -> int:
        """Returns the next `_order`. `reserve` leaves a block from there for a baseline, and ends this run."""
        position, next_order = self._reader.position().hex(), self._reader.next_order()
        with self.table.writer(self._spec, compression="snappy") as writer:
            for rows in self._rows:
                writer.write(rows)
            files = writer.close()
        order = next_order - 1 + BLOCK_ROWS * reserve

        def change(state: State) -> State:
            self._check(state)
            gaps = _with_gap(state.gaps, self._gap) if self._gap else state.gaps
            state = replace(state, position=position, order=order, complete_us=self._complete_us, gaps=gaps)
            return state.with_definition(self._spec.definition)

        self.table.update(change, files)
        self._base = self.table.state
        # Someone else's commit can follow ours at once.
        if (self._base.position, self._base.order) != (position, order):
            raise CommitConflict("another archiver committed")
        self._clear()
        self.acknowledge()
        return next_order

    def refresh(self) -> None:
        self.table.refresh()
        self._check(self.table.state)
        self._base = self.table.state

    def acknowledge(self) -> None:
        if self._base.position:
            with suppress(Unavailable):
                self._link.connection().acknowledge(CONSUMER, bytes.fromhex(self._base.position))

    def _check(self, state: State) -> None:
        """Compaction, baselines, backfills and accepted gaps do not affect the rows that were read."""
        fields = ("cluster", "position", "order", "erasures")
        if any(getattr(state, name) != getattr(self._base, name) for name in fields):
            raise CommitConflict("another archiver or an erasure changed the table")

    def _combine(self) -> None:
        alike = defaultdict(list)
        for rows in self._rows:
            alike[tuple(rows.column_names)].append(rows)
        self._rows = [pa.concat_tables(parts).combine_chunks() for parts in alike.values()]
        self._column_bytes = COLUMN_BYTES * sum(map(len, alike))

    def _clear(self) -> None:
        self._rows, self._gap = [], None
        self._row_bytes = self._column_bytes = 0
        self._committed = time.monotonic()


def _with_gap(gaps: tuple[HistoryGap, ...], gap: HistoryGap) -> tuple[HistoryGap, ...]:
    """Losses until a baseline is complete count as one gap."""
    if not gaps or gaps[-1].repaired:
        return (*gaps, gap)
    cause = gap.cause if gaps[-1].cause == "late_start" else gaps[-1].cause
    return (*gaps[:-1], replace(gaps[-1], cause=cause, until_us=gap.until_us, accepted=False))
