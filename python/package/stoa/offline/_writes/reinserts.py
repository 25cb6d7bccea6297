"""Applies the check of connectors/load/src/reinserts.rs to offline-only feature groups, using their history."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

from ...errors import InvalidInput
from .._engines.duckdb import DuckDB, background_memory
from .._queries.selection import Selection
from .._tables.files import DataFile
from .._tables.pins import files_by_event_time
from .._tables.schema import GroupSpec, decode_supplied
from .._tables.segments import END_US, START_US, Period, Segments
from .._tables.table import Table


class HiddenReinsert(InvalidInput):
    pass


def check_reinserts(table: Table, spec: GroupSpec, changes: list[DataFile]) -> None:
    """Raises if a key of the uncommitted files is older than its removal, and would therefore stay null."""
    if spec.aggregates or not changes:
        return
    segments = Segments(table.state)
    selection = Selection([Period(None, None, segments.recoverable())])
    first_us = min(file.bounds.get("_event_time", (START_US, END_US))[0] for file in changes)
    if not (files := files_by_event_time(selection.files(table.files), first_us, END_US)):
        return
    with closing(DuckDB(background_memory())) as engine:
        keys, time = ", ".join(map(engine.quote, spec.keys)), engine.microseconds("_event_time")
        [(supplied,)] = engine.fetch(f"SELECT max(_supplied) FROM {engine.scan(table, changes, ['_supplied'])} n")
        positions = decode_supplied(supplied)
        # A table with only some of the features removes a key by writing nulls.
        is_partial = len(positions) < sum(not one.dropped for one in spec.features)
        nulled = [one.name for one in table.spec.columns.values() if is_partial and one.position in positions]
        is_removal = "_deleted OR " + (" AND ".join(f"{engine.quote(name)} IS NULL" for name in nulled) or "FALSE")
        columns = [*spec.keys, *spec.span_columns, "_event_time", "_deleted", "_supplied", *nulled]
        new = f"{engine.scan(table, changes, columns)} n WHERE NOT ({is_removal})"
        # With the new files, the scan has every column. The selection leaves out their rows.
        old = selection.rows(engine, engine.scan(table, files + changes, columns))
        hidden = engine.fetch(f"""
            SELECT concat_ws(', ', {keys}), {time}, _new_us FROM {old} o
            JOIN (SELECT {keys}, max({time}) AS _new_us FROM {new} GROUP BY ALL) USING ({keys})
            WHERE {time} > _new_us AND (_deleted OR _supplied = '{supplied}')
            QUALIFY ({is_removal}) AND lead(_order) OVER (
                PARTITION BY {keys} ORDER BY _event_time, {segments.write_order()}, _order) IS NULL
            LIMIT 1""")
    for key, *times in hidden:
        removed, older = (datetime.fromtimestamp(0, UTC) + timedelta(microseconds=us) for us in times)
        raise HiddenReinsert(
            f"{spec.name}: key {key} was removed as of {removed} and is in the table with the older event time "
            f"{older}, so the changes were not applied. Give such rows a current event time, or load the table once "
            "with replace=True (--replace) instead, which also removes the values of other writers"
        )
