"""Fills the aggregates of a feature group by replaying the events of a history table.

Every event is sent with its origin, in order. Repeating a refill therefore counts nothing twice, and neither does a
Kafka source that later reads the same records.
"""

from contextlib import closing

import numpy as np
import pyarrow as pa

from .. import _native
from .._encodings import plain_array
from .._progress import Meter
from ..errors import Conflict, InvalidInput, Unavailable, _from_message
from ._duckdb import DuckDB, background_memory
from ._join_aggregates import IS_EVENT, origin_of
from ._schema import ORIGIN, GroupSpec
from ._segments import END_US, Segments, Span
from ._segments import condition as within
from ._state import format_time
from ._table import Table

_BATCH_ROWS = 65_536


def refill_events(
    table: Table, group: _native.Group, positions: dict[int, str], connection: _native.Connection, meter: Meter
) -> tuple[int, list[str]]:
    """`positions` maps the group's features to the table's columns. Returns the number of events sent, and notes."""
    target = GroupSpec(group.definition())
    spans = Segments(table.state).recoverable()
    if (table.state.cluster, table.spec.id) == (connection.cluster_id(), target.id):
        wanted, sources = {"_source = 'backfill'": spans}, group.sources() if table.state.inherited else []
        emptied = [switch.order for switch in table.state.switches if switch.as_of_us == END_US]
        if emptied and _native.unserved(group):
            # Going offline has deleted the counts of earlier events.
            _check_table(table, target, connection.now_us())
            return replay(table, group, positions, {f"{IS_EVENT} AND _order <= {emptied[-1]}": spans}, meter)
        # The feature group has counted all other events of its own history.
        sent, notes = replay(
            table, group, positions, wanted | {"_source = 'inherited'": [] if sources else spans}, meter
        )
        notes += [f"inherited events were not sent, because source {name} may have read past them" for name in sources]
        return sent, [*notes, "only backfilled events were sent; refill a new version to count all events again"]
    _check_table(table, target, connection.now_us())
    if table.spec.name == target.name and _native.StoredEvents(group).read():
        # It may have been restored, and would not recognize the events that it counted without an origin.
        raise Conflict(
            f"{table.storage} is the history of an earlier {target.name}, and this one already has rows, so events "
            "could count twice; refill a new version instead"
        )
    if sources := group.sources():
        raise Conflict(
            f"{target.name} has the source {sources[0]}, and would skip all events before those that it has read; "
            "refill a new version before you define its source"
        )
    result = replay(table, group, positions, {IS_EVENT: spans}, meter)
    if sources := group.sources():
        raise Conflict(f"source {sources[0]} was defined during the refill, so {target.name} may have skipped events")
    return result


def _check_table(table: Table, target: GroupSpec, now_us: int) -> None:
    name = table.spec.name
    if not table.spec.aggregates:
        raise InvalidInput(
            f"{name} has no aggregates, so its history can repeat events; export the distinct events and load them"
        )
    if table.state.open_gaps:
        raise Conflict(f"the history of {name} lacks events; accept that with `stoa history gaps {name} --accept`")
    if (start := table.state.retained_from_us) is not None and start > now_us - target.span_us:
        raise InvalidInput(
            f"retention has removed the events of {name} before {format_time(start)}; shorten the window"
        )


def replay(
    table: Table, group: _native.Group, positions: dict[int, str], wanted: dict[str, list[Span]], meter: Meter
) -> tuple[int, list[str]]:
    """Sends the rows that meet one of the conditions in `wanted`, and are in its spans."""
    if not table.files:
        return 0, []
    target, done = GroupSpec(group.definition()), 0
    names = {name: name for name in (*target.keys, "_event_time")}
    names |= {column: target.features[at].name for at, column in positions.items()}
    with closing(DuckDB(background_memory())) as engine, closing(_native.EventWriter(group)) as writer:
        scan = engine.scan(table, table.files, [*names, *table.spec.span_columns, "_sequence", "_deleted", "_source"])
        condition = " OR ".join(f"({test} AND {within(engine, spans)})" for test, spans in wanted.items() if spans)
        [(total,)] = engine.fetch(f"SELECT count(*) FROM {scan} WHERE {condition}")
        query = f"""
            SELECT {", ".join(map(engine.quote, names))}, _sequence, unhex({origin_of(table)}) AS _origin
            FROM {scan} WHERE {condition} ORDER BY _origin, _order"""
        for rows in engine.read(query, _BATCH_ROWS) if total else ():
            columns = {name: plain_array(rows[column]) for column, name in (names | {"_origin": ORIGIN}).items()}
            sequences = rows["_sequence"].to_numpy().view(np.uint64)
            if not writer.write(pa.record_batch(columns), [*positions, len(target.features) - 1], sequences, False):
                break
            done += len(rows)
            meter.show(("loading", done, total))
        failure, note = writer.finish()
    if failure:
        raise _from_message(f"{failure}. The refill is incomplete; running it again is safe", Unavailable)
    return done, [note] if note else []
