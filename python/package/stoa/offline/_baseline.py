"""Repairs a gap with the stored rows. It runs beside the archiver, which would otherwise fall behind again."""

import threading
from dataclasses import replace

from .._link import Link
from ._archiver import log
from ._files import DataFile
from ._run import READ_BYTES, READ_S
from ._schema import GroupSpec, rows_of
from ._state import HistoryGap, State
from ._storage import Storage
from ._table import CommitConflict, Table


class Baseline(threading.Thread):
    """Its rows are numbered below those that the stream delivers meanwhile, so that these win ties."""

    def __init__(self, link: Link, storage: Storage, gap: HistoryGap, first_order: int) -> None:
        super().__init__(name="baseline", daemon=True)
        self.is_cancelled = False
        self.error: Exception | None = None
        self._link, self._storage, self._gap, self._first_order = link, storage, gap, first_order

    def run(self) -> None:
        try:
            self._append(Table(self._storage))
        except Exception as error:
            self.error = error

    def _append(self, table: Table) -> None:
        connection = self._link.connection()
        position = bytes.fromhex(table.state.position or "")
        reader = connection.history_reader(table.spec.name, position, self._first_order)
        reader.start_baseline()
        spec, writer = table.spec, table.writer()
        files: list[DataFile] = []
        try:
            while reader.in_baseline():
                if self.is_cancelled:
                    raise CommitConflict("the baseline was cancelled")
                chunks, _ = reader.read(READ_S, READ_BYTES)
                if (newer := GroupSpec(reader.definition())).schema != spec.schema:
                    files += writer.close()
                    writer = table.writer(newer)
                spec = newer
                for chunk in chunks:
                    writer.write(rows_of(spec, chunk, "baseline"))
            files += writer.close()
            now_us = connection.now_us()
        except Exception:
            writer.discard()
            self._delete(files)
            raise

        def repair(state: State) -> State:
            if not state.gaps or replace(state.gaps[-1], accepted=self._gap.accepted) != self._gap:
                raise CommitConflict("the gap has grown, or was repaired by another archiver")
            *earlier, gap = state.gaps
            # A feature group without rows has missed nothing by starting late.
            repaired = [replace(gap, repaired=True, until_us=now_us)] if files or gap.cause != "late_start" else []
            kept = [replace(one, repaired=True) for one in earlier]
            return replace(state, gaps=(*kept, *repaired)).with_definition(spec.definition)

        try:
            # One commit, so that a crash repeats nothing.
            table.update(repair, files)
        except CommitConflict:
            self._delete(files)
            raise
        log.info("%s: appended a baseline of %d rows", spec.name, sum(file.rows for file in files))

    def _delete(self, files: list[DataFile]) -> None:
        for file in files:
            self._storage.delete(file.path)
