"""Removes rows that no training set after a cutoff can choose. Of a log, it removes all rows before the cutoff."""

import math
from contextlib import closing
from dataclasses import replace

import pyarrow as pa
import pyarrow.compute as pc

from .._engines.duckdb import DuckDB, background_memory
from .._queries.events import has_id, id_columns
from .._queries.selection import Selection
from .._tables.files import DataFile
from .._tables.schema import TIME
from .._tables.segments import Period, Segments, condition, span_of_block
from .._tables.state import State
from .._tables.table import CommitConflict, Table

_ORDERS_AT_ONCE = 1 << 20


def apply_retention(table: Table, retention_us: int, now_us: int) -> None:
    # Labels at the start of the retention period need the events of their windows.
    cutoff = now_us - retention_us - table.spec.span_us
    if table.spec.is_log:
        _remove_before(table, cutoff)
        return
    files = [file for file in table.files if _may_be_older(file, cutoff) and not table.state.is_staged(file)]
    if not files or table.state.is_switching or table.spec.has_lifetime:
        return
    switches = table.state.switches, table.state.inherited

    def note_cutoff(state: State) -> State:
        if (state.switches, state.inherited) != switches:
            raise CommitConflict("a switch has changed which rows are superseded")
        return replace(state, retained_from_us=max(cutoff, state.retained_from_us or cutoff))

    with closing(DuckDB(background_memory())) as engine:
        superseded = _superseded(engine, table, files, cutoff)
        for file, pieces in table.read_each(files, ["_order"]):
            orders = engine.load(pieces, 0)
            query = f"SELECT _order FROM {superseded} SEMI JOIN {orders} f USING (_order)"
            if found := pa.concat_tables(engine.read(query, _ORDERS_AT_ONCE))["_order"].combine_chunks():
                with table.writer() as writer:
                    for rows in table.read(file):
                        writer.write(rows.filter(pc.invert(pc.is_in(rows["_order"], found))))
                    kept = writer.close()
                table.update(note_cutoff, kept, [file])
            engine.drop(orders)


def _remove_before(table: Table, cutoff: int) -> None:
    """Only the files that span the cutoff are read."""
    removed, added = [], []
    for file in table.files:
        first, last = file.bounds.get("_event_time", (-math.inf, math.inf))
        if last < cutoff:
            removed.append(file)
        elif first < cutoff:
            with table.writer() as writer:
                for rows in table.read(file):
                    writer.write(rows.filter(pc.greater_equal(rows["_event_time"], pa.scalar(cutoff, TIME))))
                added += writer.close()
            removed.append(file)

    def note_cutoff(state: State) -> State:
        return replace(state, retained_from_us=max(cutoff, state.retained_from_us or cutoff))

    if removed:
        table.update(note_cutoff, added, removed)


def _may_be_older(file: DataFile, cutoff: int) -> bool:
    event, arrival, order = (file.bounds.get(name, (None,))[0] for name in ("_event_time", "_arrival_time", "_order"))
    may_be_backfilled = order is None or order < 0
    return (event is None or event < cutoff) and (may_be_backfilled or arrival is None or arrival < cutoff)


def _with_readers(engine: DuckDB, state: State, scan: str, cutoff: int) -> str:
    """The rows with `_readers`: a hash of the periods still in use that include the row, or 0 if there are none."""
    if recent := [span_of_block(one.block) for one in state.backfills if one.at_us and one.at_us >= cutoff]:
        # Offline writes have no arrival time, and these can still be rolled back.
        scan = f"(FROM {scan} WHERE NOT {condition(engine, recent)})"
    if not (state.switches or state.inherited):
        if state.spec.aggregates:
            # Undone backfills count for no reader.
            return f"(SELECT *, {condition(engine, Segments(state).recoverable())}::INT AS _readers FROM {scan})"
        return f"(SELECT *, 1 AS _readers FROM {scan})"
    segments = Segments(state)
    written = Selection(segments.as_written()).for_labels(cutoff, None)
    by_event_time = Selection(segments.by_event_time(), segments.backdated()).for_labels(cutoff, None)
    uses = [
        f"SELECT _order, hash(_period::BIGINT * 3 + {at + 1})::HUGEINT AS _reader FROM {one.rows(engine, scan)}"
        for at, one in enumerate([written, by_event_time, Selection([Period(None, None, segments.recoverable())])])
    ]
    inherited = {one.block for one in state.inherited}
    if backfills := [span_of_block(one.block) for one in state.backfills if not (one.at_us or one.block in inherited)]:
        # Backfills are never served. Ranking allows for that, so it need not set them apart.
        everywhere = f"(SELECT sum(hash(range * 3 + 1)) FROM range({len(written.periods)}))"
        uses.append(f"SELECT _order, {everywhere} FROM {scan} WHERE {condition(engine, backfills)}")
    sums = f"SELECT _order, sum(_reader) AS _sum FROM ({' UNION ALL '.join(uses)}) GROUP BY _order"
    return f"(SELECT *, coalesce(_sum, 0) AS _readers FROM {scan} h LEFT JOIN ({sums}) r USING (_order))"


