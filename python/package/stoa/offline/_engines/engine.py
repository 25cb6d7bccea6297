"""The interface that queries need from a SQL engine. A relation is SQL that can follow FROM and take an alias."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import pyarrow as pa

from .._tables.files import DataFile
from .._tables.table import Table

NARROW_TYPES = {"Int8": "TINYINT", "Int16": "SMALLINT", "Int32": "INT", "Float32": "FLOAT"}
"""The SQL types of features that history stores in a wider type."""
_VARIABLE_BYTES = 64


class Engine(Protocol):
    in_row_order: str
    """The clause that sorts the result, if the engine keeps a stored relation in order."""

    def scan(self, table: Table, files: Sequence[DataFile], columns: Sequence[str]) -> str:
        """A relation with the files' rows, except `Table.hidden`.

        It has at least the `columns` that exist in some file.
        """

    def constant(self, rows: pa.Table) -> str:
        """A relation with these few rows."""

    def store(self, query: str, share: float = 0.0) -> str:
        """Runs a query into a relation. `share` is its estimated part of the whole join, for progress."""

    def store_by_rows(self, query: Callable[[str], str], labels: str, size_bytes: int, share: float = 0.0) -> str:
        """Like `store`, for a join on the `_row` of `labels`, which may run for one range of rows after another.

        `query` takes the range as a condition. `size_bytes` is an estimate for all joined rows.
        """

    def drop(self, *relations: str) -> None:
        """Frees the results of `store`."""

    def fetch(self, query: str) -> list[tuple[Any, ...]]:
        """Runs a query that returns a few rows."""

    def buckets(self, labels: str, events: str, keys: Sequence[str], rows: int) -> list[tuple[str, str]]:
        """Splits both relations by key into pairs that fit in memory. `rows` bounds their total size."""

    def as_of(self, labels: str, events: str, keys: Sequence[str], ties: Sequence[str]) -> str:
        """A query for each label's `_row` and the `_order` of the key's last event with `_clock` <= `_time`.

        Events with equal `_clock` are ordered by `ties`, which ends with `_order`. Labels without one may be omitted.
        """

    def quote(self, name: str) -> str: ...

    def microseconds(self, timestamp: str) -> str: ...

    def with_scale(self, integer: str, scale: int) -> str:
        """The decimal that has the digits of a `DECIMAL(38, 0)`, with `scale` of them after the point."""

    def struct(self, fields: Mapping[str, str]) -> str: ...

    def array(self, item: str) -> str: ...

    def explode(self, array: str) -> str: ...

    def series(self, first: str, last: str) -> str:
        """An array of consecutive integers. `first` must not exceed `last`."""

    def collect(self, item: str, rank: str) -> str:
        """An aggregate that makes an array of the items, ordered by their unique `rank`."""

    def fold(self, item: str, step: str) -> str:
        """An aggregate that sorts structs and reduces them with `step`, an expression of `state` and `event`."""


def bytes_of(kind: pa.DataType) -> int:
    """An estimate of the size of one value."""
    if pa.types.is_fixed_size_list(kind):
        return int(kind.list_size) * 4
    return 8 if pa.types.is_primitive(kind) else _VARIABLE_BYTES


def without_orders(engine: Engine, scan: str, orders: pa.Table | None) -> str:
    if orders is None:
        return scan
    return f"(SELECT h.* FROM {scan} h ANTI JOIN {engine.constant(orders)} x ON h._order = x._order)"


def top(rows: str, group: str, order: str, count: int) -> str:
    """The first rows of each group, with their `_rank`."""
    ranked = f"SELECT *, row_number() OVER (PARTITION BY {group} ORDER BY {order}) AS _rank FROM {rows} t"
    return f"(SELECT * FROM ({ranked}) t WHERE _rank <= {count})"


def same_keys(keys: Sequence[str], left: str, right: str) -> str:
    return " AND ".join(f"{left}.{key} = {right}.{key}" for key in keys)
