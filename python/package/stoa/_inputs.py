"""Request inputs of on-demand features. Reads and training sets convert them with the same code."""

import sys
from collections.abc import Iterable, Mapping
from datetime import date, datetime
from decimal import Decimal
from typing import Any

from . import _keys
from .errors import InvalidInput


def request_inputs(given: Any, wanted: Mapping[str, str], keys: Any) -> list[list[Any]]:
    """One list per input, with a value for each row or a single value for all rows."""
    columns = {} if given is None else _keys._columns(given, list(wanted))
    if columns and not wanted:
        raise InvalidInput("the view takes no inputs")
    if missing := [name for name in wanted if name not in columns]:
        raise InvalidInput(f"input {missing[0]} is missing; pass inputs= with {', '.join(wanted)}")
    lists, per_row = [], []
    for name, kind in wanted.items():
        values = to_python(columns[name])
        is_single = type(values) is not list or (
            kind.startswith("FixedArray") and _is_one_array(kind, columns[name], values)
        )
        # The column of a table has a value per row, which can be an array as JSON text.
        if kind.startswith("Array") and not is_single and isinstance(given, Mapping):
            is_single = _is_flat(values)
        lists.append(input_values(name, kind, [values] if is_single else values))
        if len(lists[-1]) > 1 and _keys.is_a(columns[name], "pandas", "Series"):
            per_row.append(columns[name])
    if per_row:
        _keys.check_aligned([*per_row, *(keys.values() if isinstance(keys, Mapping) else [keys])])
    return lists


def input_values(name: str, kind: str, values: Iterable[Any]) -> list[Any]:
    """Converts values for the extension: missing ones to None, and times to days or microseconds."""
    plain = [None if _is_missing(value) else value for value in map(to_python, values)]
    if kind.startswith("Array"):
        return [_items(name, kind[6:-1], value) if type(value) is list else value for value in plain]
    if kind in ("Date", "Timestamp"):
        return [None if value is None else _time(name, kind, value) for value in plain]
    if kind.startswith("Int"):
        return [int(value) if isinstance(value, Decimal) and _keys.is_integer(value) else value for value in plain]
    if kind == "Bool":
        return [bool(value) if value in (0, 1) else value for value in plain]
    return plain


def to_python(value: Any) -> Any:
    """Converts a column of any library to a list, and a scalar to a Python object."""
    if value is None or type(value) in (float, int, str, list, datetime):
        return value
    if _keys.is_a(value, "numpy", "ndarray") or _keys.is_a(value, "numpy", "datetime64"):
        # Nanoseconds would become bare numbers.
        return (value.astype("datetime64[us]") if value.dtype.kind == "M" else value).tolist()
    for method in _keys._TO_PYTHON:
        if hasattr(value, method):
            return getattr(value, method)()
    return list(value) if isinstance(value, tuple | range) else value


def _is_one_array(kind: str, column: Any, values: list[Any]) -> bool:
    """Whether the values are the items of one fixed-size array.

    Values that are all NaN count as an array if they have its length, except in pandas, where NaN marks a missing row.
    """
    is_whole = kind.endswith(f" {len(values)}>") and all(isinstance(value, float) for value in map(to_python, values))
    if is_whole and not _keys.is_a(column, "pandas", "Series"):
        return True
    return any(isinstance(value, int | float) and not _is_missing(value) for value in map(to_python, values))


def _is_flat(values: list[Any]) -> bool:
    """Whether the values are the items of one array. If all are null, they count as one null per row."""
    present = (value for value in map(to_python, values) if value is not None and not _is_missing(value))
    return not values or type(next(present, [])) is not list


def _items(name: str, kind: str, items: list[Any]) -> list[Any]:
    """An array of floats can hold NaN, but not null."""
    return items if kind.startswith("Float") else input_values(name, kind, items)


def _is_missing(value: Any) -> bool:
    return value is getattr(sys.modules.get("pandas"), "NA", None) or bool(value != value)


def _time(name: str, kind: str, value: Any) -> Any:
    """Numbers are refused, because their unit would be a guess."""
    try:
        if isinstance(value, date) or (isinstance(value, str) and not value.lstrip("-").isdigit()):
            return _keys._time(value, kind, name, 0)
    except InvalidInput:
        pass
    raise InvalidInput(
        f"input {name}: {value!r:.60} is not a value of type {kind}; pass a date, datetime or ISO string"
    )
