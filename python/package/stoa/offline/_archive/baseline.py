"""Appends a baseline, which is a scan of the online rows, to a table.

It runs in its own thread, because the archiver would otherwise fall behind again.
"""

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace

from ..._link import Link
from .._tables.files import DataFile
from .._tables.generations import Generations
from .._tables.schema import GroupSpec, rows_of
from .._tables.state import State
from .._tables.storage import Storage
from .._tables.table import CommitConflict, Table
from .archiver import log
from .run import READ_BYTES, READ_S

Commit = tuple[list[DataFile], Callable[[State], State]]


class Baseline(threading.Thread, ABC):
    """A scan in progress. Its rows get a lower `_order` than those streamed meanwhile, so streamed rows win ties."""

    def __init__(self, link: Link, storage: Storage, first_order: int) -> None:
        super().__init__(name="baseline", daemon=True)
        self.is_cancelled = False
        self.error: Exception | None = None
        self.wants_catch_up, self.caught_up = threading.Event(), threading.Event()
        """A request to the archiver to commit all acknowledged writes, and its confirmation."""
        self._link, self._storage, self._first_order = link, storage, first_order

    def run(self) -> None:
        try:
            self._append(Table(self._storage))
        except Exception as error:
            self.error = error

    def _append(self, table: Table) -> None:
        connection = self._link.connection()
        source = connection.for_generation(table.spec.id) if table.state.switches else connection
        reader = source.history_reader(table.spec.name, bytes.fromhex(table.state.position or ""), self._first_order)
        reader.start_baseline()
        spec, writer = table.spec, table.writer()
        files: list[DataFile] = []
        try:
            while reader.in_baseline():
                self._check_cancelled()
                chunks, _ = reader.read(READ_S, READ_BYTES)
                if (newer := spec.with_definition(reader.definition())).schema != spec.schema:
                    files += writer.close()
                    writer = table.writer(newer)
                spec = newer
                for chunk in chunks:
                    writer.write(rows_of(spec, chunk, "baseline"))
            files += writer.close()
            now_us = connection.now_us()
            files, change = self._prepare(table, spec, files, now_us)
        except Exception:
            writer.discard()
            self._discard(files)
            raise
        try:
            # All files go into one commit, so that no rows are repeated after a crash.
            table.update(change, files)
        except CommitConflict:
            self._discard(files)
            raise
        log.info("%s: appended a baseline of %d rows", spec.name, sum(file.rows for file in files))

    @abstractmethod
    def _prepare(self, table: Table, spec: GroupSpec, files: list[DataFile], now_us: int) -> Commit:
        """What to commit for a scan that ended at `now_us`."""

    def _check_cancelled(self) -> None:
        if self.is_cancelled:
            raise CommitConflict("the baseline was cancelled")

    def _discard(self, files: list[DataFile]) -> None:
        for file in files:
            self._storage.delete(file.path)


class GapBaseline(Baseline):
    """Repairs the last gap."""

    def __init__(self, link: Link, table: Table, first_order: int) -> None:
        super().__init__(link, table.storage, first_order)
        self._gap, self._switches = table.state.gaps[-1], table.state.switches

    def _prepare(self, table: Table, spec: GroupSpec, files: list[DataFile], now_us: int) -> Commit:
        had_rows = bool(files) or Generations(self._link.connection(), spec.name).has_replaced_rows

        def repair(state: State) -> State:
            if not state.gaps or replace(state.gaps[-1], accepted=self._gap.accepted) != self._gap:
                raise CommitConflict("the gap has grown, or was repaired by another archiver")
            if state.switches != self._switches:
                raise CommitConflict("the scanned rows were replaced")
            *earlier, gap = state.gaps
            # A feature group that had no rows has missed nothing by starting late.
            repaired = [replace(gap, repaired=True, until_us=now_us)] if had_rows or gap.cause != "late_start" else []
            kept = [replace(one, repaired=True) for one in earlier]
            return replace(state, gaps=(*kept, *repaired)).with_definition(spec.definition)

        return files, repair
