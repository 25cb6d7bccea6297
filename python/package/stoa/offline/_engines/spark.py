"""The Spark engine. It needs no Delta connector. Only on-demand features need Python workers."""

import re
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import pyarrow as pa

from .._tables.files import DataFile
from .._tables.storage import Storage
from .._tables.table import Table
from .engine import without_orders

_TYPES = {"bool": "BOOLEAN", "int8": "TINYINT", "int16": "SMALLINT", "int32": "INT", "int64": "BIGINT"}
_TYPES |= {"date32[day]": "DATE", "timestamp[us, tz=UTC]": "TIMESTAMP"}
# These override the session's settings: a missing or damaged file is an error, and dates are in the proleptic Gregorian
# calendar.
_READ_OPTIONS = {"ignoreMissingFiles": "false", "ignoreCorruptFiles": "false", "datetimeRebaseMode": "CORRECTED"}


class Spark:
    """An `Engine`. Stored results are local checkpoints, which Spark frees when no DataFrame refers to them."""

    in_row_order = ""

    def __init__(self, session: Any) -> None:
        self.session = session
        self._views: dict[str, Any] = {}

    def register(self, frame: Any) -> str:
        name = f"stoa_{uuid.uuid4().hex}"
        frame.createOrReplaceTempView(name)
        self._views[name] = frame
        return name

    def frame(self, stored: str) -> Any:
        """A result of `store` that outlives `close`. A query would not: Spark Connect resolves views on every use."""
        return self._views[stored]

    def close(self) -> None:
        self.drop(*self._views)

    def read(self, storage: Storage, paths: Iterable[str], schema: str | None = None) -> Any:
        reader = self.session.read.options(**_READ_OPTIONS)
        # Spark treats every path as a glob pattern.
        patterns = [re.sub(r"[][*?{}]", r"\\\g<0>", hadoop_uri(storage, path)) for path in paths]
        return (reader.schema(schema) if schema else reader).parquet(*patterns)

    def scan(self, table: Table, files: Sequence[DataFile], columns: Sequence[str]) -> str:
        schema = self._schema(map(table.spec.schema.field, dict.fromkeys([*columns, "_order"])))
        scan = self.register(self.read(table.storage, (file.path for file in files), schema))
        return without_orders(self, scan, table.hidden_orders(files))

    def constant(self, rows: pa.Table) -> str:
        frame = self.session.createDataFrame(rows, self._schema(rows.schema))
        return self.register(frame.hint("broadcast"))

    def store(self, query: str, share: float = 0.0) -> str:
        return self.register(self.session.sql(query).localCheckpoint())

    def store_by_rows(self, query: Callable[[str], str], labels: str, size_bytes: int, share: float = 0.0) -> str:
        return self.store(query("TRUE"))

    def drop(self, *relations: str) -> None:
        for name in relations:
            self.session.catalog.dropTempView(name)
            self._views.pop(name, None)

    def fetch(self, query: str) -> list[tuple[Any, ...]]:
        return [tuple(row) for row in self.session.sql(query).collect()]

    def buckets(self, labels: str, events: str, keys: Sequence[str], rows: int) -> list[tuple[str, str]]:
        return [(labels, events)]

    def as_of(self, labels: str, events: str, keys: Sequence[str], ties: Sequence[str]) -> str:
        # Each label is sorted in after the events of its time, and takes the last one before it.
        names, others = ", ".join(keys), ", ".join(ties)
        merged = f"""
            SELECT {names}, _clock, CAST(NULL AS BIGINT) AS _row, {others} FROM {events} e
            UNION ALL SELECT {names}, _time, _row, {", ".join("NULL" for _ in ties)} FROM {labels} l"""
        window = f"PARTITION BY {names} ORDER BY _clock, _row NULLS FIRST, {others} ROWS UNBOUNDED PRECEDING"
        return f"""
            SELECT _row, _last AS _order FROM (SELECT _row, last(_order, true) OVER ({window}) AS _last FROM ({merged}))
            WHERE _row IS NOT NULL AND _last IS NOT NULL"""

    def quote(self, name: str) -> str:
        return "`" + name.replace("`", "``") + "`"

    def microseconds(self, timestamp: str) -> str:
        return f"unix_micros({timestamp})"

    def with_scale(self, integer: str, scale: int) -> str:
        # A product would be rounded to six decimal places.
        return f"CAST(concat(CAST({integer} AS STRING), 'E-{scale}') AS DECIMAL(38, {scale}))"

    def struct(self, fields: Mapping[str, str]) -> str:
        return f"struct({', '.join(f'{value} AS {name}' for name, value in fields.items())})"

    def array(self, item: str) -> str:
        return f"array({item})"

    def explode(self, array: str) -> str:
        return f"explode({array})"

    def series(self, first: str, last: str) -> str:
        return f"sequence({first}, {last})"

    def collect(self, item: str, rank: str) -> str:
        return f"transform(sort_array(collect_list(struct({rank} AS r, {item} AS item))), one -> one.item)"

    def fold(self, item: str, step: str) -> str:
        items = f"sort_array(collect_list({item}))"
        return f"aggregate(slice({items}, 2, size({items})), element_at({items}, 1), (state, event) -> {step})"

    def _schema(self, fields: Iterable[pa.Field]) -> str:
        return ", ".join(f"{self.quote(field.name)} {spark_type(field.type)}" for field in fields)


def hadoop_uri(storage: Storage, path: str) -> str:
    uri = storage.uri_of(path)
    return f"file://{uri}" if storage.is_local else "s3a" + uri.removeprefix("s3")


def spark_type(kind: pa.DataType) -> str:
    if kind.num_fields:
        return f"ARRAY<{spark_type(kind.value_type)}>"
    if pa.types.is_decimal(kind):
        return f"DECIMAL({kind.precision}, {kind.scale})"
    return _TYPES.get(str(kind), str(kind).upper())
