"""Archives one feature group. After any failure it discards what it has read and resumes from the table."""

import math
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ..._link import Link
from ...errors import Conflict, NotFound, StoaError, Unavailable
from .._erasure.lost_erasures import reapply_lost_erasures
from .._tables.generations import Generations
from .._tables.locate import SILENT_S_MAX
from .._tables.outages import OutageRecorder
from .._tables.storage import Storage
from .._tables.table import CommitConflict, Table
from .._tables.takeover import accept_confirmed_gaps
from .._tables.ttl_changes import TtlRecorder
from .archiver import REPORT_EVERY_S, Options, log
from .baseline import Baseline, GapBaseline
from .maintenance import Maintenance
from .placement import table_for
from .run import Run

_COMMIT_BYTES = 32 << 20
# A commit is due once this share of the nodes' log retention is used, whichever feature groups have used it.
_COMMIT_BACKLOG = 1 / 8
_RETRY_S_MAX = 5.0
_ONCE_PATIENCE_S = 30.0
# Without new rows, the position is saved this many intervals apart.
_IDLE_INTERVALS = 60
# How long a commit that is due waits for its barrier.
_BARRIER_S = 2.0
# How precisely as-served training sets know when a feature group went offline.
_OBSERVE_EVERY_S = 1.0


class GroupArchiver(threading.Thread):
    """The `Archiver` keeps `status` and `backlog` current."""

    def __init__(self, link: Link, options: Options, status: Mapping[str, Any]) -> None:
        super().__init__(name=status["group"], daemon=True)
        self.group: str = status["group"]
        self.status = status
        self.backlog = 0.0
        self.problem = ""
        self.is_complete = False
        """With `once`: whether everything was archived."""
        self.stopping = threading.Event()
        self._link, self._options = link, options
        self._maintenance = Maintenance(self.group, options.interval)
        self._outages, self._observed, self._observed_status = OutageRecorder(link, self.group), -math.inf, status
        self._ttls: TtlRecorder | None = None
        self._baseline: Baseline | None = None
        self._baseline_failed = False
        self._flush_done: int = status["flush_done"]
        self._summary: dict[str, Any] | None = None
        """Set while this archiver is the active one."""
        self._location = ""
        """The table that the cluster has confirmed since this archiver became the active one."""
        self._reported = self._barrier_failed = -math.inf
        self._failing_since: float | None = None

    def run(self) -> None:
        while not (self.stopping.is_set() or self.is_complete):
            try:
                if not self._stands_by():
                    self._follow(Run(self._link, self._open(), self.status["from_creation"], self._keep_alive))
                elif self._options.once:
                    raise Conflict(f"it is being archived to {self.status['location']} by {self.status['archiver']}")
                else:
                    self.stopping.wait(0.2)
            except CommitConflict as error:
                log.debug("%s: %s; resuming from the table", self.group, error)
                # Repeated conflicts can keep it from ever reaching its regular report.
                if self._summary and time.monotonic() - self._reported > 2 * REPORT_EVERY_S:
                    self._fail(error)
            except Exception as error:
                if isinstance(error, NotFound) and self._is_superseded():
                    # The `Archiver` starts a thread for the new generation, unless it runs only once.
                    self.problem = "its rows were replaced meanwhile; run it again" if self._options.once else ""
                    break
                failing_s = self._fail(error)
                if self._options.once and (failing_s > _ONCE_PATIENCE_S or not isinstance(error, Unavailable)):
                    break
                if failing_s > SILENT_S_MAX and self._summary:
                    # This lets a standby archiver take over.
                    self._summary, self._location = None, ""
                    self._report()
                self.stopping.wait(min(0.1 + failing_s / 2, _RETRY_S_MAX))
        self._cancel_baseline()
        if self._summary:
            # Lets the next archiver take over at once.
            self._report(name="")

    def _is_superseded(self) -> bool:
        """Whether the feature group has switched from this thread's generation to another."""
        with suppress(StoaError):
            generations, own = Generations(self._link.connection(), self.group), self.status["group_id"]
            return generations.current != own and any(switch["from"] == own for switch in generations.switches)
        return False

    def _stands_by(self) -> bool:
        """Whether another archiver is active. This only avoids wasted work: commits are safe without it."""
        name, age_us = self.status["archiver"], self.status["report_age_us"]
        if name in ("", self._options.name) or age_us is None or age_us > SILENT_S_MAX * 1e6:
            return False
        if self._summary or self._reported == -math.inf:
            log.info("%s: standing by while %s archives it to %s", self.group, name, self.status["location"])
        self._summary, self._location, self._reported = None, "", time.monotonic()
        self._cancel_baseline()
        return True

    def _open(self) -> Table:
        table, is_new = table_for(self._link, self._options, self.status), self._summary is None
        if is_new:
            # This reads the storage. If it fails, the table must still be new at the next attempt.
            self._ttls = TtlRecorder(self._link, table)
            log.info("%s: archiving to %s", self.group, table.storage)
        self._summarize(table)
        if not table.storage.uri == self._location == self.status["location"]:
            # An erasure must be able to find every table that may get rows from before it.
            self._report(required=True)
            self._location = table.storage.uri
        self._reapply_erasures()
        return table

    def _reapply_erasures(self) -> None:
        reapply_lost_erasures(self._link, Storage(self._options.to), self.group)

    def _follow(self, run: Run) -> None:
        """Each barrier proves that the table is complete up to some time, and answers the flush request before it."""
        ticket, is_catching_up, interval = None, False, self._options.interval
        if not run.table.state.position:
            # The cluster forgets where history began when it switches generations.
            self._commit(run)
        while not (self.stopping.is_set() or self._stands_by()):
            requested = self.status["flush_requested"]
            is_due = bool(self.problem) or run.age_s >= interval * (1 if run.has_changes else _IDLE_INTERVALS)
            is_wanted = is_due or requested > self._flush_done or run.needs_baseline or self._options.once
            self._observe(run, is_flushing=ticket is None and (requested > self._flush_done or self._options.once))
            if self._is_repairing(run):
                ticket, is_catching_up = None, self._catch_up(run, has_barrier=is_catching_up)
            elif ticket is None and (is_wanted or run.is_switching or run.is_redefined) and self._try_barrier(run):
                ticket = requested
            run.read()
            is_overdue = run.has_changes and run.age_s > interval + _BARRIER_S
            if ticket is not None and run.passed_barrier():
                if run.needs_baseline:
                    self._start_baseline(run)
                    return
                if run.is_retired:
                    run.follow_switch()
                    return
                self._finish_flush(run, ticket, commit=is_due or run.has_changes or self._options.once)
                if self.is_complete:
                    return
                ticket = None
            elif run.bytes >= _COMMIT_BYTES or (self.backlog >= _COMMIT_BACKLOG and not run.is_retired) or is_overdue:
                self._commit(run)
            if time.monotonic() - self._reported >= REPORT_EVERY_S:
                self._report()
                # Nodes forget acknowledgements when they restart, and waiting loads take one as a sign of life.
                run.acknowledge()
            if not (self._options.once or run.is_switching):
                self._maintenance.start_if_due(run.table, self.status["retention_us"], run.now_us)
        if run.bytes and self._summary:
            self._commit(run)

    def _observe(self, run: Run, *, is_flushing: bool) -> None:
        # A new status shows that the cluster metadata is available, so this request will not delay the rows.
        is_due = self.status is not self._observed_status and time.monotonic() - self._observed >= _OBSERVE_EVERY_S
        if (is_due or is_flushing) and not run.is_retired:
            self._observed, self._observed_status = time.monotonic(), self.status
            try:
                self._outages.observe(run.table)
                if self._ttls:
                    self._ttls.observe(is_flushing=is_flushing)
            except Unavailable:
                if is_flushing:
                    raise

    def _try_barrier(self, run: Run) -> bool:
        """A partition without a quorum must not keep the others from being archived."""
        if time.monotonic() - self._barrier_failed < _RETRY_S_MAX:
            return False
        try:
            run.set_barrier()
        except Unavailable as error:
            if self._fail(error) > _ONCE_PATIENCE_S and self._options.once:
                raise
            self._barrier_failed = time.monotonic()
            return False
        return True

    def _finish_flush(self, run: Run, ticket: int, commit: bool) -> None:
        if commit:
            self._commit(run)
        else:
            run.refresh()
        accept_confirmed_gaps(run.table, self.status)
        self._summarize(run.table)
        if self.problem:
            log.info("%s: archiving again", self.group)
        is_awaited = self.problem or ticket > self._flush_done
        self._flush_done, self.problem, self._failing_since = max(ticket, self._flush_done), "", None
        if self._options.once:
            if failures := self._maintenance.run(run.table.storage, self.status["retention_us"], run.now_us()):
                raise StoaError("; ".join(failures))
            self.is_complete = True
        elif is_awaited:
            self._report()

    def _commit(self, run: Run) -> None:
        run.commit()
        self.backlog = 0.0
        self._summarize(run.table)

    def _start_baseline(self, run: Run) -> None:
        self._reapply_erasures()
        is_for_switch = run.needs_switch_baseline
        first_order = run.commit(reserve=not is_for_switch)
        if not self._baseline_failed:
            self.problem, self._failing_since = "", None
        if is_for_switch:
            # Imported late, so that an archiver loads DuckDB only if it needs it.
            from .switch_baseline import SwitchBaseline

            self._baseline = SwitchBaseline(self._link, run.table)
        elif run.needs_baseline:
            self._baseline = GapBaseline(self._link, run.table, first_order)
        if self._baseline:
            self._baseline.start()

    def _catch_up(self, run: Run, *, has_barrier: bool) -> bool:
        """Takes a step towards the commit that a baseline waits for. Returns whether the run has a barrier for it."""
        baseline = self._baseline
        if not baseline or not baseline.wants_catch_up.is_set() or baseline.caught_up.is_set():
            return False
        if not has_barrier:
            return self._try_barrier(run)
        if run.passed_barrier():
            self._commit(run)
            baseline.caught_up.set()
        return not baseline.caught_up.is_set()

    def _is_repairing(self, run: Run) -> bool:
        if self._baseline and not self._baseline.is_alive():
            error, self._baseline = self._baseline.error, None
            self._baseline_failed = error is not None and not isinstance(error, CommitConflict)
            if error:
                raise error
            run.refresh()
        return self._baseline is not None

    def _cancel_baseline(self) -> None:
        if self._baseline:
            self._baseline.is_cancelled, self._baseline = True, None

    def _fail(self, error: Exception) -> float:
        """Reports a problem, which lasts until the next complete commit. Returns the seconds since failures began."""
        if (problem := str(error) or repr(error)) != self.problem:
            log.warning("%s: %s", self.group, problem, exc_info=None if isinstance(error, StoaError) else error)
        self.problem, self._failing_since = problem, self._failing_since or time.monotonic()
        if not self._stands_by():
            self._report()
        return time.monotonic() - self._failing_since

    def _keep_alive(self) -> None:
        if time.monotonic() - self._reported >= REPORT_EVERY_S:
            self._report()

    def _summarize(self, table: Table) -> None:
        rows = sum(file.rows for file in table.files)
        self._summary = {"location": table.storage.uri, "rows": rows, "open_gaps": len(table.state.open_gaps)}

    def _report(self, name: str | None = None, required: bool = False) -> None:
        """Reports to the cluster.

        Without a table it omits its name, so that an archiver with the right destination can take over.
        """
        self._reported = time.monotonic()
        summary = self._summary or {"location": "", "rows": 0, "open_gaps": 0}
        name = self._options.name if name is None and self._summary else ""
        report = {"archiver": name, "problem": self.problem, "flush_done": self._flush_done, **summary}
        try:
            self._link.connection().report_history(self.status["group_id"], report)
        except StoaError as error:
            if required:
                raise
            log.debug("%s: cannot report: %s", self.group, error)
            # Retry soon, because a caller may be waiting for the flush.
            self._reported -= REPORT_EVERY_S * 0.8
