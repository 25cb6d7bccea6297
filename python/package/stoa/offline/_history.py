"""The history of one feature group."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Unpack

from .._progress import Progress
from .._terminal import print_text
from ..errors import Forbidden
from ._tables.locate import open_tables, request_flush, statuses_of
from ._tables.outages import reported_gaps
from ._tables.state import HistoryGap, State
from ._tables.table import Table

if TYPE_CHECKING:
    import os
    from datetime import datetime

    from .._client import Client
    from .._consequences import Accept
    from .._group import Group
    from .._write import WriteOptions
    from ._repair.refill import RefillReport
    from ._training.history_rows import HistoryRows
    from ._training.time_option import Time
    from ._writes.backfill import BackfillReport


class History:
    """The archived rows of a feature group, from `Group.history`."""

    def __init__(self, group: Group) -> None:
        self._group = group

    @property
    def location(self) -> str:
        """The path or URL of the Delta Lake table."""
        return self._table().storage.uri

    @property
    def gaps(self) -> list[HistoryGap]:
        """The periods in which writes may be missing."""
        return reported_gaps(self._table())

    def read(
        self,
        start: Time = None,
        end: Time = None,
        *,
        columns: Sequence[str] | None = None,
        rename: Mapping[str, str] | None = None,
        accept: Accept = (),
        accept_gaps: bool = False,
        wait: bool = True,
        memory_limit: int | str | None = None,
        progress: Progress = True,
        spark: Any = None,
    ) -> HistoryRows | Any:
        """Returns the rows with `start` <= event time < `end`. `View.training_set` takes them as labels.

        With aggregates, each event is one row. Otherwise each key and event time is, with its last written values.
        Deletes, undone writes and erased keys are left out.

        start, end: a datetime, date or text (UTC unless it has a zone), or an age such as "30d ago" or a timedelta.
        columns: the features to return after the keys and the event time. Default: all but aggregates.
        rename: new names for any of the columns, as {old: new}.
        spark: a session to run on. The result is then a DataFrame.

        The other options are those of `View.training_set`.
        """
        from ._history_read import Options, read

        options = Options(columns, rename or {}, accept_gaps, wait, memory_limit, progress, spark, accept)
        return read(self._group, start, end, options)

    def flush(self) -> None:
        """Waits until the table holds every write that has been acknowledged."""
        open_tables(self._group._link, [self._group.name])

    def accept_gaps(self) -> None:
        """Allows training sets despite the gaps so far."""
        if not self._status()["may_archive"]:
            raise Forbidden(f"accepting gaps of {self._group.name} needs the permissions for archiving it")
        table = self._table()
        seen = len(table.state.gaps)

        def accept(state: State) -> State:
            return replace(
                state, gaps=(*(replace(gap, accepted=True) for gap in state.gaps[:seen]), *state.gaps[seen:])
            )

        if table.state.open_gaps:
            table.update(accept)
            # The flush makes the archiver report the change to the cluster.
            request_flush(self._group._link, self._status())

    def backfill(
        self,
        source: Any,
        *,
        before: datetime | str | None = None,
        progress: Progress = True,
        **options: Unpack[WriteOptions],
    ) -> BackfillReport:
        """Adds past rows to the history, and not to the online store. Takes what `Group.write` takes.

        Given the name of a feature group, such as the previous version, or the location of its table, inherits its
        history. Repeating that brings the copy up to date. `before` limits it to earlier event times.

        Aggregates without an event ID refuse events for a period that already has some, unless `force` is set.
        """
        from ._writes.backfill import backfill

        return backfill(self._group, source, before=before, progress=progress, **options)

    def undo_backfill(self, number: int) -> int:
        """Withdraws a backfill of events that has not been refilled. Returns how many events it had."""
        from ._writes.undo_backfill import undo_backfill

        return undo_backfill(self._group, number)

    def refill(
        self,
        location: str | os.PathLike[str] | None = None,
        *,
        before: datetime | str | None = None,
        force: bool = False,
        wait: bool = True,
        progress: Progress = True,
    ) -> RefillReport:
        """Writes the newest values of the history, or of the table at `location`, to the online store.

        For aggregates, `before` limits it to earlier events, and `force` accepts overlaps and missing fields.
        """
        from ._repair.refill import refill

        return refill(self._group, location=location, before=before, force=force, wait=wait, progress=progress)

    def __repr__(self) -> str:
        return f"<stoa.History of {self._group.name}>"

    def _status(self) -> dict[str, Any]:
        return statuses_of(self._group._link, [self._group.name])[self._group.name]

    def _table(self) -> Table:
        name = self._group.name
        return open_tables(self._group._link, [name], wait=not self._status()["location"])[name]


def run_command(client: Client, job: Mapping[str, Any]) -> int:
    history = History(client.group(job["group"]))
    if job.get("accept"):
        history.accept_gaps()
    gaps = history.gaps
    print_text(json.dumps(gaps, default=vars) if job.get("json") else "\n".join(map(str, gaps)) or "no gaps")
    return 0
