"""Counts the keys that a history table has values for."""

from contextlib import closing

from .._engines.duckdb import DuckDB, background_memory
from .._tables.files import DataFile
from .._tables.segments import Period, Segments, Span
from .._tables.table import Table
from .selection import Selection


def count_live(table: Table, spans: list[Span] | None = None, files: list[DataFile] | None = None) -> int:
    """The keys whose newest row is not a delete, including expired ones. The default spans are those of a refill."""
    selection = Selection([Period(None, None, spans or Segments(table.state).recoverable())])
    if not (files := selection.files(table.files if files is None else files)):
        return 0
    with closing(DuckDB(background_memory())) as engine:
        columns = [*table.spec.keys, *table.spec.span_columns, "_event_time", "_sequence", "_deleted"]
        rows, keys = selection.rows(engine, engine.scan(table, files, columns)), map(engine.quote, table.spec.keys)
        order = f"_event_time, _sequence < 0, _sequence, {Segments(table.state).write_order()}, _order"
        is_last = f"lead(_order) OVER (PARTITION BY {', '.join(keys)} ORDER BY {order}) IS NULL"
        [(count,)] = engine.fetch(f"SELECT count(*) FROM (SELECT 1 FROM {rows} QUALIFY {is_last} AND NOT _deleted)")
    return int(count)
