"""A training set that DuckDB has joined, and its output formats."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from html import escape
from itertools import chain
from typing import TYPE_CHECKING, Any

import numpy as np
import pandas as pd
import pyarrow as pa
from numpy.typing import DTypeLike, NDArray

from ..._answer import pandas_of, polars_of
from ..._arrow import matrix, type_of
from ..._progress import Progress
from ...errors import InvalidInput
from .._engines.duckdb import DuckDB
from .._engines.engine import bytes_of
from . import statistics as statistics_module
from .export import write_parquet
from .join import Joined, TrainingReport, features_of
from .labels import Labels
from .on_demand import outputs_of

if TYPE_CHECKING:
    import polars as pl

_BATCH_BYTES = 32 << 20
_BATCH_ROWS_MAX = 1 << 18
_ROWS_SHOWN = 10


class TrainingSet:
    """One row per label, in order: the label's columns, then the view's features.

    The rows are in memory up to the memory limit, and beyond that in a temporary directory, until this is garbage
    collected. `name` is None unless the set is saved.
    """

    _erased_groups: Sequence[str] = ()
    """The feature groups in which erasures have changed its rows since it was saved."""

    def __init__(
        self,
        engine: DuckDB,
        view: Mapping[str, Any],
        labels: Labels,
        joined: Joined,
        with_keys: str,
        name: str | None,
        on_export: Callable[[str], None] | None,
    ) -> None:
        self._engine, self._view, self._labels, self._joined = engine, view, labels, joined
        self._with_keys, self._on_export = with_keys, on_export
        self._types = {name: feature.declared_type for name, feature in features_of(view).items()}
        self._types |= {name: type_of(kind) for name, kind in outputs_of(view).items()}
        self.name = name
        self.view: str = view["name"]
        self.report: TrainingReport = joined.report

    def to_arrow(self) -> pa.Table:
        """Returns an Arrow table. Of a pandas index, only named levels become columns."""
        return pa.concat_tables(self._parts())

    def to_pandas(self) -> pd.DataFrame:
        """Returns a DataFrame whose features have the types of `Answer.to_pandas`. Labels keep their index."""
        frame, features = self._labels.to_pandas(), pandas_of(pa.concat_tables(self._features()))
        whole = pd.concat([frame.reset_index(drop=True), features], axis=1)
        whole.index = frame.index
        return whole

    def to_polars(self) -> pl.DataFrame:
        """Returns a polars DataFrame. Requires the polars package."""
        return polars_of(self.to_arrow())

    def to_numpy(
        self, columns: Sequence[str] | None = None, *, dtype: DTypeLike | None = None, missing: float = math.nan
    ) -> NDArray[Any]:
        """Returns the matrix that `Answer.to_numpy` gives for these features. It has none of the labels' columns."""
        types = {name: self._types[name] for name in self._joined.columns}
        return feature_matrix(self.view, types, self._features(), columns, dtype, missing)

    def to_parquet(self, path: str | os.PathLike[str], *, progress: Progress = True) -> None:
        """Writes or replaces one Parquet file, local or `s3://BUCKET/KEY`, atomically and in bounded memory.

        The cluster records the path, so that `stoa forget` can name the copies that may hold a person's values.
        """
        write_parquet(self._parts(), path, len(self), self._on_export, progress, self._labels.pandas_columns())

    def statistics(self) -> pd.DataFrame:
        """Returns one row of statistics per feature."""
        with self._engine.connection.cursor() as cursor:
            return statistics_module.describe(cursor.sql(self._with_keys), self._view)

    def __len__(self) -> int:
        return self.report.rows

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        parts = self._parts()
        first = next(parts)
        batches = (batch for part in chain([first], parts) for batch in part.to_batches())
        return pa.RecordBatchReader.from_batches(first.schema, batches).__arrow_c_stream__(requested_schema)

    def __reduce__(self) -> str:
        raise TypeError("cannot pickle a TrainingSet; convert it with to_arrow() or to_pandas(), or give it a name")

    def __repr__(self) -> str:
        return f"{self.name or 'training set'} of {self.view}: {self.report}"

    def _repr_html_(self) -> str:
        shown = pandas_of(next(self._parts()).slice(0, _ROWS_SHOWN))
        return f"<pre>{escape(repr(self))}</pre>{shown._repr_html_()}"

    def _features(self) -> Iterator[pa.Table]:
        """There is at least one part."""
        names = self._joined.columns
        query = f"SELECT {', '.join(map(self._engine.quote, names))} FROM {self._joined.relation}"
        for part in self._engine.read(query, batch_rows(self._types.values())):
            yield pa.table([_cast(part[name], self._types.get(name, part[name].type)) for name in names], names)

    def _parts(self) -> Iterator[pa.Table]:
        labels = self._labels.parts()
        pending = next(labels)
        for features in self._features():
            while len(pending) < len(features):
                pending = pa.concat_tables([pending, next(labels)])
            own, pending = pending.slice(0, len(features)), pending.slice(len(features))
            yield pa.table([*own.columns, *features.columns], [*own.column_names, *features.column_names])


def batch_rows(types: Iterable[pa.DataType]) -> int:
    return min(max(_BATCH_BYTES // sum(map(bytes_of, types)), 1), _BATCH_ROWS_MAX)


def _cast(column: pa.ChunkedArray, kind: pa.DataType) -> pa.Array | pa.ChunkedArray:
    # pyarrow can crash when it casts lists without any item to a fixed size.
    return pa.nulls(len(column), kind) if column.null_count == len(column) else column.cast(kind)


def feature_matrix(
    view: str,
    types: Mapping[str, pa.DataType],
    parts: Iterable[pa.Table],
    columns: Sequence[str] | None,
    dtype: DTypeLike | None,
    missing: float,
) -> NDArray[Any]:
    """`to_numpy` of rows that have the features of `types`."""
    names = list(types) if columns is None else [columns] if isinstance(columns, str) else list(columns)
    if unknown := [name for name in names if name not in types]:
        raise InvalidInput(f"{view} has no feature {unknown[0]}; available: {', '.join(types)}")
    if dtype is None:
        dtype = np.float32 if all(_fits_float32(types[name]) for name in names) else np.float64
    return np.concatenate([matrix(part.select(names), dtype, missing) for part in parts])


def _fits_float32(kind: pa.DataType) -> bool:
    return kind in (pa.bool_(), pa.int8(), pa.int16(), pa.float32()) or pa.types.is_fixed_size_list(kind)
