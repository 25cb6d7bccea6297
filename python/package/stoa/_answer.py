"""The result of a read, and its conversions to Arrow, pandas, polars, NumPy and dicts."""

from __future__ import annotations

import math
from collections.abc import Sequence
from enum import Enum
from html import escape
from typing import TYPE_CHECKING, Any

import numpy as np

from . import _native
from ._imports import importing, prepare_conversions
from ._terminal import escape_text
from .errors import InvalidInput

if TYPE_CHECKING:
    from datetime import datetime, timedelta

    import pandas as pd
    import polars as pl
    import pyarrow as pa
    from numpy.typing import DTypeLike, NDArray

_ROWS_SHOWN = 10


class Status(str, Enum):  # noqa: UP042 (the bases are part of the released API)
    """The status of a value. Compares equal to its string form."""

    PRESENT = "present"
    NULL = "null"
    NOT_FOUND = "not_found"
    EXPIRED = "expired"
    STALE = "stale"
    UNAVAILABLE = "unavailable"

    def __str__(self) -> str:
        return self.value


class Answer:
    """The result of a read: the features in view order, with one row per requested key.

    With `details=True`, each column NAME of a table is followed by NAME.status, NAME.event_time and NAME.age.
    """

    __slots__ = ("_found", "_index", "_key_index", "_name", "_table")

    def __init__(self, name: str, found: _native.Answer, index: Any, key_index: Any = None) -> None:
        # Only a frame or Series of keys gives the result its `index`. The Series in a dict give just `key_index`.
        self._name, self._found, self._index, self._key_index = name, found, index, key_index
        self._table: pa.Table | None = None

    @property
    def columns(self) -> list[str]:
        """The names of the features."""
        return [name for name, _ in self._found.columns()]

    @property
    def is_complete(self) -> bool:
        """Whether no value is `unavailable`."""
        return self._found.failure() is None

    def to_arrow(self, *, details: bool = False) -> pa.Table:
        """Returns an Arrow table that shares memory with this result."""
        with importing:
            from . import _arrow

        if self._table is None:
            self._table = _arrow.table(self._found)
        if not details:
            return self._table
        statuses = {name: [status.value for status in self.status(name)] for name in self.columns}
        return _arrow.with_details(self._table, self._found, statuses)

    def to_pandas(self, *, details: bool = False) -> pd.DataFrame:
        """Returns a DataFrame with nullable integers and booleans. Keys from pandas keep their index."""
        frame = pandas_of(self.to_arrow(details=details))
        if self._index is not None:
            frame.index = self._index
        return frame

    def to_polars(self, *, details: bool = False) -> pl.DataFrame:
        """Returns a polars DataFrame. Requires the polars package."""
        return polars_of(self.to_arrow(details=details))

    def to_dict(self, *, details: bool = False) -> dict[str, list[Any]]:
        """Returns one list per feature, with None for missing values."""
        table = self.to_arrow(details=details)
        try:
            return dict(table.to_pydict())
        except OverflowError:
            with importing:
                from ._dates import clamped

            return dict(clamped(table).to_pydict())

    def to_numpy(
        self, columns: Sequence[str] | None = None, *, dtype: DTypeLike | None = None, missing: float = math.nan
    ) -> NDArray[Any]:
        """Returns a matrix with missing values set to `missing`. A FixedArray expands to one column per item.

        `dtype` defaults to float32, the fastest, if it represents all the feature types exactly, otherwise to float64.
        """
        positions = None if columns is None else self._positions([columns] if isinstance(columns, str) else columns)
        is_narrow = self._found.is_narrow(positions) if dtype is None else np.dtype(dtype) == np.float32
        if is_narrow and (matrix := self._found.matrix(positions, missing)) is not None:
            return matrix
        with importing:
            from . import _arrow

        if dtype is None:
            dtype = np.float32 if is_narrow else np.float64
        return _arrow.matrix(
            self.to_arrow() if positions is None else self.to_arrow().select(positions), dtype, missing
        )

    def status(self, column: str) -> list[Status]:
        """Returns the status of each value of a feature."""
        of_rows, statuses = self._found.statuses(self._group(column)), list(Status)
        nulls = self.to_arrow()[column].is_null().to_pylist()
        return [statuses[of_row or is_null] for of_row, is_null in zip(of_rows, nulls, strict=True)]

    def event_time(self, column: str) -> list[datetime | None]:
        """Returns the latest event time of each row in the feature group that contains this feature."""
        with importing:
            import pyarrow as pa

        prepare_conversions()
        return list(pa.array(self._found.event_times(self._group(column)), pa.timestamp("us", "UTC")).to_pylist())

    def age(self, column: str) -> list[timedelta | None]:
        """Returns the maximum staleness of the replica that served each value, or None if unknown."""
        with importing:
            import pyarrow as pa

        prepare_conversions()
        return list(pa.array(self._found.ages(self._group(column)), pa.duration("us")).to_pylist())

    def __len__(self) -> int:
        return self._found.rows()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self.to_arrow().__arrow_c_stream__(requested_schema)

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> NDArray[Any]:
        return self.to_numpy(dtype=dtype)

    def __reduce__(self) -> str:
        raise TypeError("cannot pickle an Answer; convert it with to_arrow(), to_pandas() or to_numpy()")

    def __repr__(self) -> str:
        return f"{self._name}: {len(self):,} rows\n{escape_text(self._shown())}"

    def _repr_html_(self) -> str:
        return f"<p>{escape(self._name)}: {len(self):,} rows</p>{self._shown()._repr_html_()}"

    def _shown(self) -> pd.DataFrame:
        with importing:
            import pandas as pd

            from ._dates import clamped

        def cell(value: object, status: Status) -> str:
            return str(value) if status is Status.PRESENT else f"({status})" if value is None else f"{value} ({status})"

        first = clamped(self.to_arrow().slice(0, _ROWS_SHOWN)).to_pydict()
        return pd.DataFrame(
            {name: list(map(cell, values, self.status(name), strict=False)) for name, values in first.items()}
        )

    def _group(self, column: str) -> int:
        return self._found.columns()[self._positions([column])[0]][1]

    def _positions(self, names: Sequence[str]) -> list[int]:
        positions = {name: position for position, name in enumerate(self.columns)}
        try:
            return [positions[name] for name in names]
        except KeyError as name:
            raise InvalidInput(f"{self._name} has no feature {name}; available: {', '.join(positions)}") from None


def polars_of(table: pa.Table) -> pl.DataFrame:
    """Converts by column. For a whole table, polars uses its thread pool, which hangs in a forked child."""
    with importing:
        import polars as pl

    return pl.DataFrame(list(map(pl.Series, table.column_names, table.columns, strict=True)))


def pandas_of(table: pa.Table) -> pd.DataFrame:
    """Converts with nullable integers and booleans, so that a column's type does not depend on its values."""
    with importing:
        import pandas as pd

        from ._dates import clamped

    types = {"bool": pd.BooleanDtype(), "int8": pd.Int8Dtype(), "int16": pd.Int16Dtype()}
    types |= {"int32": pd.Int32Dtype(), "int64": pd.Int64Dtype()}
    return clamped(table).to_pandas(types_mapper=lambda kind: types.get(str(kind)))
