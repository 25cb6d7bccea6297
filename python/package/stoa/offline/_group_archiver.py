"""Archives one feature group. After any failure it discards what it has read and resumes from the table."""

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pyarrow as pa

from .._link import Link
from ..errors import NotFound, StoaError, Unavailable
from ._archiver import REPORT_EVERY_S, Options, log
from ._files import DataFile
from ._maintenance import Maintenance
from ._placement import table_for
from ._schema import GroupSpec, rows_of
from ._state import HistoryGap, State
from ._table import CommitConflict, Table

CONSUMER = "stoa_history"

_READ_S = 0.1
_READ_BYTES = 4 << 20
_COMMIT_BYTES = 32 << 20
# The share of the nodes' log retention at which a commit is due, whichever feature groups filled it.
_COMMIT_BACKLOG = 1 / 8
_RETRY_S_MAX = 5.0
_ONCE_PATIENCE_S = 30.0
# Without new rows, the position is saved this many intervals apart.
_IDLE_INTERVALS = 60


class GroupArchiver(threading.Thread):
    """The `Archiver` keeps `status` and `backlog` current."""

    def __init__(self, link: Link, options: Options, status: Mapping[str, Any]) -> None:
        super().__init__(name=status["group"], daemon=True)
        self.group: str = status["group"]
        self.status = status
        self.backlog = 0.0
        self.problem = ""
        self.stopping = threading.Event()
        self._link, self._options = link, options
        self._maintenance = Maintenance(self.group, options.interval)
        self._flush_done: int = status["flush_done"]
        self._summary: dict[str, Any] | None = None
        self._reported = 0.0

    def run(self) -> None:
        failing_since = None
        while not self.stopping.is_set():
            try:
                self._archive()
                return
            except CommitConflict as error:
                log.debug("%s: %s; resuming from the table", self.group, error)
            except Exception as error:
                failing_since = failing_since if failing_since and self.problem else time.monotonic()
                self._set_problem(error)
                self._report()
                failing_s = time.monotonic() - failing_since
                if self._options.once and (failing_s > _ONCE_PATIENCE_S or not isinstance(error, Unavailable)):
                    return
                self.stopping.wait(min(0.1 + failing_s / 2, _RETRY_S_MAX))

    def _archive(self) -> None:
        table = table_for(self._link, self._options, self.status)
        if self._summary is None:
            log.info("%s: archiving to %s", self.group, table.storage)
        is_new = self._summary is None
        self._summarize(table)
        if is_new:
            # An erasure must be able to find every table that may get rows from before it.
            self._report()
        self._follow(_Run(self._link, table, self.status["from_creation"]))

    def _follow(self, run: "_Run") -> None:
        """Each barrier proves that the table is complete up to some time, and answers the flush request before it."""
        ticket, interval = None, self._options.interval
        while not self.stopping.is_set():
            requested = self.status["flush_requested"]
            is_due = run.age_s >= interval * (1 if run.has_changes else _IDLE_INTERVALS)
            if ticket is None and (requested > self._flush_done or is_due or run.needs_baseline or self._options.once):
                # A partition without a quorum must not keep the others from being archived.
                ticket = requested if self._try_barrier(run) else None
            elif ticket is None:
                self._set_problem(None)
            run.read()
            if ticket is not None and run.passed_barrier():
                if run.needs_baseline:
                    self._commit(run)
                    run.append_baseline(lambda: self._during_baseline(run))
                self._commit(run, even_if_idle=is_due or self._options.once)
                self._flush_done, ticket = max(ticket, self._flush_done), None
                self._set_problem(None)
                if self._options.once:
                    self._maintenance.run(run.table.storage, self.status["retention_us"], run.now_us())
                    self._report()
                    return
                self._report()
            elif run.bytes >= _COMMIT_BYTES or self.backlog >= _COMMIT_BACKLOG or (is_due and run.age_s > interval + 2):
                self._commit(run)
            self._keep_alive(run)
            if not self._options.once:
                self._maintenance.start_if_due(run.table, self.status["retention_us"], run.now_us)
        if run.has_changes:
            self._commit(run)

    def _try_barrier(self, run: "_Run") -> bool:
        try:
            run.set_barrier()
        except Unavailable as error:
            if self._options.once:
                raise
            self._set_problem(error)
            return False
        return True

    def _commit(self, run: "_Run", even_if_idle: bool = True) -> None:
        if even_if_idle or run.has_changes:
            run.commit()
            self.backlog = 0.0
        else:
            run.refresh()
        self._summarize(run.table)

    def _during_baseline(self, run: "_Run") -> None:
        if self.stopping.is_set():
            raise CommitConflict("stopped during a baseline")
        self._keep_alive(run)

    def _keep_alive(self, run: "_Run") -> None:
        if time.monotonic() - self._reported >= REPORT_EVERY_S * 0.8:
            self._report()
            # Nodes forget acknowledgements when they restart, and waiting loads take one as a sign of life.
            run.acknowledge()

    def _set_problem(self, error: Exception | None) -> None:
        problem = "" if error is None else str(error) or repr(error)
        if problem != self.problem and error is None:
            log.info("%s: archiving again", self.group)
        elif problem != self.problem:
            log.warning("%s: %s", self.group, problem, exc_info=None if isinstance(error, StoaError) else error)
        self.problem = problem

    def _summarize(self, table: Table) -> None:
        rows = sum(file.rows for file in table.files)
        self._summary = {"location": table.storage.uri, "rows": rows, "open_gaps": len(table.state.open_gaps)}

    def _report(self) -> None:
        self._reported = time.monotonic()
        if self._summary is None and self.status["location"]:
            # It may be another archiver's to report.
            return
        summary = self._summary or {"location": "", "rows": 0, "open_gaps": 0}
        report = {"archiver": self._options.name, "problem": self.problem, "flush_done": self._flush_done, **summary}
        try:
            self._link.connection().report_history(self.status["group_id"], report)
        except StoaError as error:
            log.debug("%s: cannot report: %s", self.group, error)
            # Someone may be waiting for the flush.
            self._reported -= REPORT_EVERY_S * 0.7


