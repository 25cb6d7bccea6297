"""Frames as Arrow tables. Values stay what they are: whether they fit their features is for the load to say."""

import json
import math
import re
import uuid
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime, timezone
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

from ._keys import check_aligned, is_a
from .errors import InvalidInput


def to_table(frame: Any, types: Mapping[str, str], renamed: Mapping[str, str]) -> pa.Table:
    """`types` has all names that the group knows."""
    loose = {_loosely(name): kind for name, kind in types.items()}
    mapped = {_loosely(str(name)): to for name, to in renamed.items()}

    def kind_of(name: str) -> str | None:
        to = renamed.get(name) or mapped.get(_loosely(name), name)
        return types.get(to) or loose.get(_loosely(to))

    columns = {}
    for name, values in _columns(frame, kind_of):
        if name in columns:
            raise InvalidInput(f"the frame has the column {name} twice")
        columns[name] = _column(name, values, kind_of(name))
    try:
        return pa.table(columns)
    except pa.ArrowException as error:
        raise InvalidInput(f"cannot convert the frame to a table: {error}") from None


def _loosely(name: str) -> str:
    return re.sub(r"[\s_-]+", "_", name.lower()).strip("_")


def _columns(frame: Any, kind_of: Callable[[str], str | None]) -> Iterable[tuple[str, Any]]:
    if isinstance(frame, pd.Series):
        frame = frame.to_frame()
    if isinstance(frame, pd.DataFrame):
        levels = [name for name in frame.index.names if name and name not in frame and kind_of(str(name))]
        index = [(name, frame.index.get_level_values(name)) for name in levels]
        return [(str(name), values) for name, values in [*index, *frame.items()]]
    if isinstance(frame, Mapping):
        check_aligned(frame.values())
        return [(str(name), values) for name, values in frame.items()]
    if isinstance(frame, list | tuple) and all(isinstance(row, Mapping) for row in frame):
        names = dict.fromkeys(name for row in frame for name in row)
        return [(str(name), [row.get(name) for row in frame]) for name in names]
    if is_a(frame, "polars", "LazyFrame"):
        frame = frame.collect()
    if not hasattr(frame, "__arrow_c_stream__"):
        raise InvalidInput(f"expected a pandas, polars or Arrow frame or a dict of columns, got {type(frame).__name__}")
    table = frame.to_arrow() if is_a(frame, "polars", "DataFrame") else pa.table(frame)
    return zip(table.column_names, table.columns, strict=True)


def _column(name: str, values: Any, kind: str | None) -> Any:
    if isinstance(values, str | bytes | Mapping | set) or not hasattr(values, "__len__"):
        raise InvalidInput(f"column {name} is a {type(values).__name__}; expected a list with one value per row")
    if kind is None:
        # The load refuses it or passes it over by its name, whatever it holds.
        return pa.nulls(len(values))
    try:
        column = _array(values, kind)
        return column.cast(column.type.value_type) if pa.types.is_dictionary(column.type) else column
    except (pa.ArrowException, ValueError, TypeError, OverflowError) as error:
        raise InvalidInput(f"column {name}: {error}") from None


def _array(values: Any, kind: str) -> Any:
    if isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    dtype = getattr(values, "dtype", None)
    if isinstance(dtype, pd.CategoricalDtype):
        codes = pd.Categorical(values).codes
        return _array(dtype.categories, kind).take(pa.array(codes, mask=codes < 0))
    if isinstance(dtype, pd.PeriodDtype):
        raise ValueError("periods are not timestamps; convert them with to_timestamp()")
    if isinstance(dtype, pd.SparseDtype):
        values = pd.Series(np.asarray(values))
    if isinstance(values, pd.Series | pd.Index | np.ndarray) and values.ndim == 1 and values.dtype != object:
        column = pa.array(values)
        # pandas makes floats of a column without any value, whatever it was meant for.
        return pa.nulls(len(column)) if column.null_count == len(column) else column
    keeps_nan = kind.startswith("Float") and not isinstance(values, pd.Series | pd.Index)
    return _of_objects([value if keeps_nan and isinstance(value, float) else _object(value, kind) for value in values])


def _object(value: Any, kind: str) -> Any:
    if type(value) in (str, int):
        return value
    if isinstance(value, np.datetime64):
        value = pd.Timestamp(value)
    if value is pd.NA or value is pd.NaT or (isinstance(value, float | np.floating | Decimal) and math.isnan(value)):
        return None
    if kind == "Json" and isinstance(value, dict | list):
        return json.dumps(value, allow_nan=False, ensure_ascii=False)
    # pyarrow goes by the first value: behind a date it would cut the hours off a time.
    if isinstance(value, datetime):
        return value.astimezone(timezone.utc) if value.tzinfo else value.replace(tzinfo=timezone.utc)
    if isinstance(value, date):
        return datetime(value.year, value.month, value.day, tzinfo=timezone.utc)
    if isinstance(value, uuid.UUID):
        return value.bytes if kind == "Binary" else str(value)
    return value.item() if isinstance(value, np.bool_ | np.str_) else value


def _of_objects(values: list[Any]) -> pa.Array:
    """Of one family, since pyarrow would take a number among times for a time, and a text among lists for a list."""
    families = [(int, float, Decimal, np.number), (list, tuple, np.ndarray), datetime, str]
    first: dict[object, int] = {}
    for kind, row in {type(value): row for row, value in enumerate(values) if value is not None}.items():
        first.setdefault(next((family for family in families if issubclass(kind, family)), kind), row)  # type: ignore[arg-type]
    if len(first) > 1:
        raise ValueError("cannot mix " + " and ".join(f"{values[row]!r:.40} (row {row})" for row in first.values()))
    return pa.array(values)
