"""Removes rows that no training set after a cutoff can choose."""

from contextlib import closing
from dataclasses import replace

import pyarrow as pa
import pyarrow.compute as pc

from ._duckdb import DuckDB
from ._files import DataFile
from ._segments import Segments, condition
from ._state import State
from ._table import CommitConflict, Table

_MEMORY_BYTES = 1 << 30
_ORDERS_AT_ONCE = 1 << 20


def apply_retention(table: Table, retention_us: int, now_us: int) -> None:
    # Labels at the start of the retention period need the events of their windows.
    cutoff = now_us - retention_us - table.spec.span_us
    files = [file for file in table.files if _may_be_older(file, cutoff)]
    if not files or table.state.awaits_baseline:
        return
    switches = table.state.switches

    def note_cutoff(state: State) -> State:
        if state.switches != switches:
            raise CommitConflict("a switch has changed which rows are superseded")
        return replace(state, retained_from_us=max(cutoff, state.retained_from_us or cutoff))

    with closing(DuckDB(_MEMORY_BYTES)) as engine:
        superseded = _superseded(engine, table, files, cutoff)
        for file in files:
            orders = engine.scan(table, [file], ["_order"])
            query = f"SELECT _order FROM {superseded} SEMI JOIN {orders} f USING (_order)"
            if found := pa.concat_tables(engine.read(query, _ORDERS_AT_ONCE))["_order"].combine_chunks():
                with table.writer() as writer:
                    for rows in table.read(file):
                        writer.write(rows.filter(pc.invert(pc.is_in(rows["_order"], found))))
                    kept = writer.close()
                table.update(note_cutoff, kept, [file])


def _may_be_older(file: DataFile, cutoff: int) -> bool:
    event, arrival, order = (file.bounds.get(name, (None,))[0] for name in ("_event_time", "_arrival_time", "_order"))
    may_be_backfilled = order is None or order < 0
    return (event is None or event < cutoff) and (may_be_backfilled or arrival is None or arrival < cutoff)


def _readers(engine: DuckDB, state: State, cutoff: int) -> str:
    """SQL for a string with one digit per selection of rows that is still in use: 1 if it includes the row."""
    if not state.switches:
        return "'1'"
    segments = Segments(state)
    # Backfills are never served. Ranking allows for that, so it need not set them apart.
    served = [
        f"_order < 0 OR {condition(engine, one.spans)}" for one in segments.as_served() if one.overlaps(cutoff, None)
    ]
    spans = [segments.recoverable(), *(one.spans for one in segments.by_event_time() if one.overlaps(cutoff, None))]
    tests = [*served, *(condition(engine, one) for one in spans)]
    return f"concat({', '.join(f'if({test}, 1, 0)' for test in tests)})"


def _superseded(engine: DuckDB, table: Table, files: list[DataFile], cutoff: int) -> str:
    """Among the rows that happened and arrived before the cutoff, those with a newer one that sets the same features.

    As served, a backfilled row supersedes nothing, and a delete nothing that arrived after it. If an event is
    older than its key's newest delete and arrived after the late horizon, the rows until then decide its effect.

    After a switch, a row supersedes only rows that count for the same readers. Those that count for none go.
    """
    columns = [*table.spec.keys, *table.spec.span_columns, "_event_time", "_sequence", "_supplied", "_deleted"]
    keys = ", ".join([*map(engine.quote, table.spec.keys), "_readers"])
    readers = _readers(engine, table.state, cutoff)
    of_deletes = "FILTER (_deleted AND _arrived) OVER of_key"
    query = f"""
        WITH ranked AS (
            SELECT {keys}, _order, _supplied, _deleted, _arrival_time IS NOT NULL AS _arrived,
                epoch_us(_arrival_time) AS _arrival,
                row_number() OVER (PARTITION BY {keys} ORDER BY _event_time, _sequence < 0, _sequence, _order) AS _rank
            FROM (SELECT *, {readers} AS _readers FROM {engine.scan(table, files, columns)})
            WHERE epoch_us(_event_time) < {cutoff} AND coalesce(epoch_us(_arrival_time) < {cutoff}, TRUE)
        ), marked AS (
            SELECT *, coalesce(_rank < max(_rank) {of_deletes}, FALSE) AS _older,
                _older AND _order < arg_max(_order, _rank) {of_deletes} AS _gone,
                _older AND _arrival - arg_max(_arrival, _rank) {of_deletes} > {table.spec.late_horizon_us} AS _late
            FROM ranked WINDOW of_key AS (PARTITION BY {keys})
        )
        SELECT _order FROM marked
        WINDOW of_key AS (PARTITION BY {keys}), alike AS (PARTITION BY {keys}, _supplied, _deleted, _gone)
        QUALIFY _gone OR NOT contains(_readers, '1') OR (
            _rank < if(_arrived, max(_rank) FILTER (_arrived) OVER alike, max(_rank) OVER alike)
            AND NOT coalesce(_arrived AND _order <= max(_order) FILTER (_late) OVER of_key, FALSE))
        ORDER BY _order"""
    return engine.store(query)
