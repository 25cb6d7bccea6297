"""Turns each encoder into an expression with its constants. The statistics follow scikit-learn's definitions."""

import math
import sys
from collections.abc import Collection, Sequence
from typing import Any

import numpy as np

from ..._values import to_python
from ...encoders import Buckets, Encoder, Hash, Impute, MinMaxScale, OneHot, Ordinal, RobustScale, StandardScale
from ...errors import InvalidInput
from .columns import Column, Columns, table_text
from .distribution import Distribution

# The limits of the expression engine.
TABLE_VALUES_MAX, ONE_HOT_COLUMNS_MAX, HASH_BUCKETS_MAX, NAME_LENGTH_MAX = 10_000, 256, 1 << 24, 64
VIEW_TABLE_VALUES_MAX, VIEW_TABLE_BYTES_MAX = 100_000, 1 << 20
# Narrower quantile buckets are merged.
_BUCKET_WIDTH_MIN = 1e-8
_EPSILON = sys.float_info.epsilon


class Expressions:
    """Collects the tables of the expressions that it writes. Their names differ from those in `taken`."""

    def __init__(self, columns: Columns, taken: Collection[str]) -> None:
        self._columns, self._taken = columns, taken
        self.tables: dict[str, list[Any]] = {}
        self._table_values = self._table_bytes = 0

    def of(self, encoder: Encoder) -> str:
        match encoder:
            case Impute():
                column = self._column(encoder)
                return column.sql if column.kind == "string" else _float32(column.sql)
            case StandardScale() | MinMaxScale() | RobustScale():
                column = _numeric(self._column(encoder.feature), encoder)
                center, scale = (_finite(column, number) for number in _center_and_scale(encoder, column))
                return _float32(f"({column.sql} {'+' if center < 0 else '-'} {abs(center)!r}) / {scale!r}")
            case Buckets() | Hash():
                return _float32(self._numbered(encoder)[1])
            case Ordinal():
                return _float32(self._ordinal(encoder))
            case OneHot():
                return self._one_hot(encoder)

    def _column(self, feature: str | Impute) -> Column:
        if isinstance(feature, Encoder) and not isinstance(feature, Impute):
            raise InvalidInput(f"{type(feature).__name__} cannot be inside this encoder; only Impute can")
        if not isinstance(feature, Impute):
            return self._columns[feature]
        column = self._columns[feature.feature]
        return column.imputed(_fill(feature, column))

    def _numbered(self, encoder: Buckets | Hash) -> tuple[Column, str, int]:
        """The column, the expression of its bucket, and the number of buckets."""
        column = self._column(encoder.feature)
        if isinstance(encoder, Hash):
            buckets = _count("buckets", encoder.buckets, 1, HASH_BUCKETS_MAX)
            return column, f"hash_bucket({_categorical(column, encoder).sql}, {buckets})", buckets
        _numeric(column, encoder)
        edges = _quantile_edges(column, encoder.count) if encoder.edges is None else _given_edges(column, encoder.edges)
        if not edges:
            return column, f"CASE WHEN {column.sql} IS NOT NULL THEN 0 END", 1
        return column, f"bucket({column.sql}, {self._table(column, 'edges', edges)})", len(edges) + 1

    def _ordinal(self, encoder: Ordinal) -> str:
        column = _categorical(self._column(encoder.feature), encoder)
        categories = _categories(column, encoder.categories)
        if None in categories[:-1]:
            raise InvalidInput(f"None must be the last of the categories of {column.name}, because it gets no code")
        if not (values := [value for value in categories if value is not None]):
            return f"CASE WHEN {column.sql} IS NOT NULL THEN -1 END"
        _check_size(column, len(values), TABLE_VALUES_MAX, "")
        code = f"ordinal({column.sql}, {self._table(column, 'values', values)})"
        return code if None in categories else f"coalesce({code}, -1.0)"

    def _one_hot(self, encoder: OneHot) -> str:
        categories: Sequence[Any]
        if isinstance(encoder.feature, Buckets | Hash):
            column, sql, buckets = self._numbered(encoder.feature)
            categories = range(buckets) if encoder.categories is None else _plain(encoder.categories)
            _count("the number of one-hot buckets", len(categories), 1, ONE_HOT_COLUMNS_MAX)
        else:
            column = _categorical(self._column(encoder.feature), encoder)
            sql, categories = column.sql, _categories(column, encoder.categories)
            _check_size(column, len(categories), ONE_HOT_COLUMNS_MAX, "Ordinal or ")
        return f"one_hot({sql}, {self._table(column, 'columns', list(categories))})"

    def _table(self, column: Column, suffix: str, values: list[Any]) -> str:
        self._table_values += len(values)
        self._table_bytes += len(table_text(values).encode())
        if self._table_values > VIEW_TABLE_VALUES_MAX or self._table_bytes > VIEW_TABLE_BYTES_MAX:
            raise InvalidInput(
                f"with {column.name}, the categories and edges have {self._table_values:,} values in "
                f"{self._table_bytes:,} bytes, and a view can have {VIEW_TABLE_VALUES_MAX:,} values in "
                f"{VIEW_TABLE_BYTES_MAX >> 20} MiB. Use Hash or a chained lookup for some features"
            )
        name, number = suffixed(column.name, suffix), 1
        while name in self._taken or name in self.tables:
            number += 1
            name = suffixed(column.name, f"{suffix}_{number}")
        self.tables[name] = values
        return name


def suffixed(name: str, suffix: str) -> str:
    return f"{name[: NAME_LENGTH_MAX - len(suffix) - 1]}_{suffix}"


