"""Counts the keys that a history table has values for."""

from collections.abc import Iterable
from contextlib import closing

import pyarrow as pa

from .._engines.duckdb import DuckDB, background_memory
from .._tables.files import DataFile
from .._tables.pins import may_have_deletes
from .._tables.schema import FeatureSpec
from .._tables.segments import Period, Segments, Span
from .._tables.table import Table
from .returned_rows import returned_events
from .selection import Selection

# Nodes can store equal values up to this length once.
_SHARED_BYTES_MAX = 128


def count_live(table: Table, spans: list[Span] | None = None, files: list[DataFile] | None = None) -> int:
    """The keys that have a row, including expired ones. The default spans are those of a refill."""
    selection = Selection([Period(None, None, spans or Segments(table.state).recoverable())])
    if not (files := selection.files(table.files if files is None else files)):
        return 0
    with closing(DuckDB(background_memory())) as engine:
        columns = [*table.spec.keys, *table.spec.span_columns, "_event_time", "_sequence", "_deleted"]
        rows, keys = selection.rows(engine, engine.scan(table, files, columns)), map(engine.quote, table.spec.keys)
        order = f"_event_time, _sequence < 0, _sequence, {Segments(table.state).write_order()}, _order"
        is_last = f"lead(_order) OVER (PARTITION BY {', '.join(keys)} ORDER BY {order}) IS NULL"
        [(count,)] = engine.fetch(f"SELECT count(*) FROM (SELECT 1 FROM {rows} QUALIFY {is_last} AND NOT _deleted)")
    return int(count) + count_returned(table, spans, files)


def count_with_values(table: Table, features: Iterable[FeatureSpec]) -> int:
    """The keys that have had a value for any of the features since their last delete, including expired ones."""
    spec, segments = table.spec, Segments(table.state)
    columns = [spec.columns[one.identity].name for one in features if one.identity in spec.columns]
    selection = Selection([Period(None, None, segments.recoverable())])
    if not columns or not (files := selection.files(table.files)):
        return 0
    with closing(DuckDB(background_memory())) as engine:
        scan = engine.scan(table, files, [*spec.keys, *spec.span_columns, "_event_time", "_deleted", *columns])
        has_value = " OR ".join(f"{engine.quote(name)} IS NOT NULL" for name in columns)
        newest = f"max((_event_time, {segments.write_order()}, _order))"
        [(count,)] = engine.fetch(f"""
            SELECT count(*) FROM (
                SELECT {newest} FILTER ({has_value}) AS _valued, {newest} FILTER (_deleted) AS _removed
                FROM {selection.rows(engine, scan)} GROUP BY {", ".join(map(engine.quote, spec.keys))}
            ) WHERE _valued IS NOT NULL AND (_removed IS NULL OR _valued > _removed)""")
    return int(count)


def mean_value_bytes(table: Table, spans: list[Span]) -> int:
    """A low estimate of the memory that a row needs for its strings, binary values and arrays."""
    selection, spec = Selection([Period(None, None, spans)]), table.spec
    features = [one for one in spec.features if not one.dropped and not one.type.startswith("FixedArray")]
    columns = [spec.columns[one.identity] for one in features if one.position not in spec.aggregates]
    sizes = {one.name: size for one in columns if (size := _size_sql(one.stored_type))}
    if not sizes or not (files := selection.files(table.files)):
        return 0
    with closing(DuckDB(background_memory())) as engine:
        rows = selection.rows(
            engine, engine.scan(table, files, [*spec.span_columns, "_event_time", "_deleted", *sizes])
        )
        each = [size.format(engine.quote(name)) for name, size in sizes.items()]
        total = " + ".join(f"CASE WHEN {size} > {_SHARED_BYTES_MAX} THEN {size} ELSE 0 END" for size in each)
        [(mean,)] = engine.fetch(f"SELECT coalesce(avg({total}), 0) FROM {rows} WHERE NOT _deleted")
    return int(mean)


def _size_sql(kind: pa.DataType) -> str | None:
    """A template for the bytes of a value, if they vary. A string in an array has at least its length."""
    if pa.types.is_list(kind):
        return f"len({{}}) * {max(kind.value_type.bit_width // 8, 1) if pa.types.is_primitive(kind.value_type) else 4}"
    return "strlen({})" if pa.types.is_string(kind) else "octet_length({})" if pa.types.is_binary(kind) else None


def count_returned(table: Table, spans: list[Span] | None = None, files: list[DataFile] | None = None) -> int:
    """The keys whose newest event is a delete, but that have a row because an older one came after the late horizon."""
    selection, spec = Selection([Period(None, None, spans or Segments(table.state).recoverable())]), table.spec
    files = selection.files(table.files if files is None else files)
    if spec.aggregates or not may_have_deletes(files):
        return 0
    with closing(DuckDB(background_memory())) as engine:
        columns = [*spec.keys, *spec.span_columns, "_event_time", "_sequence", "_deleted"]
        keys = {f"_key_{at}": engine.quote(name) for at, name in enumerate(spec.keys)}
        events = f"""(
            SELECT {", ".join(f"{name} AS {key}" for key, name in keys.items())}, _order, _deleted,
                epoch_us(_event_time) AS _event, epoch_us(_arrival_time) AS _arrival,
                (_sequence::HUGEINT + {1 << 64}) % {1 << 64} AS _sequence
            FROM {selection.rows(engine, engine.scan(table, files, columns))})"""
        if not (returned := returned_events(engine, events, list(keys), 1, min(spec.late_horizon_us, 1 << 61))):
            return 0
        names = ", ".join(keys)
        [(count,)] = engine.fetch(f"""
            SELECT count(*) FROM (
                SELECT {names}, max(_forgotten) AS _forgotten FROM {returned} WHERE _wins_0 GROUP BY {names}
                HAVING NOT arg_max(_deleted, _order)
            ) JOIN (
                SELECT {names}, max(_event) AS _event,
                    arg_max(_deleted, (_event, _sequence, _order)) AS _is_deleted
                FROM {events} SEMI JOIN {returned} USING ({names}) GROUP BY {names}
            ) USING ({names}) WHERE _event <= _forgotten AND _is_deleted""")
    return int(count)
