"""Converts frames to Arrow record batches. It keeps the values; the loader checks that they fit their features."""

from collections.abc import Callable, Collection, Mapping
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import chain
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

from ._columns import flattened, frame_columns, is_single
from ._encodings import plain_array
from ._json import document
from ._keys import key_type
from ._native import normalized_name, pack_numbers
from ._values import STRING_KEY, TIME_TYPES, is_a, item_type, plain, to_python
from .errors import InvalidInput

ARROW_ERRORS = (pa.ArrowException, ValueError, TypeError, OverflowError)
"""What pyarrow raises for values that it cannot convert."""

_ARROW_TIME_UNITS = [(unit, 1) for unit in ("D", "s", "ms", "us", "ns")]
_FAMILIES = [(int, float, Decimal, np.number), (list, np.ndarray), datetime, str]


def to_record_batch(
    frame: Any, types: Mapping[str, str], renamed: Mapping[str, str], keys: Collection[str] = ()
) -> pa.RecordBatch:
    """`types` has every column name that the feature group accepts, and `keys` the names of its key columns."""
    types = {**types, **{name: key_type(types[name]) for name in keys}}
    kind_of = column_lookup(types, renamed)
    columns = {}
    for name, values in frame_columns(frame, kind_of):
        if name in columns:
            raise InvalidInput(f"the frame has the column {name} twice")
        columns[name] = to_array(name, values, kind_of(name))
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


def to_array(name: str, values: Any, kind: str | None) -> Any:
    """A column as the loader reads it. `kind` is the type of its feature or key, or "any" if that is to be inferred."""
    if is_single(values):
        raise InvalidInput(f"column {name} is a {type(values).__name__}; expected a list with one value per row")
    if kind is None:
        # The loader rejects or ignores an unknown column by its name, so its values need no conversion.
        return pa.nulls(len(values))
    try:
        return plain_array(_array(values, kind))
    except ARROW_ERRORS as error:
        raise InvalidInput(f"column {name}: {error}") from None


def typed_column(values: Any) -> Any:
    """The column in a form whose own type pyarrow reads correctly, or None if it must be converted value by value."""
    if isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    if is_a(values, "polars", "Series"):
        # Arrow would get the addresses of Python objects, such as UUIDs, and has no integers of 128 bits.
        return None if any(name in str(values.dtype) for name in ("Object", "Int128")) else values.to_arrow()
    dtype = getattr(values, "dtype", None)
    if isinstance(dtype, pd.SparseDtype):
        return typed_column(pd.Series(np.asarray(values)))
    if not isinstance(dtype, np.dtype):
        return values if isinstance(dtype, pd.api.extensions.ExtensionDtype) else None
    # pyarrow would cut each string of NumPy at its first zero byte.
    if values.ndim != 1 or dtype.kind not in "biufmM" or not dtype.isnative:
        return None
    # It would also ignore the factor in a unit such as 10s.
    return values if dtype.kind != "M" or np.datetime_data(dtype) in _ARROW_TIME_UNITS else None


def _array(values: Any, kind: str) -> Any:
    # The most common columns first: the checks below would double the time of a one-row write.
    if type(values) is list and kind.startswith(("Int", "Float")) and (packed := pack_numbers(values)):
        if (are_ints := type(values[0]) is int) or kind.startswith("Float"):
            buffers = [None, pa.py_buffer(packed)]
            return pa.Array.from_buffers(pa.int64() if are_ints else pa.float64(), len(values), buffers, 0)
    elif type(values) is pd.Series and isinstance(values.dtype, np.dtype) and values.dtype.kind in "biuf":
        return _untyped_if_null(pa.array(values.values, from_pandas=True))
    dtype = getattr(values, "dtype", None)
    if isinstance(dtype, pd.CategoricalDtype):
        codes = pd.Categorical(values).codes
        return _array(dtype.categories, kind).take(pa.array(codes, mask=codes < 0))
    if isinstance(dtype, pd.PeriodDtype):
        raise ValueError("periods are not timestamps; convert them with to_timestamp()")
    if type(values) is not list and (column := typed_column(values := flattened(values, kind))) is not None:
        return column if isinstance(column, pa.Array | pa.ChunkedArray) else _untyped_if_null(pa.array(column))
    # The rows of a matrix stay arrays, which take less time and memory than lists.
    cells = values if type(values) is np.ndarray and values.ndim > 1 else to_python(values)
    if kind == "Json":
        return pa.array([_document(value, row) for row, value in enumerate(cells)], pa.large_string())
    if kind.startswith("Float") and isinstance(values, pd.Series | pd.Index):
        # In pandas, NaN is a missing value.
        kind = "any"
    return _of_objects([_object(value, kind) for value in cells], kind)


def _untyped_if_null(column: Any) -> Any:
    """Gives an all-null column the null type. pandas stores such a column as floats, whatever its intended type."""
    return pa.nulls(len(column)) if column.null_count == len(column) else column


def _document(value: Any, row: int) -> str | None:
    try:
        return document(value)
    except ValueError as error:
        raise ValueError(f"row {row}: {error}") from None


def _object(given: Any, kind: str) -> Any:
    if type(given) is str:
        return given
    # Numbers of NumPy keep their width, by which the loader judges their precision.
    if type(given) is np.ndarray and given.ndim == 1 and given.dtype.kind in "biuf":
        return given
    if isinstance(given, np.number) and given == given and kind != STRING_KEY:
        return given
    value = plain(given, kind)
    if kind == "String" and isinstance(value, date | Decimal):
        raise ValueError(f"{value!r} is not a string; convert the column to strings in the format that you want")
    if type(value) is list and item_type(kind) in TIME_TYPES:
        return [_object(item, item_type(kind)) for item in value]
    # pyarrow infers the type from the first value, so after a date it would drop the time of day from a datetime.
    if isinstance(value, datetime):
        return value.astimezone(UTC) if value.tzinfo else value.replace(tzinfo=UTC)
    return datetime(value.year, value.month, value.day, tzinfo=UTC) if isinstance(value, date) else value


def _of_objects(values: list[Any], kind: str) -> pa.Array:
    """Builds an array from Python objects, which must all be of one family.

    Otherwise pyarrow would read a number among datetimes as a time, and a string among lists as a list.
    """
    first: dict[object, int] = {}
    classes = {type(value): row for row, value in enumerate(values) if value is not None}
    for own, row in classes.items():
        first.setdefault(next((family for family in _FAMILIES if issubclass(own, family)), own), row)  # type: ignore[arg-type]
    if len(first) > 1:
        raise ValueError("cannot mix " + " and ".join(f"{values[row]!r:.40} (row {row})" for row in first.values()))
    if list in classes and item_type(kind) in TIME_TYPES:
        _of_objects(list(chain.from_iterable(items for items in values if items is not None)), item_type(kind))
    if Decimal in classes and len(classes) > 1:
        # pyarrow would choose the precision by the decimals alone, and refuse floats among them.
        values = [
            None if value is None else Decimal(str(int(value) if type(value) is bool else value)) for value in values
        ]
    return pa.array(values)
