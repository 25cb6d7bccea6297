"""Converts frames to Arrow record batches. It keeps the values; the loader checks that they fit their features."""

import math
import uuid
from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

from ._encodings import plain_array
from ._json import to_json
from ._keys import check_aligned, is_a, is_integer
from ._native import normalized_name, pack_numbers
from .errors import InvalidInput

# The type of a String key column. Unlike a String feature, it also accepts integers.
_STRING_KEY = "String key"


def to_record_batch(
    frame: Any, types: Mapping[str, str], renamed: Mapping[str, str], keys: Collection[str] = ()
) -> pa.RecordBatch:
    """`types` has every column name that the feature group accepts, and `keys` the names of its key columns."""
    types = {**types, **{name: _STRING_KEY for name in keys if types[name] == "String"}}
    kind_of = column_lookup(types, renamed)
    columns = {}
    for name, values in _columns(frame, kind_of):
        if name in columns:
            raise InvalidInput(f"the frame has the column {name} twice")
        columns[name] = _column(name, values, kind_of(name))
    lengths = {len(column): name for name, column in columns.items()}
    if len(lengths) > 1:
        found = ", ".join(f"{name} has {rows}" for rows, name in lengths.items())
        raise InvalidInput(f"the columns differ in length: {found}")
    return pa.RecordBatch.from_arrays(list(columns.values()), list(columns))


def column_lookup(types: Mapping[str, str], renamed: Mapping[str, str]) -> Callable[[str], str | None]:
    """Finds the entry of `types` for a column of a frame, matching names as the loader does."""
    loose: dict[str, str] = {}
    mapped = {normalized_name(name): to for name, to in renamed.items()}

    def kind_of(name: str) -> str | None:
        to = (renamed.get(name) or mapped.get(normalized_name(name), name)) if renamed else name
        if to not in types and not loose:
            loose.update({normalized_name(known): kind for known, kind in types.items()})
        return types.get(to) or loose.get(normalized_name(to))

    return kind_of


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
    if is_a(frame, "polars", "DataFrame"):
        return [(column.name, column) for column in frame.get_columns()]
    table = pa.table(frame)
    return zip(table.column_names, table.columns, strict=True)


def _column(name: str, values: Any, kind: str | None) -> Any:
    if isinstance(values, (str, bytes, Mapping, set)) or not hasattr(values, "__len__"):
        raise InvalidInput(f"column {name} is a {type(values).__name__}; expected a list with one value per row")
    if kind is None:
        # The loader rejects or ignores an unknown column by its name, so its values need no conversion.
        return pa.nulls(len(values))
    try:
        return plain_array(_array(values, kind))
    except (pa.ArrowException, ValueError, TypeError, OverflowError) as error:
        raise InvalidInput(f"column {name}: {error}") from None


def _array(values: Any, kind: str) -> Any:
    if isinstance(values, (pa.Array, pa.ChunkedArray)):
        return values
    # The most common columns first: the checks below would double the time of a one-row write.
    if type(values) is list and kind.startswith(("Int", "Float")) and (packed := pack_numbers(values)):
        if (are_ints := type(values[0]) is int) or kind.startswith("Float"):
            buffers = [None, pa.py_buffer(packed)]
            return pa.Array.from_buffers(pa.int64() if are_ints else pa.float64(), len(values), buffers, 0)
    elif type(values) is pd.Series and isinstance(values.dtype, np.dtype) and values.dtype.kind in "biuf":
        return _untyped_if_null(pa.array(values.values, from_pandas=True))
    if is_a(values, "polars", "Series"):
        # Arrow would get the addresses of Python objects, such as UUIDs, and has no integers of 128 bits.
        if str(values.dtype) not in ("Object", "Int128", "UInt128"):
            return values.to_arrow()
        values = values.to_list()
    dtype = getattr(values, "dtype", None)
    if isinstance(dtype, pd.CategoricalDtype):
        codes = pd.Categorical(values).codes
        return _array(dtype.categories, kind).take(pa.array(codes, mask=codes < 0))
    if isinstance(dtype, pd.PeriodDtype):
        raise ValueError("periods are not timestamps; convert them with to_timestamp()")
    if isinstance(dtype, pd.SparseDtype):
        values = pd.Series(np.asarray(values))
    if isinstance(dtype, np.dtype) and dtype.kind in "SU":
        # pyarrow would cut each value at its first zero byte.
        values = values.tolist()
    if isinstance(values, pd.Series | pd.Index | np.ndarray) and values.ndim == 1 and values.dtype != object:
        return _untyped_if_null(pa.array(values))
    if kind == "Json":
        return pa.array([_document(value, row) for row, value in enumerate(values)], pa.large_string())
    keeps_nan = kind.startswith("Float") and not isinstance(values, pd.Series | pd.Index)
    return _of_objects([value if keeps_nan and isinstance(value, float) else _object(value, kind) for value in values])


def _untyped_if_null(column: Any) -> Any:
    """Gives an all-null column the null type. pandas stores such a column as floats, whatever its intended type."""
    return pa.nulls(len(column)) if column.null_count == len(column) else column


def _document(value: Any, row: int) -> str | None:
    """Returns the JSON text of a value. Strings and UTF-8 bytes are taken to be JSON already."""
    try:
        if isinstance(value, str):
            return value
        if isinstance(value, bytes | bytearray | memoryview):
            return bytes(value).decode()
        return None if (text := to_json(value)) == "null" else text
    except ValueError as error:
        raise ValueError(f"row {row}: {error}") from None


def _object(value: Any, kind: str) -> Any:
    if type(value) is str:
        return value
    if kind == _STRING_KEY and (is_integer(value) or isinstance(value, np.integer)):
        return str(int(value))
    if type(value) is int:
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, np.datetime64):
        value = pd.Timestamp(value)
    if value is pd.NA or value is pd.NaT or (isinstance(value, float | np.floating | Decimal) and math.isnan(value)):
        return None
    if kind == "String" and isinstance(value, date | Decimal):
        raise ValueError(f"{value!r} is not a string; convert the column to strings in the format that you want")
    # pyarrow infers the type from the first value, so after a date it would drop the time of day from a datetime.
    if isinstance(value, datetime):
        return value.astimezone(UTC) if value.tzinfo else value.replace(tzinfo=UTC)
    if isinstance(value, date):
        return datetime(value.year, value.month, value.day, tzinfo=UTC)
    if isinstance(value, uuid.UUID):
        return value.bytes if kind == "Binary" else str(value)
    return value.item() if isinstance(value, np.bool_ | np.str_) else value


def _of_objects(values: list[Any]) -> pa.Array:
    """Builds an array from Python objects, which must all be of one kind.

    Otherwise pyarrow would read a number among datetimes as a time, and a string among lists as a list.
    """
    families = [(int, float, Decimal, np.number), (list, tuple, np.ndarray), datetime, str]
    first: dict[object, int] = {}
    kinds = {type(value): row for row, value in enumerate(values) if value is not None}
    for kind, row in kinds.items():
        first.setdefault(next((family for family in families if issubclass(kind, family)), kind), row)  # type: ignore[arg-type]
    if len(first) > 1:
        raise ValueError("cannot mix " + " and ".join(f"{values[row]!r:.40} (row {row})" for row in first.values()))
    if Decimal in kinds and int in kinds:
        # pyarrow would choose the precision by the decimals alone.
        values = [Decimal(value) if type(value) is int else value for value in values]
    return pa.array(values)
