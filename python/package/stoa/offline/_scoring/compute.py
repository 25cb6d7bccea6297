"""The two steps of a scoring set on either engine: listing the keys, and joining them. It needs no cluster."""

from collections.abc import Callable, Mapping
from contextlib import closing
from typing import Any

import pyarrow as pa

from ..._consequences import require
from ..._progress import Meter
from .._engines.duckdb import DuckDB
from .._queries.duplicates import counted_twice
from .._queries.visibility import Visibility
from .._tables.outages import reported_gaps
from .._tables.pins import Pin
from .._training.build import Options, _start
from .._training.served_ttls import with_earlier_ttls
from .._training.spooled_rows import SpooledRows
from .._training.training_set import _cast, batch_rows
from .key_query import TIME_COLUMN, KeyQuery
from .scoring_set import ScoringReport, ScoringSet


def compute(
    query: KeyQuery,
    view: dict[str, Any],
    pins: Mapping[str, Pin],
    at_us: int,
    visibility: Visibility,
    options: Options,
    on_export: Callable[[str], None] | None = None,
) -> Any:
    """Returns a `ScoringSet`, or on Spark a DataFrame with a `scoring_report`."""
    tables = {group: pin.table for group, pin in pins.items()}
    served = with_earlier_ttls(view, tables, None, visibility) if visibility.as_served else view
    labels = _list_keys(query, served, pins, at_us, visibility, options)
    with _start(view, labels, TIME_COLUMN, options) as (job, _), closing(job):
        if visibility.as_served:
            # Only now can its warnings count the rows.
            view = with_earlier_ttls(view, tables, job, visibility)
        joined = job.join(view, pins, visibility)
        require(counted_twice(joined.copies), options.accept)
        gaps = {group: reported_gaps(table) for group, table in tables.items() if table.state.gaps}
        report = ScoringReport.of(view["name"], at_us, query.groups, joined.report, gaps)
        rows = job.result(None, None)
        if options.spark is None:
            parts = (part.drop_columns(TIME_COLUMN) for part in rows._parts())
            return ScoringSet(parts, {name: rows._types[name] for name in rows._joined.columns}, report, on_export)
        frame = rows.drop(TIME_COLUMN)
        frame.scoring_report = report
        return frame


def _list_keys(
    query: KeyQuery,
    view: Mapping[str, Any],
    pins: Mapping[str, Pin],
    at_us: int,
    visibility: Visibility,
    options: Options,
) -> Any:
    """The labels for the join. The engine is closed before that starts, so that one memory limit covers both."""
    if options.spark is not None:
        from .._engines.spark import Spark

        with closing(Spark(options.spark)) as spark:
            stored = query.run(spark, view, pins, at_us, visibility)
            columns = [f"{column} AS {spark.quote(field.name)}" for column, field in query.fields.items()]
            return spark.frame(stored).orderBy(*query.order).selectExpr(*columns)
    with closing(Meter(options.progress)) as meter, closing(DuckDB(options.memory_limit, meter)) as engine:
        stored, schema = query.run(engine, view, pins, at_us, visibility), pa.schema(query.fields.values())
        parts = engine.read(f"SELECT {', '.join(query.fields)} FROM {stored}", batch_rows(schema.types))
        return SpooledRows(
            schema, (pa.table([*map(_cast, part.columns, schema.types, strict=True)], schema=schema) for part in parts)
        )