def _superseded(engine: DuckDB, table: Table, files: list[DataFile], cutoff: int) -> str:
    """Among the rows that happened and arrived before the cutoff, those with a newer one that sets the same features.

    As served, a backfilled row supersedes nothing, and a delete nothing that arrived after it. If an event is
    older than its key's newest delete and arrived after the late horizon, the rows until then decide its effect.

    After a switch, a row supersedes only rows that count for the same readers. Those that count for none go.
    """
    columns = [*table.spec.keys, *table.spec.span_columns, "_event_time", "_sequence", "_supplied", "_deleted"]
    keys = ", ".join([*map(engine.quote, table.spec.keys), "_readers"])
    rows = _with_readers(engine, table.state, engine.scan(table, files, columns), cutoff)
    copies = _copies(engine, table)
    order = f"_event_time, _sequence < 0, _sequence, {Segments(table.state).write_order()}, _order"
    of_deletes = "FILTER (_deleted AND _arrived) OVER of_key"
    query = f"""
        WITH ranked AS (
            SELECT {keys}, _order, _supplied, _deleted, _arrival_time IS NOT NULL AS _arrived,
                epoch_us(_arrival_time) AS _arrival, _order IN (SELECT _order FROM {copies} WHERE _moved) AS _moved,
                row_number() OVER (PARTITION BY {keys} ORDER BY {order}) AS _rank
            FROM {rows}
            WHERE epoch_us(_event_time) < {cutoff} AND coalesce(epoch_us(_arrival_time) < {cutoff}, TRUE)
        ), marked AS (
            SELECT *, coalesce(_rank < max(_rank) {of_deletes}, FALSE) AS _older,
                _older AND _order < arg_max(_order, _rank) {of_deletes} AS _gone,
                _older AND _arrival - arg_max(_arrival, _rank) {of_deletes} > {table.spec.late_horizon_us} AS _late
            FROM ranked WINDOW of_key AS (PARTITION BY {keys})
        )
        SELECT _order FROM marked
        WINDOW of_key AS (PARTITION BY {keys}), alike AS (PARTITION BY {keys}, _supplied, _deleted, _gone)
        QUALIFY _gone OR _readers = 0 OR (
            _rank < if(_arrived, max(_rank) FILTER (_arrived AND NOT _moved) OVER alike,
                max(_rank) FILTER (NOT _moved) OVER alike)
            AND NOT coalesce(_arrived AND _order <= max(_order) FILTER (_late) OVER of_key, FALSE))
        ORDER BY _order"""
    superseded = engine.store(query)
    if table.spec.event_id:
        # The copies of an event are removed together, because a duplicate would count once the first copy is gone.
        kept = f"SELECT _event FROM {copies} ANTI JOIN {superseded} USING (_order)"
        engine.fetch(f"DELETE FROM {superseded} WHERE _order IN (SELECT _order FROM {copies} WHERE _event IN ({kept}))")
    return superseded


def _copies(engine: DuckDB, table: Table) -> str:
    """The rows that share an event ID, numbered by `_event`. Those whose times differ are `_moved`.

    A moved row may be a duplicate that readers ignore, so it supersedes nothing.
    """
    if not (ids := id_columns(table, table.spec)):
        return "(SELECT 0 AS _order, FALSE AS _moved)"
    columns = [*table.spec.keys, *ids]
    return engine.store(f"""
        SELECT _order, min(_order) OVER same AS _event,
            min(_event_time) OVER same < max(_event_time) OVER same AS _moved
        FROM {engine.scan(table, table.files, [*columns, "_order", "_event_time"])}
        WHERE {has_id(list(map(engine.quote, ids)))}
        WINDOW same AS (PARTITION BY {", ".join(map(engine.quote, columns))}) QUALIFY count(*) OVER same > 1""")
