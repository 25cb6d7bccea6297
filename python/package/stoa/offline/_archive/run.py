"""A change stream that continues a history table, and the rows read since the last commit."""

import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import NoReturn

import pyarrow as pa
import pyarrow.compute as pc

from ..._link import Link
from ...errors import InvalidInput, NotFound, Unavailable
from .._tables.files import COLUMN_BYTES, DataFile
from .._tables.generations import Generations
from .._tables.schema import rows_of
from .._tables.state import BLOCK_ROWS, Fill, HistoryGap, State, with_gap
from .._tables.switch import after_loss, after_new_logs, follow_switch
from .._tables.table import CommitConflict, Table
from .archiver import log
from .fill import FillReader, fill_for

CONSUMER = "stoa_history"
READ_S = 0.15
READ_BYTES = 4 << 20

_COMBINE_BYTES = 8 << 20


class Run:
    """One pass over the stream. It must be discarded after an exception from `read`, `commit` or `refresh`."""

    _rows: list[pa.Table]
    _gap: HistoryGap | None

    def __init__(
        self, link: Link, table: Table, from_creation: bool, keep_alive: Callable[[], None] = lambda: None
    ) -> None:
        """`keep_alive` is called often during a long commit."""
        self._link, self.table, self._keep_alive = link, table, keep_alive
        self._base = state = table.state
        position = None if state.position is None else bytes.fromhex(state.position)
        connection, name = link.connection(), table.spec.name
        self._generations = generations = Generations(connection, name)
        self._pending, self._checked_version = generations.pending(state), table.spec.schema_version
        if self._pending and generations.current:
            # From here on, no leader writes to a retired generation.
            connection.fence_generation(name, generations.current)
            connection = connection.for_generation(table.spec.id)
        self._reader = connection.history_reader(name, position, state.order + 1)
        self._start = self._reader.position().hex()
        self._spec = table.spec.with_definition(self._reader.definition())
        if self._spec.id != table.spec.id:
            raise NotFound(f"{self._spec.name} was recreated")
        if not self._spec.extends(table.spec):
            self._record_loss()
        self._skip_before_us = state.skip_before_us
        self._restrict()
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
        is_new = not self._base.position or self._base.skip_before_us is not None
        return bool(self._rows or self._gap) or is_new or self._spec.definition != self._base.group

    @property
    def is_redefined(self) -> bool:
        """Whether the schema version has changed.

        A project's move starts that way, and leaves little time to commit.
        """
        return self._spec.schema_version > self.table.spec.schema_version

    @property
    def is_retired(self) -> bool:
        """Whether it reads a generation that has been replaced. Call `follow_switch` once it has passed a barrier."""
        return bool(self._pending)

    @property
    def is_switching(self) -> bool:
        return self.is_retired or self._base.skip_before_us is not None

    @property
    def needs_baseline(self) -> bool:
        has_gap = self._gap is not None or any(not gap.repaired for gap in self._base.gaps)
        return self.needs_switch_baseline or (has_gap and not self.is_retired)

    @property
    def needs_switch_baseline(self) -> bool:
        return self._base.awaits_baseline and self._generations.can_scan(self._spec.id, self._pending)

    def now_us(self) -> int:
        return self._link.connection().now_us()

    def set_barrier(self) -> None:
        now_us = self.now_us()
        self._reader.set_barrier()
        self._barrier_us = self._pending[0]["at_us"] if self._pending else now_us

    def passed_barrier(self) -> bool:
        if passed := self._reader.passed_barrier():
            self._complete_us, self._skip_before_us = self._barrier_us, None
            self._restrict()
        return passed

    def read(self) -> None:
        before = self._reader.position().hex(), self._reader.next_order()
        try:
            chunks, gaps = self._reader.read(READ_S, READ_BYTES)
        except Unavailable, InvalidInput:
            # If the cluster has lost a quorum, these rows may be the last copy.
            if self._rows:
                self._commit(*before, reserve=False)
            raise
        is_starting, generations = self._skip_before_us is not None, self._generations
        is_loss_known = is_starting and self._base.switches[-1].is_lossy
        if not is_loss_known and any(first == 1 or last == 0 for _, first, last in gaps):
            # The cluster may have lost writes that it had delivered. Those of this read belong to the next segment.
            if had_rows := before[1] > 1:
                self._commit(*before, reserve=False)
            if position := self._position_after_recovery():
                self._record_loss(after_new_logs, position)
            if had_rows:
                self._record_loss(after_new_logs if any(last == 0 for _, _, last in gaps) else after_loss)
        if is_starting and generations.was_staged(self._spec.id) and not generations.starts.get(self._spec.id):
            # Each entry of a fill is reported as a gap.
            gaps = [(partition, first, last) for partition, first, last in gaps if first != last]
        self._update_spec()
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
        return self._commit(self._reader.position().hex(), self._reader.next_order(), reserve=reserve)

    def follow_switch(self) -> None:
        """Ends this run."""
        self.commit()
        follow_switch(self._link.connection(), self.table, self._generations)

    def refresh(self) -> None:
        self._check_generations()
        self.table.refresh()
        self._check(self.table.state)
        self._base = self.table.state
        load, fill = self._generations.next_load(self._base), self._base.fill
        if (load and load["id"]) != (fill and fill.generation):
            self.commit()

    def acknowledge(self) -> None:
        # The next generation is read from the same logs.
        if self._base.position and not self._pending:
            # Nodes of earlier releases reject a position from before `stoa recover`. The reader reports that as a gap.
            with suppress(Unavailable, InvalidInput):
                self._link.connection().acknowledge(CONSUMER, bytes.fromhex(self._base.position))

    def _commit(self, position: str, next_order: int, *, reserve: bool) -> int:
        self._check_generations()
        # The cluster that a project has left is a mirror, whose scans appear as gaps.
        if self._gap and all(one["group"] != self._spec.name for one in self._link.connection().histories()):
            raise NotFound(f"{self._spec.name} is no longer archived in this cluster")
        anchor = self._base.anchor or self._base.position or self._start
        with self.table.writer(self._spec, compression="snappy") as writer:
            for rows in self._rows:
                writer.write(rows)
            files = writer.close()
            fill, staged = self._read_fill(anchor)
        continues = fill and fill.position and self._base.fill and self._base.fill.generation == fill.generation
        abandoned = [] if continues else list(filter(self._base.is_staged, self.table.files))
        order = next_order - 1 + BLOCK_ROWS * reserve

        def change(state: State) -> State:
            self._check(state)
            gaps = with_gap(state.gaps, self._gap) if self._gap else state.gaps
            state = replace(self._with_switch_time(state), skip_before_us=self._skip_before_us)
            state = replace(state, anchor=anchor if self._pending else None, fill=fill)
            state = replace(state, position=position, order=order, complete_us=self._complete_us, gaps=gaps)
            return state.with_definition(self._spec.definition)

        self.table.update(change, files + staged, abandoned)
        self._base = self.table.state
        # Another writer's commit can follow ours immediately.
        if (self._base.position, self._base.order) != (position, order):
            raise CommitConflict("another archiver committed")
        self._clear()
        self.acknowledge()
        return next_order

    def _read_fill(self, anchor: str) -> tuple[Fill | None, list[DataFile]]:
        """Writes the new rows of a staged load to files of their own."""
        fill = fill_for(self._generations.next_load(self._base), self._base, anchor)
        if fill and self._gap and self._gap.cause == "late_start":
            fill = replace(fill, position=None)
        if not fill or not fill.position or self._pending:
            return fill, []
        with self.table.writer(self._spec, compression="snappy") as writer:
            try:
                reader = FillReader(self._link.connection(), self._spec, fill)
                for rows in reader.read(self._keep_alive):
                    writer.write(rows)
            except NotFound as error:
                staged = Generations(self._link.connection(), self._spec.name).staged
                if staged and staged["id"] == fill.generation:
                    raise
                raise CommitConflict("the staged generation was discarded") from error
            # Writes after the switch are not part of the fill.
            self._check_generations()
            if not reader.fill.position:
                writer.discard()
            return reader.fill, writer.close()

    def _check(self, state: State) -> None:
        """Compaction, baselines, backfills and accepted gaps do not affect the rows that were read."""
        fields = ("cluster", "position", "order", "erasures", "fill")
        if any(getattr(state, name) != getattr(self._base, name) for name in fields):
            raise CommitConflict("another archiver or an erasure changed the table")

    def _check_generations(self) -> None:
        """A position after an unnoticed switch or load would skip the next generation's writes."""
        try:
            latest = Generations(self._link.connection(), self._spec.name)
        except Unavailable:
            # Staging changes the schema, and nothing can be staged while the metadata is unavailable.
            if len(self._generations.starts) > 1 or self._spec.schema_version != self._checked_version:
                raise
            return
        if latest.switches != self._generations.switches:
            raise CommitConflict("the feature group has switched generations")
        self._generations, self._checked_version = latest, self._spec.schema_version

    def _restrict(self) -> None:
        generations, own = self._generations, self._spec.id
        until_us = next((generations.boundary_us(one) for one in self._pending if one["to"] == own), None)
        self._reader.restrict(self._skip_before_us, until_us, generations.was_staged(own))

    def _update_spec(self) -> None:
        definition = self._reader.definition()
        if definition | {"keys": None} != self._spec.definition | {"keys": None}:
            self._spec = self._spec.with_definition(definition)

    def _position_after_recovery(self) -> str | None:
        """Where to read the writes that have survived `stoa recover` but were not archived, and those since."""
        state = self._base
        if not state.position or self._pending or state.fill:
            return None
        # Backfills have a negative `_order`, and do not come from the logs.
        streamed = [file.bounds for file in self.table.files if file.bounds.get("_order", (0, 1))[1] > 0]
        if any("_arrival_time" not in bounds for bounds in streamed):
            return None
        archived_us = max([state.complete_us or 0, *(bounds["_arrival_time"][1] for bounds in streamed)])
        position = bytes.fromhex(state.position)
        found = self._link.connection().position_after_recovery(self._spec.name, position, archived_us)
        return found.hex() if found else None

    def _record_loss(self, state_after: Callable[..., State] = after_loss, position: str | None = None) -> NoReturn:
        log.warning("%s: the cluster has lost writes; recording a gap and appending a baseline", self._spec.name)
        at_us = self._pending[0]["at_us"] if self._pending else self.now_us()
        state = state_after(self._base, "recovered", at_us, self._spec, self._generations)
        self.table.commit(replace(state, position=position or state.position))
        raise CommitConflict("the table has a new segment")

    def _with_switch_time(self, state: State) -> State:
        """A loss happened before it was noticed, and before the first write that followed it."""
        if not (self._rows and state.awaits_baseline and state.switches[-1].is_lossy):
            return state
        at_us = min(state.switches[-1].at_us, *(pc.min(rows["_arrival_time"]).value for rows in self._rows))
        return state.with_last_switch(at_us=max([at_us, *(one.at_us for one in state.switches[:-1])]))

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
