"""Schedules an archiver's sweeps for pending erasures. They cover its own tables and those without an archiver."""

import logging
import math
import threading
import time
from collections.abc import Iterator

from ..._link import Link
from ..._native import Sweep
from ...errors import StoaError

_POLL_S = 2.0

log = logging.getLogger("stoa.archive")


class Sweeper:
    def __init__(self, link: Link, name: str, interval_s: float) -> None:
        self._link, self._name, self._interval_s = link, name, interval_s
        self._attempted: dict[str, float] = {}
        self._recorded: tuple[int, set[str]] = (0, set())
        self._logged: set[str] = set()

    def run(self, stopping: threading.Event) -> None:
        while not stopping.wait(_POLL_S):
            self.sweep(due_only=True)

    def sweep(self, *, due_only: bool) -> None:
        try:
            problems = set(self._sweep(due_only=due_only))
        except StoaError as error:
            log.debug("cannot check for pending erasures: %s", error)
            return
        except Exception as error:
            problems = {f"pending erasures failed: {error!r}"}
        for problem in problems - self._logged:
            log.warning("%s", problem)
        self._logged = problems or self._logged

    def _sweep(self, *, due_only: bool) -> Iterator[str]:
        sweep = Sweep(self._link.connection())
        ticket = sweep.refresh()
        if not (sweep.unsearched() or sweep.tables()):
            return
        # Imported late, so that a local cluster without history does not load Arrow and Delta Lake.
        from .._erasure.sweep import Decisions, erase_tables, record_lists, search_destinations

        if unsearched := list(filter(self._attempt, sweep.unsearched())):
            yield from search_destinations(sweep, unsearched)
            ticket = sweep.refresh()
        own = [table for table in sweep.tables() if table["archiver"] in (None, "", self._name)]
        due = [table for table in own if (table["is_due"] or not due_only) and self._attempt(table["location"])]
        # A restore needs the list, so recording it does not wait for the rewrite.
        wanted = ticket, {table["location"] for table in own}
        if own and wanted != self._recorded and (due or self._attempt("lists")):
            yield from (problems := list(record_lists(sweep, own)))
            self._recorded = self._recorded if problems else wanted
        for table in due:
            yield from (problems := list(erase_tables(sweep, [table], Decisions())))
            if not problems:
                del self._attempted[table["location"]]
                log.info("applied the pending erasures to %s", table["location"])

    def _attempt(self, name: str) -> bool:
        """Allows one attempt per interval."""
        if is_allowed := time.monotonic() - self._attempted.get(name, -math.inf) >= self._interval_s:
            self._attempted[name] = time.monotonic()
        return is_allowed
