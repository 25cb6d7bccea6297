"""The keys of reads, deletes and erasures, as one list per key column."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from ._columns import common_index, flattened, index_of, select
from ._values import STRING_KEY, TIME_TYPES, to_python, typed
from .errors import InvalidInput

_SIMPLE, _UNORDERED = (list, int, str), (set, frozenset, dict)


def indexed_keys(keys: Any, kinds: Mapping[str, str]) -> tuple[list[list[Any]], Any]:
    """The lists, and the pandas index of their rows, if they have one. A single value applies to all rows."""
    index = None
    if type(columns := keys) is not dict or not kinds.keys() <= keys.keys():
        columns, index = select(keys, kinds), index_of(keys)
    lists, rows = [], None
    for name, kind in kinds.items():
        if name not in columns:
            raise InvalidInput(f"the keys have no column {name}; expected {list(kinds)}")
        if type(values := columns[name]) not in _SIMPLE:
            if isinstance(values, np.ndarray):
                values = flattened(values, kind)
            else:
                index = common_index([values], index)
            values = to_python(values, kind)
        if type(values) is list:
            if rows is not None and rows != len(values):
                raise InvalidInput(f"key column {name} has {len(values)} values, but the preceding columns have {rows}")
            rows = len(values)
        elif isinstance(values, _UNORDERED):
            raise InvalidInput(f"keys cannot be a {type(values).__name__}; pass a list, which sets the result order")
        lists.append(values)
    for position, kind in enumerate(kinds.values()):
        if type(lists[position]) is not list:
            lists[position] = [lists[position]] * (1 if rows is None else rows)
        if kind in TIME_TYPES:
            lists[position] = [typed(value, kind) for value in lists[position]]
    return lists, index


def key_lists(keys: Any, kinds: Mapping[str, str]) -> list[list[Any]]:
    return indexed_keys(keys, kinds)[0]


def key_type(kind: str) -> str:
    """The type by which the values of a key column are converted."""
    return STRING_KEY if kind == "String" else kind


def simple_keys(values: list[Any], kind: str) -> list[Any]:
    """The extension calls it for values of another type, and then parses strings. Times are converted already."""
    return values if kind in TIME_TYPES else [typed(value, key_type(kind)) for value in values]
