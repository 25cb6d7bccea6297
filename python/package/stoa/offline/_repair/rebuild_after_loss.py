"""The rebuild that an archiver runs after a confirmed recovery, so that aggregates count the events that were lost.

It needs no access to Kafka. History has every record before a source's checkpoints, and the source continues there.
"""

from contextlib import ExitStack, closing
from typing import Any

from ... import _native
from ..._group import Group
from ...errors import Conflict, InvalidInput, StoaError
from .._engines.duckdb import DuckDB, background_memory
from .._tables.segments import Segments
from .._tables.state import HistoryGap, State
from .._tables.table import Table
from .._tables.takeover import RepairRefused, Takeover
from .rebuild import DEFAULTS, Rebuild
from .rebuild_events import Events

# It decodes nothing again, so the pending correction of a source changes no model's inputs here.
_JOB: dict[str, Any] = {
    **DEFAULTS,
    "change": "",
    "changes_sources": False,
    "json": True,
    "accept": ["change-model-inputs"],
}


class SourceStopped(StoaError):
    """The switch of a rebuild would restart the source, which is the operator's decision."""


def rebuild_after_loss(group: Group, table: Table, takeover: Takeover) -> str:
    """Rebuilds if that can bring events back. `table` has every write so far. Returns what to tell the operator."""
    name = group.name
    with ExitStack() as stack:
        _checkpoints(_native.Rebuild(group._reopen(), b"", []), name)
        if not _may_have_lost_events(table):
            return "its aggregates were not rebuilt, because history has no events that they lack"
        try:
            rebuild = _RebuildFromHistory(group, takeover, stack)
            rebuild.check()
        except (Conflict, InvalidInput) as error:
            raise RepairRefused(
                f"its aggregates still lack the lost events; run `stoa rebuild {name}`. {error}"
            ) from error
        return f"rebuilt its aggregates from {rebuild.run():,} events; `stoa rollback {name}` undoes that"


class _RebuildFromHistory(Rebuild):
    def __init__(self, group: Group, takeover: Takeover, stack: ExitStack) -> None:
        self._takeover = takeover
        self._positions: list[bytes] = []
        super().__init__(group, _JOB, stack)

    def _unconfirmed_gaps(self, state: State) -> list[HistoryGap]:
        return [gap for gap in state.gaps if self._takeover.prevents_rebuild(gap, state)]

    def _catch_up(self) -> int:
        # Before the flush, so that history has all records before them.
        self._positions = _checkpoints(self._steps, self._group.name)
        return super()._catch_up()

    def _source_positions(self) -> list[bytes]:
        return self._positions


def _checkpoints(steps: _native.Rebuild, name: str) -> list[bytes]:
    if (found := steps.checkpoints()) is None:
        raise SourceStopped(f"the rebuild waits until the stopped source of {name} is rewound or resumed")
    return found


def _may_have_lost_events(table: Table) -> bool:
    """A backup or mirror that is newer than the history has events that a rebuild would lose, and lacks none."""
    state, segments = table.state, Segments(table.state)
    if (state.switches[-1].from_cluster, state.switches[-1].from_generation) == (state.cluster, state.group["id"]):
        # The table has continued with the logs that survived, so it has all events of the current rows.
        return True
    with closing(DuckDB(background_memory())) as engine:
        events = Events(engine, table.spec, table.spec)
        archived, counted = (
            events.archived(table, spans, "_order > 0")
            for spans in (segments.recoverable(), segments.as_written()[-1].spans)
        )
        # Comparing their numbers would not do: an earlier rebuild may have dropped duplicates that `counted` has.
        return events.count(events.without(archived, counted))[0] > 0
