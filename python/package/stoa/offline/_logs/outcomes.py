"""Joins logged rows with the outcomes that followed them. Only keys and times of the log enter this join."""

import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ..._columns import in_memory, is_spark_frame, match
from ...errors import InvalidInput
from .._engines.duckdb import DuckDB
from .._queries.visibility import parse_duration
from .._training.history_labels import LabelSource
from .._training.history_rows import HistoryRows
from .._training.labels import Labels, open_labels
from .._training.log_training_set import LogTrainingSet, OutcomeReport
from .._training.spooled_rows import SpooledRows
from .._training.training_set import _cast, batch_rows
from .logged_rows import IDENTITY, POSITION, REQUEST_ID, TIME, LoggedRows


@dataclass(frozen=True)
class Outcomes:
    """See `Log.training_set`."""

    rows: Any
    time: str | None
    window: timedelta | str | None
    defaults: Mapping[str, Any]


def training_set(logged: LoggedRows, outcomes: Outcomes, name: str | None) -> LogTrainingSet:
    window_us = None if outcomes.window is None else parse_duration("window", outcomes.window)
    source = None
    if isinstance(outcomes.rows, HistoryRows):
        history = outcomes.rows.report
        outcomes = replace(outcomes, time=outcomes.time or history.time)
        source = LabelSource(history.group, history.entity, history.keys)
    with closing(DuckDB(logged.options.memory_limit)) as engine:
        given, keys = _open(logged, outcomes, engine)
        join = _OutcomeJoin(engine, given, keys, outcomes.defaults)
        if taken := [one for one in join.columns.names if one in (*IDENTITY, *logged.group.features)]:
            raise InvalidInput(
                f"the outcomes and the log of {logged.name} both have a column {', '.join(taken)}; rename or drop it "
                "in the outcomes (map= for a file, rename= for history.read)"
            )
        labels, report = join.run(logged.read(keys), window_us, logged.now_us)
    # Warnings come before saving, so that one that is turned into an error leaves the name free.
    if message := report._warning(keys):
        warnings.warn(message, stacklevel=3)
    return logged.join(labels, name, source, report)


def _open(logged: LoggedRows, outcomes: Outcomes, engine: DuckDB) -> tuple[Labels, list[str]]:
    """The outcomes, and the columns of the log that they are joined by."""
    if is_spark_frame(outcomes.rows):
        raise InvalidInput("a log is joined on DuckDB; write the outcomes to Parquet, and pass their path")
    if outcomes.time is None:
        raise InvalidInput("pass the name of the outcomes' time column as time")
    rows = outcomes.rows if isinstance(outcomes.rows, SpooledRows) else in_memory(outcomes.rows)

    def open_with(keys: Mapping[str, str]) -> Labels:
        view = {"name": logged.group.name, "keys": list(keys.items()), "columns": []}
        return open_labels(rows, view, str(outcomes.time), engine.directory)

    first, optional = {REQUEST_ID: "String"}, {POSITION: "Int32", **logged.keys}
    given = open_with(first)
    names = next(given.parts()).column_names
    more = {name: kind for name, kind in optional.items() if match(name, names, optional)}
    # The types of keys decide how a file is parsed.
    return open_with(first | more) if more else given, [REQUEST_ID, *more]


