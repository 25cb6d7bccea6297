"""Request inputs of on-demand features, and predictions. Reads, logs and training sets convert them with this code."""

from collections.abc import Iterable, Mapping
from typing import Any

from . import _native
from ._columns import common_index, flattened, index_of, select
from ._imports import importing
from ._values import TIME_TYPES, is_null, item_type, to_python, typed
from .errors import InvalidInput

# Values of these classes need no conversion.
_OWN_CLASS = {"Bool": bool, "Int64": int, "Int32": int, "Float64": float, "Float32": float, "String": str}


def request_inputs(given: Any, kinds: Mapping[str, str], index: Any) -> list[list[Any]]:
    """One list per input, with a value for each row or a single value for all rows. `index` is that of the keys."""
    if not kinds:
        if given is None or (isinstance(given, Mapping) and not given):
            return []
        raise InvalidInput("the view takes no inputs")
    if type(columns := given) is not dict or not kinds.keys() <= given.keys():
        columns = {} if given is None else select(given, kinds)
    lists, is_frame = [], type(given) is not dict and not isinstance(given, Mapping)
    for name, kind in kinds.items():
        if name not in columns:
            raise InvalidInput(f"input {name} is missing; pass inputs= with {', '.join(kinds)}")
        column = columns[name]
        # The column of a frame has a value per row, which can be an array as JSON text.
        values = to_python(column, kind) if is_frame else row_values(column, kind)
        if len(values) > 1:
            index = common_index([given, column], index)
        lists.append(input_values(name, kind, values))
    return lists


def row_values(column: Any, kind: str) -> list[Any]:
    """The value of each row, or a single value for all rows."""
    if type(column) in (float, int, str):
        return [column]
    values = to_python(flattened(column, kind), kind)
    return values if type(values) is list and not _is_one_array(column, values, kind) else [values]


def input_values(name: str, kind: str, values: Iterable[Any]) -> list[Any]:
    """Converts values for the extension. NaN becomes None, because pandas cannot tell them apart."""
    own_class = _OWN_CLASS.get(kind)
    try:
        if kind == "Json":
            with importing:
                from ._json import document

            return [document(value) for value in values]
        converted = [value if type(value) is own_class else typed(value, kind) for value in values]
        if kind in TIME_TYPES:
            return _parse_times(converted, kind)
        if own_class is None and item_type(kind) in TIME_TYPES:
            return [_parse_times(items, item_type(kind)) if type(items) is list else items for items in converted]
    except ValueError as error:
        raise InvalidInput(f"input {name}: {error}") from None
    return [None if value != value else value for value in converted] if own_class is float else converted


def _is_one_array(column: Any, values: list[Any], kind: str) -> bool:
    """Whether the values are the items of one array.

    If all are null, they count as one null per row. Only as many NaN as a fixed-size array has count as that array,
    except in pandas, where NaN marks a missing row.
    """
    if "Array" not in kind:
        return False
    is_fixed = kind.startswith("FixedArray")
    for value in values:
        if type(value) is float and value == value:
            return True
        if not is_null(value):
            # Strings in place of fixed-size arrays are JSON text.
            return not isinstance(to_python(value), (list, set, frozenset, str) if is_fixed else (list, set, frozenset))
    if is_fixed:
        return kind.endswith(f" {len(values)}>") and None not in map(to_python, values) and index_of(column) is None
    return not values


def _parse_times(values: list[Any], kind: str) -> list[Any]:
    """Parses the strings and numbers that `typed` has left, as those of a key column."""
    if unparsed := [row for row, value in enumerate(values) if value is not None and type(value) is not int]:
        rows = [row for row in unparsed if values[row] != ""]
        times, why = _native.convert_keys(kind, [values[row] for row in rows])
        if why:
            raise ValueError(why)
        for row, time in zip(rows, times, strict=True):
            values[row] = time
    return values
