"""Finishes confirmed takeovers: waits until the table is continued, brings back lost writes, and tells the cluster.

Each step can be repeated, so another archiver continues after a crash.
"""

import logging
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing
from operator import methodcaller
from typing import TYPE_CHECKING, Any

from ... import _native
from ..._group import Group
from ..._link import Link
from ..._progress import Meter
from ...errors import Conflict, StoaError

if TYPE_CHECKING:
    from .._tables.takeover import Takeover

_POLL_S = 0.2
_RETRY_S_MIN = 2.0
# An attempt can read all events of a feature group.
_RETRY_S_MAX = 600.0

log = logging.getLogger("stoa.archive")


class TakeoverFinisher:
    """Handles one feature group at a time, because a rebuild needs much memory."""

    def __init__(self, link: Link, adopted: Collection[str]) -> None:
        """The `adopted` feature groups may have started new tables."""
        self._link, self._adopted = link, adopted
        self._retries: dict[str, tuple[float, float]] = {}
        """By feature group: the time of the next attempt, and the pause before it."""
        self._logged: dict[str, str] = {}

    def run(self, archived: Callable[[], Iterable[Mapping[str, Any]]], stopping: threading.Event) -> None:
        """`archived` returns the status of each feature group that this archiver is active for."""
        while not stopping.wait(_POLL_S):
            for status in archived():
                name = status["group"]
                due, pause_s = self._retries.get(name, (0.0, _RETRY_S_MIN / 2))
                if not status.get("takeover"):
                    self._retries.pop(name, None)
                elif time.monotonic() >= due:
                    pause_s = min(2 * pause_s, _RETRY_S_MAX) if self.attempt(status) else _RETRY_S_MIN
                    self._retries[name] = time.monotonic() + pause_s, pause_s

    def attempt(self, status: Mapping[str, Any]) -> str:
        """Returns the problem if it fails. Waiting for a stopped source is not one."""
        # Imported late, so that an archiver loads DuckDB only if it needs it.
        from .._repair.rebuild_after_loss import SourceStopped
        from .._tables.takeover import Takeover

        name, takeover = status["group"], Takeover(**status["takeover"])
        try:
            self._finish(name, takeover)
        except SourceStopped as error:
            self._log(name, str(error))
        except Exception as error:
            problem = f"cannot finish the takeover: {error if isinstance(error, StoaError) else repr(error)}"
            self._log(name, problem)
            return problem
        return ""

    def _finish(self, name: str, takeover: "Takeover") -> None:
        from .._tables.takeover import RepairRefused

        try:
            if outcome := self._repair(name, takeover):
                self._log(name, outcome)
        except RepairRefused as error:
            self._log(name, str(error))
            self._link.connection().skip_rebuild(name, takeover.confirmed_us)
        else:
            self._link.connection().end_takeover(name, takeover.confirmed_us)

    def _repair(self, name: str, takeover: "Takeover") -> str:
        from .._repair.rebuild_after_loss import rebuild_after_loss
        from .._repair.refill_after_loss import refill_after_loss
        from .._repair.rollback import flushed_table
        from .._tables.generations import Generations

        group = Group(self._link, name, methodcaller("group", name))
        with closing(Meter(False)) as meter:
            table = flushed_table(group, meter)
        if name not in self._adopted and takeover.lacks_table(table.state, Generations(self._link.connection(), name)):
            raise Conflict(
                f"{table.storage} does not continue the table of cluster {takeover.cluster}. Stop the archiver, rename "
                f"it to {table.storage}.2, copy that cluster's table into its place, and start the archiver again. To "
                f"keep only the new table, run `stoa history takeover {name} --decline`"
            )
        if not takeover.has_left_current_rows(table.state) or _native.unserved(group._reopen()):
            return ""
        return (rebuild_after_loss if table.spec.aggregates else refill_after_loss)(group, table, takeover)

    def _log(self, name: str, message: str) -> None:
        if self._logged.get(name) != message:
            log.warning("%s: %s", name, message)
        self._logged[name] = message