class _Run:
    """A change stream that continues a table, and the rows read since the last commit."""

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
    def has_changes(self) -> bool:
        return bool(self._rows or self._gap) or self._spec.definition != self._base.group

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
        chunks, gaps = self._reader.read(_READ_S, _READ_BYTES)
        if chunks:
            self._spec = GroupSpec(self._reader.definition())
        for chunk in chunks:
            self._rows.append(rows_of(self._spec, chunk, "stream"))
            self.bytes += self._rows[-1].nbytes
        if gaps and not self._gap:
            if not self.needs_baseline:
                log.warning("%s: changes were lost; recording a gap and appending a baseline", self._spec.name)
            self._gap = HistoryGap("overflow", self._base.complete_us, self.now_us())

    def commit(self) -> None:
        writer = self.table.writer(self._spec, compression="snappy")
        for rows in self._rows:
            writer.write(rows)
        self._commit(writer.close())

    def append_baseline(self, each_page: Callable[[], None]) -> None:
        """One commit, so that a crash repeats nothing. There must be no uncommitted rows."""
        self._reader.start_baseline()
        files, writer = [], self.table.writer(self._spec)
        while self._reader.in_baseline():
            each_page()
            chunks, _ = self._reader.read(_READ_S, _READ_BYTES)
            if (spec := GroupSpec(self._reader.definition())).schema != self._spec.schema:
                files += writer.close()
                writer = self.table.writer(spec)
            self._spec = spec
            for chunk in chunks:
                writer.write(rows_of(spec, chunk, "baseline"))
        files += writer.close()
        self._commit(files, is_baseline=True)
        if rows := sum(file.rows for file in files):
            log.info("%s: appended a baseline of %d rows", self._spec.name, rows)

    def refresh(self) -> None:
        self.table.refresh()
        self._check(self.table.state)

    def acknowledge(self) -> None:
        if self._base.position:
            with suppress(Unavailable):
                self._link.connection().acknowledge(CONSUMER, bytes.fromhex(self._base.position))

    def _commit(self, files: list[DataFile], is_baseline: bool = False) -> None:
        now_us = self.now_us() if is_baseline else 0

        def change(state: State) -> State:
            self._check(state)
            gaps = _with_gap(state.gaps, self._gap) if self._gap else state.gaps
            if is_baseline:
                # A feature group without rows has missed nothing by starting late.
                kept = (gap for gap in gaps if files or gap.repaired or gap.cause != "late_start")
                gaps = tuple(gap if gap.repaired else replace(gap, repaired=True, until_us=now_us) for gap in kept)
            return replace(
                state,
                group=max(self._spec.definition, state.group, key=lambda group: int(group["schema_version"])),
                position=self._reader.position().hex(),
                order=self._reader.next_order() - 1,
                complete_us=self._complete_us,
                gaps=gaps,
            )

        self.table.update(change, files)
        self._base = self.table.state
        # Someone else's commit can follow ours at once.
        if (self._base.position, self._base.order) != (self._reader.position().hex(), self._reader.next_order() - 1):
            raise CommitConflict("another archiver committed")
        self._clear()
        self.acknowledge()

    def _check(self, state: State) -> None:
        """Compaction, backfills and accepted gaps do not affect the rows that were read. Anything else does."""
        fields = ("cluster", "position", "order", "erasures")
        if any(getattr(state, name) != getattr(self._base, name) for name in fields):
            raise CommitConflict("another archiver or an erasure changed the table")

    def _clear(self) -> None:
        self._rows: list[pa.Table] = []
        self._gap: HistoryGap | None = None
        self.bytes = 0
        self._committed = time.monotonic()


def _with_gap(gaps: tuple[HistoryGap, ...], gap: HistoryGap) -> tuple[HistoryGap, ...]:
    """Losses until the next baseline count as one gap."""
    if gaps and not gaps[-1].repaired:
        return (*gaps[:-1], replace(gaps[-1], until_us=gap.until_us, accepted=False))
    return (*gaps, gap)
