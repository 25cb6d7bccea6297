"""Converts keys from any supported container to one list per key column."""

import sys
import uuid
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

from ._imports import importing, prepare_conversions
from ._native import normalized_name
from .errors import InvalidInput

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAY_US = 86_400_000_000
_SCALARS = (int, str, bytes, bytearray, memoryview)
_NULL_MARKERS = (("pandas", "NA"), ("numpy.ma", "masked"))
_TO_PYTHON = ("tolist", "to_pylist", "to_list", "as_py")


def key_lists(keys: Any, wanted: Mapping[str, str]) -> list[list[Any]]:
    columns = keys if type(keys) is dict else _columns(keys, list(wanted))
    for name in wanted:
        if name not in columns:
            columns = {**columns, name: columns[_find(name, columns, wanted)]}
    if len(wanted) > 1:
        check_aligned(columns[name] for name in wanted)
    lists, rows = [], None
    for name in wanted:
        values = _plain(columns[name])
        if type(values) is list:
            if rows is not None and rows != len(values):
                raise InvalidInput(f"key column {name} has {len(values)} values, but the preceding columns have {rows}")
            rows = len(values)
        lists.append(values)
    for position, (name, kind) in enumerate(wanted.items()):
        if type(lists[position]) is not list:
            lists[position] = [lists[position]] * (1 if rows is None else rows)
        if kind in ("Date", "Timestamp"):
            lists[position] = [
                None if is_null(value) else _time(value, kind, name, row) for row, value in enumerate(lists[position])
            ]
    return lists


def has_names(keys: Any) -> bool:
    first = keys[0] if isinstance(keys, list) and keys else keys
    return isinstance(first, Mapping) or hasattr(keys, "columns")


def repeatable(keys: Any) -> Any:
    """Replaces iterators among the keys with lists, because a second attempt would find them empty."""
    if isinstance(keys, Mapping):
        return {name: repeatable(column) for name, column in keys.items()}
    return list(keys) if isinstance(keys, Iterator) else keys


def simple_keys(values: list[Any], kind: str) -> list[Any]:
    """Converts a key column whose values do not have the column's type. The extension calls it, and parses strings."""
    return [_simple(value, kind) for value in values]


def is_null(value: Any) -> bool:
    """Whether it is None, NaN, NaT, pandas' NA, masked or an Arrow null. Reads accept these as keys."""
    if isinstance(value, str | int | float | date) or is_a(value, "numpy", "generic"):
        return bool(value != value)
    if isinstance(value, Decimal):
        return value.is_nan()
    if is_a(value, "pyarrow", "Scalar"):
        return is_null(value.as_py())
    markers = (getattr(sys.modules.get(module), name, None) for module, name in _NULL_MARKERS)
    return value is None or any(value is marker for marker in markers)


def check_aligned(columns: Iterable[Any]) -> None:
    """Rejects Series with different indexes. Stoa pairs columns by position, whereas pandas pairs them by index."""
    indexes = [index for index in map(index_of, columns) if index is not None]
    if not all(index.equals(indexes[0]) for index in indexes[1:]):
        raise InvalidInput("the columns are Series with different indexes; pass a DataFrame or lists")