def _fill(encoder: Impute, column: Column) -> float | str:
    if (value := to_python(encoder.value)) is not None:
        is_number = isinstance(value, int | float) and math.isfinite(value)
        if not (isinstance(value, str) if column.kind == "string" else is_number):
            wanted = "string" if column.kind == "string" else "finite number"
            raise InvalidInput(f"the value for nulls of {column.name} is {value!r}; expected a {wanted}")
        return int(value) if isinstance(value, bool) else value
    if encoder.strategy == "most_frequent":
        return column.values("pass value=").most_frequent()  # type: ignore[no-any-return]
    if encoder.strategy not in ("mean", "median"):
        raise InvalidInput(f'strategy is {encoder.strategy!r}; expected "mean", "median" or "most_frequent"')
    if column.kind == "string":
        raise InvalidInput(f'{column.name} is a String and has no {encoder.strategy}; use "most_frequent" or value=')
    is_mean = encoder.strategy == "mean"
    return _finite(column, column.moments()[1] if is_mean else column.values('use "mean" or value=').quantile(0.5))


def _center_and_scale(encoder: StandardScale | MinMaxScale | RobustScale, column: Column) -> tuple[float, float]:
    """A column that is constant, up to rounding errors, is only centered."""
    if isinstance(encoder, StandardScale):
        rows, mean, variance = column.moments()
        error = rows * _EPSILON * _finite(column, variance) + (rows * _EPSILON * mean) * (rows * _EPSILON * mean)
        return mean, math.sqrt(variance) if variance > error else 1.0
    found = column.values("use StandardScale, or Buckets with edges=")
    center, low, high = map(found.quantile, (0, 0, 1) if isinstance(encoder, MinMaxScale) else (0.5, 0.25, 0.75))
    return center, 1.0 if high - low < 10 * _EPSILON else high - low


def _quantile_edges(column: Column, count: int) -> list[float]:
    """Those of scikit-learn, unless it would put different values into a single bucket."""
    count = _count("count", count, 2, TABLE_VALUES_MAX)
    found = column.values("pass edges=")
    if edges := _bucket_starts(column, found, count, _BUCKET_WIDTH_MIN)[1:]:
        return edges
    # Either all values are tiny, or most rows have the lowest one, which then gets a bucket of its own.
    lowest, highest = found.quantile(0), found.quantile(1)
    width = _BUCKET_WIDTH_MIN * min(max(abs(lowest), abs(highest)), 1)
    if edges := _bucket_starts(column, found, count, width)[1:]:
        return edges
    others = found.above(lowest + width)
    return _bucket_starts(column, others, count - 1, width) if others.rows else []


def _bucket_starts(column: Column, found: Distribution, count: int, width: float) -> list[float]:
    """The lower edges of the quantile buckets, without those within `width` of the one before."""
    shares = np.linspace(0, 100, count + 1) / 100
    # The last bucket has no upper edge, so it may hold the largest value alone.
    starts = np.array([_finite(column, found.cut_point(share)) for share in shares[:-1].tolist()])
    return list(starts[np.ediff1d(starts, to_begin=np.inf) > width].tolist())


def _categories(column: Column, given: Sequence[Any] | None) -> list[Any]:
    if given is None:
        found = column.categories()
        return [*found.values.tolist(), *[None] * bool(found.nulls)]
    categories = _plain(given)
    wanted = str if column.kind == "string" else int
    if not categories or not all(isinstance(value, wanted | None) for value in categories):
        raise InvalidInput(f"the categories of {column.name} must be one or more {column.kind}s, or None")
    return categories


def _given_edges(column: Column, given: Sequence[float]) -> list[Any]:
    """The Float32 for 0.7 is less than 0.7, but belongs to the bucket that starts there."""
    edges = _plain(given)
    if not column.columns.is_float32(column.name):
        return edges
    with np.errstate(over="ignore"):
        return [min(edge, float(np.float32(edge))) if isinstance(edge, float) else edge for edge in edges]


def _plain(values: Sequence[Any]) -> list[Any]:
    if type(items := to_python(values)) is not list:
        raise InvalidInput(f"expected a list of categories or edges, got {values!r:.60}")
    return [int(value) if isinstance(value, bool) else value for value in map(to_python, items)]


def _check_size(column: Column, size: int, limit: int, smaller: str) -> None:
    if size > limit:
        raise InvalidInput(
            f"{column.name} has {size:,} categories, and the limit is {limit:,}. Store their codes in a feature group "
            f"and read them with a chained lookup, keep some with categories=, or use {smaller}Hash"
        )


def _count(what: str, given: Any, least: int, most: int) -> int:
    if type(count := to_python(given)) is not int or not least <= count <= most:
        raise InvalidInput(f"{what} is {given!r}; expected an integer from {least} to {most:,}")
    return count


def _numeric(column: Column, encoder: Encoder) -> Column:
    if column.kind == "string":
        raise InvalidInput(f"{type(encoder).__name__} takes a number, but {column.name} is a String")
    return column


def _categorical(column: Column, encoder: Encoder) -> Column:
    if column.kind == "float":
        raise InvalidInput(
            f"{type(encoder).__name__} takes strings, integers or booleans, but {column.sql} has fractions; use Buckets"
        )
    return column


def _finite(column: Column, number: float) -> float:
    if not math.isfinite(number):
        raise InvalidInput(f"the values of {column.name} are too large for this encoder")
    return number


def _float32(sql: str) -> str:
    return f"CAST({sql} AS Float32)"
