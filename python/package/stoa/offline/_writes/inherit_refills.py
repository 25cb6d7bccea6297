"""Finds refilled rows that a new copy of an inherited history contradicts.

A refill's rows are archived as the feature group's own writes, so superseding the copy that they came from does not
remove them. They are recognized by the key, event time and sequence that they share with that copy.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing

import pyarrow as pa

from .._engines.duckdb import DuckDB, background_memory
from .._queries.selection import Selection
from .._tables.files import DataFile
from .._tables.pins import feature_sets
from .._tables.schema import ORIGIN
from .._tables.segments import END_US, START_US, Period, Segments, Span, condition, span_of_block
from .._tables.table import Table


def first_outdated_us(table: Table, source: Table, files: Sequence[DataFile], blocks: range) -> int | None:
    """The arrival time of the first such row. The new copy is in `files`, with a block for each period."""
    segments = Segments(table.state)
    replaced_us = segments.first_replacement_us()
    periods = [one for one in segments.by_event_time() if one.era_us < (replaced_us or END_US)]
    own = list(dict.fromkeys(span for one in periods for span in one.spans if span.first > 0))
    copied = {one.block for one in table.state.inherited if one.table == source.id}
    old = [span_of_block(one.block) for one in table.state.backfills if one.block in copied]
    new = list(map(span_of_block, blocks))
    if not (_files(table, own) and old):
        return None
    with closing(DuckDB(background_memory())) as engine:
        empty = engine.constant(table.spec.schema.empty_table())
        scan = engine.scan(table, [*_files(table, own + old), *files], table.spec.schema.names)
        rows = f"(FROM {scan} UNION ALL BY NAME FROM {empty})"
        # After its own replacement, only rows that were undone still matter: they count for earlier labels.
        current = None if replaced_us else condition(engine, new[-1:])
        queries = (
            f"""
            WITH own AS (FROM {cells} WHERE {condition(engine, own)}),
                earlier AS (FROM {cells} WHERE {condition(engine, old)}),
                fresh AS (FROM {cells} WHERE {condition(engine, new)})
            {_outdated(engine, table, current, source.state.retained_from_us or START_US)}"""
            for cells in _cells(engine, table, rows)
        )
        return min((at_us for query in queries for (at_us,) in engine.fetch(query) if at_us is not None), default=None)


def _files(table: Table, spans: list[Span]) -> list[DataFile]:
    return Selection([Period(None, None, spans)]).files(table.files)


def _cells(engine: DuckDB, table: Table, rows: str) -> Iterator[str]:
    """For each set of features that are written together: the rows that set them, with a hash of the `_values`."""
    if table.spec.aggregates:
        yield f"(SELECT *, 0 AS _values FROM {rows} WHERE {ORIGIN} IS NOT NULL)"
        return
    names = {one.position: engine.quote(one.name) for one in table.spec.columns.values()}
    patterns = [pattern for (pattern,) in engine.fetch(f"SELECT DISTINCT _supplied FROM {rows}")]
    for one in feature_sets({at: at for at in names}, patterns):
        supplying = engine.constant(pa.table({"_supplied": patterns}).filter(pa.array(one.is_in)))
        values = ", ".join(["_deleted", *(names[at] for at in one.positions)])
        yield f"(SELECT *, hash({values}) AS _values FROM {rows} WHERE _deleted OR _supplied IN (FROM {supplying}))"


def _outdated(engine: DuckDB, table: Table, current: str | None, retained_us: int) -> str:
    """A refilled row is outdated if it was undone, or if a new refill would leave it in place of the `current` one."""
    keys = ", ".join(map(engine.quote, table.spec.keys))
    event = f"{keys}, _event_time, _sequence" + f", {ORIGIN}" * bool(table.spec.aggregates)
    # Retention removes a copied row once its refill supersedes it.
    refilled = f"""(
        SELECT {event}, _arrival_time, _deleted, coalesce(e._values, own._values) AS _values
        FROM own LEFT JOIN (SELECT {event}, arg_max(_values, _order) AS _values FROM earlier GROUP BY ALL) e
            USING ({event})
        WHERE e._values IS NOT NULL OR epoch_us(_event_time) < {table.state.retained_from_us or START_US}) r"""
    kept = f"(FROM fresh WHERE {current})" if current and table.spec.aggregates else "fresh"
    found = f"""
        SELECT _arrival_time FROM {refilled} ANTI JOIN {kept} f USING ({event}, _values)
        WHERE epoch_us(_event_time) >= {retained_us}"""
    if current and not table.spec.aggregates:
        rank = "(_event_time, _sequence < 0, _sequence)"
        winners = f"""
            SELECT {keys}, max({rank}) AS _rank, arg_max(_values, ({rank}, _order)) AS _winner
            FROM fresh WHERE {current} GROUP BY ALL"""
        found += f"""
            UNION ALL SELECT _arrival_time FROM {refilled} LEFT JOIN ({winners}) w USING ({keys})
            WHERE if(_winner IS NULL, NOT _deleted, _rank < {rank} OR (_rank = {rank} AND _winner <> _values))"""
    return f"SELECT min(epoch_us(_arrival_time)) FROM ({found})"
