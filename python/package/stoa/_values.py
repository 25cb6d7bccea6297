"""Converts the values of any library to Python objects. Every argument that holds data passes through here.

`plain` is the step that all calls share. Writes then pass the result to the loader as Arrow. Keys, inputs and
predictions go to the extension through `typed`, so that a service that only reads loads neither pandas nor pyarrow.
"""

import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from types import NoneType
from typing import Any
from uuid import UUID

import numpy as np

from .errors import InvalidInput

STRING_KEY = "String key"
"""The type of a String key column. Unlike a String feature, it also accepts integers."""
TIME_TYPES = ("Date", "Timestamp")

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND, _DAY_US = timedelta(microseconds=1), 86_400_000_000
_BUILT_IN = frozenset({NoneType, bool, int, float, str, bytes, list, date, datetime, Decimal, UUID})
_TO_PYTHON = ("tolist", "to_pylist", "to_list", "as_py")
_FLOAT32_NAMES = ("float32", "float", "float[pyarrow]")
_PLAIN_ITEMS = frozenset({int, float, str})


def to_python(given: Any, kind: str = "") -> Any:
    """Converts a column or array to a list, whose items may need converting too, and a scalar to a Python object.

    Masked values, NA and NaT become None. Pass the target type as `kind` to refuse floats that are too coarse for it.
    """
    if type(given) in _BUILT_IN:
        return given
    if isinstance(given, (np.ndarray, np.generic)):
        if (own := given.dtype.kind) in "Mm":
            return _of_times(given)
        return _exact(given.tolist(), given, kind) if own == "f" else given.tolist()
    if isinstance(given, (bytearray, memoryview)):
        return bytes(given)
    for method in _TO_PYTHON:
        if hasattr(given, method):
            return _exact(getattr(given, method)(), given, kind)
    if (pandas := sys.modules.get("pandas")) and any(given is getattr(pandas, name, None) for name in ("NA", "NaT")):
        return None
    # Sets have no order, and a frame iterates over the names of its columns.
    is_ordered = isinstance(given, Iterable) and not isinstance(given, (str, bytes, int, Mapping, set, frozenset))
    return list(given) if is_ordered and not hasattr(given, "columns") else given


def plain(given: Any, kind: str) -> Any:
    """One value for a column of the type `kind`, as built-in objects throughout. Only floats keep NaN."""
    if type(value := to_python(given, kind)) is str:
        return value
    if isinstance(value, (list, set, frozenset)):
        if type(value) is list and _PLAIN_ITEMS.issuperset(map(type, value)):
            return value
        item_kind = item_type(kind)
        return [plain(item, item_kind) for item in value]
    if isinstance(value, UUID):
        return value.bytes if kind == "Binary" else value if kind.startswith(("Int", "Float")) else str(value)
    if kind == STRING_KEY and _is_integer(value):
        return str(int(value))
    if isinstance(value, float):
        return value if value == value or kind.startswith("Float") else None
    return None if isinstance(value, Decimal) and value.is_nan() else value


def typed(given: Any, kind: str) -> Any:
    """`plain`, converted to the type as the loader would. What does not fit is left for the extension to refuse.

    Times become days or microseconds since 1970, or else a string or float whose format and unit the extension infers.
    """
    if (value := plain(given, kind)) is None:
        return None
    if kind in TIME_TYPES:
        return _time(value, kind)
    if type(value) is list:
        return value if "Float" in kind else [typed(item, item_type(kind)) for item in value]
    if isinstance(value, bytes) and kind.startswith("String"):
        with suppress(UnicodeDecodeError):
            return value.decode()
    elif isinstance(value, (int, float, Decimal)):
        return _number(value, kind)
    return value


def is_null(given: Any) -> bool:
    """Whether it is None, NaN, NaT, pandas' NA, masked or an Arrow null."""
    value = to_python(given)
    return value is None or (
        value.is_nan() if isinstance(value, Decimal) else isinstance(value, float) and value != value
    )


def item_type(kind: str) -> str:
    """The type of an array's items. Where the type is not known, they keep NaN, as floats do."""
    return kind[6:-1] if kind.startswith("Array<") else "Float32"


def microseconds(time: datetime) -> int:
    """Returns the microseconds since 1970. A time without a zone is UTC, as in loads."""
    return ((time if time.tzinfo else time.replace(tzinfo=UTC)) - _EPOCH) // _MICROSECOND


def is_a(value: object, module: str, name: str) -> bool:
    """Like `isinstance`, but does not import a library that the caller does not use."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def _of_times(times: Any) -> Any:
    """`tolist` returns bare numbers for nanoseconds, and for times that Python cannot represent."""
    values = times.astype(f"{times.dtype.kind}8[us]").tolist()
    if int in map(type, values if type(values) is list else [values]):
        raise InvalidInput("a time is not in the years 1 to 9999")
    return values


def _exact(converted: Any, given: Any, kind: str) -> Any:
    """Refuses float32 values that are so large that rounding may have changed the integer that they stand for."""
    if "Int" in kind or "Date" in kind or "Timestamp" in kind:
        numbers = converted if type(converted) is list else [converted]
        # A null in the first row says nothing about the type of the column.
        may_be_float = numbers and type(numbers[0]) not in (int, str)
        if may_be_float and str(getattr(given, "dtype", getattr(given, "type", ""))).lower() in _FLOAT32_NAMES:
            _check_float32(numbers)
    return converted


def _check_float32(numbers: list[Any]) -> None:
    if any(type(number) is float and abs(number) >= 2**24 for number in numbers):
        raise InvalidInput("float32 values are not exact at or above 16,777,216; use integers")


def _is_integer(value: object) -> bool:
    """Whether the value's digits can serve as a String key. A float's cannot: 1.0 could mean "1" or "1.0"."""
    if isinstance(value, Decimal):
        return value.is_finite() and 0 <= int(value.as_tuple().exponent) < 76
    return isinstance(value, int) and not isinstance(value, bool)


def _number(value: int | float | Decimal, kind: str) -> Any:
    if kind == "Bool":
        return bool(value) if value in (0, 1) else value
    if kind.startswith("Int") and not isinstance(value, float):
        return int(value) if -(2**63) <= value < 2**63 and value == int(value) else value
    if kind.startswith("Decimal") and not isinstance(value, bool):
        digits = f"{Decimal(str(value)):f}"
        return digits.rstrip("0").rstrip(".") if "." in digits else digits
    return value


def _time(value: Any, kind: str) -> Any:
    if isinstance(value, str):
        # The extension may accept a string that Python rejects. Numeric strings go straight to the extension, because
        # Python would parse some Unix times as dates.
        with suppress(ValueError):
            if not value.replace(".", "").isdigit():
                return _time(datetime.fromisoformat(value), kind)
    elif isinstance(value, date):
        time = microseconds(value if isinstance(value, datetime) else datetime(value.year, value.month, value.day))
        return time if kind == "Timestamp" else value if time % _DAY_US else time // _DAY_US
    return str(value) if isinstance(value, int) else float(value) if isinstance(value, Decimal) else value