class _OutcomeJoin:
    """`columns` are those that the outcomes add to a logged row."""

    def __init__(self, engine: DuckDB, outcomes: Labels, keys: Sequence[str], defaults: Mapping[str, Any]) -> None:
        self._engine, self._outcomes, self._keys = engine, outcomes, keys
        joined_by = {name for alias, (name, _) in outcomes.columns.items() if alias != "_time"}
        self.columns = pa.schema(one for one in _plain(next(outcomes.parts())).schema if one.name not in joined_by)
        self._defaults = {name: self._default(name, value) for name, value in defaults.items()}
        for name, value in self._defaults.items():
            self.columns = self.columns.set(self.columns.get_field_index(name), pa.field(name, value.type))

    def run(self, logged: HistoryRows, window_us: int | None, now_us: int) -> tuple[SpooledRows, OutcomeReport]:
        """The logged rows whose window has closed, with `IDENTITY` and `columns`."""
        engine, outcomes = self._engine, self._outcomes
        rows = engine.load(_numbered(logged._parts()), len(logged))
        keys = engine.load(outcomes.keys_and_times(), outcomes.rows)
        values = engine.load(_numbered(map(self._values, outcomes.parts())), outcomes.rows)
        # A request can lack a key, such as that of a customer who has not signed in.
        same = " AND ".join(
            f"l.{engine.quote(name)} {'IS NOT DISTINCT FROM' if at else '='} o._key_{at}"
            for at, name in enumerate(self._keys)
        )
        pairs = engine.store(f"""
            SELECT l._row, o._row AS _outcome, o._time - epoch_us(l.{TIME}) AS _delay
            FROM {rows} l JOIN {keys} o ON {same}""")
        in_window = "_delay >= 0" if window_us is None else f"_delay BETWEEN 0 AND {window_us}"
        first = engine.store(f"""
            SELECT _row, min(_delay::HUGEINT * {1 << 64} + _outcome) % {1 << 64} AS _outcome
            FROM {pairs} WHERE {in_window} GROUP BY _row""")
        is_closed = "TRUE" if window_us is None else f"epoch_us(l.{TIME}) <= {now_us - window_us}"
        result = engine.store(f"""
            SELECT {", ".join(f"l.{name}" for name in IDENTITY)}, v._row IS NOT NULL AS _found, v.* EXCLUDE (_row)
            FROM {rows} l LEFT JOIN {first} f USING (_row) LEFT JOIN {values} v ON v._row = f._outcome::BIGINT
            WHERE {is_closed} ORDER BY l._row""")
        schema = pa.schema([*map(logged.schema.field, IDENTITY), *self.columns])
        parts = engine.read(f"SELECT * FROM {result}", batch_rows(schema.types))
        labels = SpooledRows(schema, (self._labels(part, schema) for part in parts))

        [(found, after_last)] = engine.fetch(f"""
            SELECT count(*) FILTER (_found), count(*) FILTER (epoch_us({TIME}) > (SELECT max(_time) FROM {keys}))
            FROM {result}""")
        [(matched, timely)] = engine.fetch(
            f"SELECT count(DISTINCT _outcome), count(DISTINCT _outcome) FILTER ({in_window}) FROM {pairs}"
        )
        [(used,)] = engine.fetch(f"SELECT count(DISTINCT _outcome) FROM {first}")
        unused = outcomes.rows - matched, matched - timely, timely - used
        return labels, OutcomeReport(len(labels), found, len(logged) - len(labels), after_last, *unused)

    def _values(self, part: pa.Table) -> pa.Table:
        """DuckDB ignores the case of column names, so they are replaced."""
        columns = _plain(part.select(self.columns.names)).columns
        return pa.table(columns, [f"_value_{at}" for at in range(len(columns))])

    def _labels(self, part: pa.Table, schema: pa.Schema) -> pa.Table:
        columns = []
        for field, column in zip(schema, part.drop_columns("_found").columns, strict=True):
            values, default = _cast(column, field.type), self._defaults.get(field.name)
            columns.append(values if default is None else pc.if_else(part["_found"], values, default))
        return pa.table(columns, schema=schema)

    def _default(self, name: str, value: Any) -> pa.Scalar:
        if name not in self.columns.names:
            raise InvalidInput(f"defaults has {name!r}, but the outcomes add only {', '.join(self.columns.names)}")
        kind = self.columns.field(name).type
        try:
            given = pa.scalar(value)
            # A column without any value has no type.
            return given if pa.types.is_null(kind) else given.cast(kind)
        except pa.ArrowException, TypeError, OverflowError:
            raise InvalidInput(f"the default of {name} is {value!r:.60}, but the column has the type {kind}") from None


def _numbered(parts: Iterable[pa.Table]) -> Iterator[pa.Table]:
    first = 0
    for part in parts:
        yield part.append_column("_row", pa.array(np.arange(first, first + len(part))))
        first += len(part)


def _plain(rows: pa.Table) -> pa.Table:
    """Without categoricals, whose categories could lack a default."""
    kinds = [kind.value_type if pa.types.is_dictionary(kind) else kind for kind in rows.schema.types]
    return rows.cast(pa.schema(zip(rows.column_names, kinds, strict=True)))
