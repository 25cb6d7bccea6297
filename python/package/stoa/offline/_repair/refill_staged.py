"""Refills the aggregates of a feature group that has received events while it was offline-only.

Its history does not tell those events from the ones that the store has counted since it went online. So all events go
to a new generation, as for a rollback to the present.
"""

import time
from contextlib import closing

from ..._group import Group
from ..._load_job import LoadJob, Part
from ..._progress import Meter
from ...errors import Conflict, Unavailable
from .._engines.duckdb import DuckDB, background_memory
from .._queries.overlap import check_backfills
from .._tables.schema import ORIGIN, GroupSpec
from .._tables.segments import END_US, Segments, Span
from .._tables.table import Table
from .rebuild_events import Events
from .refill_events import check_table
from .rollback import SKEW_US_MAX, flushed_table


def needs_staging(group: Group, table: Table) -> bool:
    """A source would also make the store skip the refill's earlier records."""
    native, state = group._open(), table.state
    emptied = max((switch.order for switch in state.switches if switch.as_of_us == END_US), default=0)
    has_streamed = any(file.bounds["_order"][1] > emptied for file in table.files if not state.is_staged(file))
    return native.has_aggregates() and (has_streamed or bool(native.sources()))


def refill_staged(group: Group, table: Table, meter: Meter, *, force: bool) -> int:
    """`table` must have every event from before the feature group went online. Returns the number of events sent."""
    before, native = table.state, group._open()
    spans, now_us = Segments(before).recoverable(), native.now_us()
    check_table(table, GroupSpec(native.definition()), now_us)
    with (
        LoadJob(group, {"replace": True, "max_shrink": 1.0}, input="a refill from history", as_of_us=now_us) as job,
        closing(DuckDB(background_memory())) as engine,
    ):
        copied_us = native.now_us() + SKEW_US_MAX
        time.sleep(2 * SKEW_US_MAX / 1e6)
        table, target = flushed_table(group, meter), GroupSpec(job.target.definition())
        if not table.state.fill:
            raise Conflict(f"the archiver of {group.name} is too old to follow this refill; upgrade it")
        events = Events(engine, target, target)
        archived = events.archived(table, spans)
        if not (force or target.event_id):
            check_backfills(engine, table, {"_source = 'backfill'": spans}, events.written(events.none, archived))
        # Leaders copy the events without an origin to the new generation, and sources read later records again.
        later = events.archived(table, [Span(before.order + 1, table.state.order)], f"{ORIGIN} IS NOT NULL")
        parts = [archived, later, events.not_copied(table, before.order, copied_us)]
        events.note_copies(table, 0)
        try:
            sent = events.send(parts, job.target, meter)
        except Unavailable as error:
            raise Unavailable(f"{str(error).partition('. The old values')[0]}. Run the refill again") from error
        job.finish([Part.of_rows(sent)])
    return sent