def is_a(value: object, module: str, name: str) -> bool:
    """Like `isinstance`, but does not import a library that the caller does not use."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def is_spark_frame(value: object) -> bool:
    return is_a(value, "pyspark.sql", "DataFrame")


def is_arrow_stream(value: object) -> bool:
    """Whether it yields Arrow batches that need not all be in memory."""
    in_memory = ("pandas", "DataFrame"), ("pandas", "Series"), ("polars", "DataFrame"), ("pyarrow", "Table")
    if not hasattr(value, "__arrow_c_stream__") or any(is_a(value, *kind) for kind in in_memory):
        return False
    return not hasattr(type(value), "__arrow_c_array__")


def is_integer(value: object) -> bool:
    """Whether the value's digits can serve as a String key. A float's cannot: 1.0 could mean "1" or "1.0"."""
    if isinstance(value, Decimal):
        return value.is_finite() and 0 <= int(value.as_tuple().exponent) < 76
    return isinstance(value, int) and not isinstance(value, bool)


def index_of(keys: Any) -> Any:
    if type(keys) is not dict and (is_a(keys, "pandas", "DataFrame") or is_a(keys, "pandas", "Series")):
        return keys.index
    return None


def microseconds(time: datetime) -> int:
    """Returns the microseconds since 1970. A time without a zone is UTC, as in loads."""
    return ((time if time.tzinfo else time.replace(tzinfo=UTC)) - _EPOCH) // timedelta(microseconds=1)


def _find(name: str, columns: Iterable[Any], wanted: Collection[str]) -> Any:
    """Finds the column that a write would match with `name`. Call it if no column has exactly that name."""
    alike = [column for column in columns if column not in wanted and normalized_name(column) == normalized_name(name)]
    if len(alike) != 1:
        raise InvalidInput(f"the keys have no column {name}; got {list(columns)}, expected {list(wanted)}")
    return alike[0]


def _columns(keys: Any, names: list[str]) -> Mapping[str, Any]:
    if type(keys) is list or (is_a(keys, "numpy", "ndarray") and keys.ndim and not keys.dtype.names):
        return _of_rows(_plain(keys), names)
    if isinstance(keys, Mapping):
        return keys
    if is_a(keys, "pandas", "MultiIndex") and any(keys.names):
        keys = keys.to_frame(index=False)
    if is_a(keys, "pandas", "DataFrame"):
        if twice := set(keys.columns[keys.columns.duplicated()]).intersection(names):
            raise InvalidInput(f"the keys have the column {twice.pop()} twice")
        return {name: keys.index.get_level_values(name) for name in keys.index.names if name} | dict(keys.items())
    if is_a(keys, "pandas", "Series") and all(name in keys.index for name in names):
        raise InvalidInput("the keys are a single frame row, so pandas coerced their types; pass frame.iloc[[row]]")
    if is_a(keys, "pandas", "Series") and keys.name not in names and set(names) <= set(keys.index.names):
        raise InvalidInput("ambiguous Series: its index has the key names; pass series.index or series.tolist()")
    if is_a(keys, "polars", "LazyFrame"):
        keys = keys.collect()
    if is_a(keys, "polars", "DataFrame"):
        return dict(keys.to_dict())
    if hasattr(keys, "column_names"):
        return {name: keys[name] for name in keys.column_names}
    if fields := getattr(getattr(keys, "dtype", None), "names", None):
        return {name: keys[name] for name in fields}
    if hasattr(keys, "__arrow_c_stream__") and not any(hasattr(keys, method) for method in _TO_PYTHON):
        with importing:
            import pyarrow as pa

        prepare_conversions()
        return _columns(pa.table(keys), names)
    rows = _plain(keys)
    return _of_rows(rows if type(rows) is list else [rows], names)


def _of_rows(rows: list[Any], names: list[str]) -> Mapping[str, Any]:
    if len(names) == 1 and not (rows and isinstance(rows[0], Mapping | tuple | list)):
        return {names[0]: rows}
    found = []
    for position, given in enumerate(rows):
        row = given._asdict() if hasattr(given, "_asdict") else given
        values = row
        if isinstance(row, Mapping):
            with suppress(InvalidInput):
                values = [row[name if name in row else _find(name, row, names)] for name in names]
        if not isinstance(values, tuple | list) or len(values) != len(names):
            raise InvalidInput(f"row {position} is {given!r}; expected one value for each of {names}")
        found.append(values)
    return {name: [values[position] for values in found] for position, name in enumerate(names)}


def _plain(values: Any) -> Any:
    """Returns a list, or a single value that applies to all rows."""
    if type(values) is list or isinstance(values, _SCALARS):
        return values
    if (is_a(values, "numpy", "ndarray") or is_a(values, "numpy", "datetime64")) and values.dtype.kind == "M":
        # Nanoseconds would become bare numbers.
        return values.astype("datetime64[us]").tolist()
    for method in _TO_PYTHON:
        if hasattr(values, method):
            return _exact(getattr(values, method)(), values)
    if isinstance(values, set | frozenset | Mapping):
        raise InvalidInput(f"keys cannot be a {type(values).__name__}; pass a list, which sets the result order")
    return list(values) if isinstance(values, Iterable) else values


def _exact(plain: Any, given: Any) -> Any:
    """Rejects float32 keys that are so large that rounding may have changed them."""
    numbers = plain if type(plain) is list else [plain]
    # A null in the first row says nothing about the type of the column.
    if numbers and type(numbers[0]) not in (int, str):
        kind = str(getattr(given, "dtype", getattr(given, "type", ""))).lower()
        if kind in ("float32", "float", "float[pyarrow]") and any(
            type(one) is float and abs(one) >= 2**24 for one in numbers
        ):
            raise InvalidInput("float32 keys are not exact at or above 16,777,216; use integers")
    return plain


def _simple(value: Any, kind: str) -> Any:
    """Converts a key as a write does. A value that cannot be a key is returned unchanged."""
    if isinstance(value, uuid.UUID):
        return value.bytes if kind == "Binary" else str(value) if kind == "String" else value
    if is_a(value, "numpy", "number") or is_a(value, "numpy", "bool_") or hasattr(value, "as_py"):
        return _simple(plain, kind) if type(plain := _plain(value)) is not type(value) else value
    if isinstance(value, bytes | bytearray | memoryview):
        with suppress(UnicodeDecodeError):
            return bytes(value).decode() if kind == "String" else bytes(value)
    elif kind == "String":
        return str(int(value)) if is_integer(value) else value
    elif kind == "Bool" or kind.startswith("Int"):
        if isinstance(value, Decimal) and value.is_finite() and -(2**63) <= value < 2**63 and value == int(value):
            value = int(value)
        if isinstance(value, int | float) and value in (0, 1):
            return bool(value) if kind == "Bool" else int(value)
    return value


def _time(given: Any, kind: str, name: str, row: int) -> int | str | float:
    """Returns days or microseconds since 1970, or else a string or float whose format and unit the extension infers."""
    value = _plain(given)
    if isinstance(value, str):
        # The extension may accept a string that Python rejects. Numeric strings go straight to the extension, because
        # Python would parse some Unix times as dates.
        with suppress(ValueError):
            if not value.replace(".", "").isdigit():
                return _time(datetime.fromisoformat(value.replace("Z", "+00:00")), kind, name, row)
        return value
    if isinstance(value, int) and not isinstance(value, bool):
        return str(value)
    if isinstance(value, float | Decimal) and value == value:
        return float(value)
    # The NaT of pandas is a datetime that differs from itself.
    if isinstance(value, date) and value == value:
        time = microseconds(value if isinstance(value, datetime) else datetime(value.year, value.month, value.day))
        if kind == "Timestamp":
            return time
        if time % _DAY_US == 0:
            return time // _DAY_US
    raise InvalidInput(f"row {row}, key column {name}: {given!r} is not a key of type {kind}")
