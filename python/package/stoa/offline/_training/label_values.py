"""Keys and times of labels, converted as reads and writes convert them."""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from ... import _native
from ..._arrow import type_of
from ..._columns import match
from ..._frames import to_array
from ..._keys import key_type
from ..._values import TIME_TYPES, is_null, to_python, typed
from ...errors import InvalidInput
from .._tables.schema import TIME
from .on_demand import inputs_of, outputs_of

# The years 1 to 9999.
TIME_US_MIN, TIME_US_MAX = -62_135_596_800 * 10**6, 253_402_300_800 * 10**6 - 1


class LabelColumns(dict[str, tuple[str, str]]):
    """For `_time`, `_key_0` and so on: the name of the labels' column, and the type that it must have."""

    inputs: dict[str, str]
    """The labels' column for each input of the view."""
    types: dict[str, str]
    """The types of the time, the keys and the inputs, by the names of their columns."""


def find_columns(names: Sequence[str], view: Mapping[str, Any], time: str) -> LabelColumns:
    if twice := [name for at, name in enumerate(names) if name in names[:at]]:
        raise InvalidInput(f"the labels have the column {twice[0]} twice; rename or drop one")
    found = LabelColumns()
    found.inputs = find_inputs(names, view)
    features = [*(column["name"] for column in view["columns"] if not column.get("hidden")), *outputs_of(view)]
    if taken := [name for name in features if name in names]:
        raise InvalidInput(
            f"the labels and {view['name']} both have a column {', '.join(taken)}; rename or drop it in the labels. "
            f'For a file, use map={{"{taken[0]}": "label_{taken[0]}"}} (--map {taken[0]}=label_{taken[0]})'
        )
    keys = dict(view["keys"])
    found["_time"] = _find(time, names, (), "pass the name of their time column as time"), "Timestamp"
    for at, (name, kind) in enumerate(keys.items()):
        found[f"_key_{at}"] = _find(name, names, keys, f"{view['name']} is read by {', '.join(keys)}"), kind
    found.types = dict([*found.values(), *((found.inputs[name], kind) for name, kind in inputs_of(view).items())])
    return found


def find_inputs(names: Sequence[str], view: Mapping[str, Any]) -> dict[str, str]:
    inputs = inputs_of(view)
    found = {name: column for name in inputs if (column := match(name, names, inputs | dict(view["keys"])))}
    if missing := [name for name in inputs if name not in found]:
        raise InvalidInput(f"the labels have no column {', '.join(missing)}, which {view['name']} takes as input")
    return found


def mapped_names(names: Sequence[str], renamed: Mapping[str, str] | None) -> list[str]:
    """Mapped columns are renamed, so that saved labels can be read without the mapping."""
    new = {_find(column, names, (), f"it cannot be mapped to {name}"): name for column, name in (renamed or {}).items()}
    return [new.get(name, name) for name in names]


def convert(name: str, values: Any, kind: str, first_row: int = 0) -> pa.Array:
    """Any column as an array of a key type, with null for missing values. Errors count rows from `first_row`."""

    def refuse(row: int, why: str) -> InvalidInput:
        return InvalidInput(f"row {first_row + row} of the labels, column {name}: {why}")

    if not len(values):
        return pa.array([], type_of(kind))
    try:
        column = to_array(name, values, key_type(kind))
    except InvalidInput:
        # Values of several types, which a read accepts.
        column = pd.Series(to_python(values), dtype=object)
        missing = np.array([is_null(value) for value in column])
    else:
        missing = column.is_null(nan_is_null=True).to_numpy(zero_copy_only=False)
    if kind != "String":
        missing = missing | _are_empty(column)
    if not missing.any():
        return _convert_present(column, kind, refuse)
    if missing.all():
        return pa.nulls(len(column), type_of(kind))
    rows = np.flatnonzero(~missing)
    keys = _convert_present(column.take(rows), kind, lambda at, why: refuse(int(rows[at]), why))
    return keys.take(pa.array(np.cumsum(~missing) - 1, mask=missing))


def _are_empty(column: Any) -> Any:
    """Which values are empty strings. As in reads, those are null keys."""
    if isinstance(column, pd.Series):
        return np.array([isinstance(value, str) and not value for value in column])
    is_text = pa.types.is_large_string(column.type) or pa.types.is_string(column.type)
    return is_text and pc.equal(column, "").fill_null(False).to_numpy(zero_copy_only=False)


def _convert_present(column: Any, kind: str, refuse: Callable[[int, str], InvalidInput]) -> pa.Array:
    if isinstance(column, pd.Series):
        return _one_by_one(list(column), kind, refuse)
    with suppress(pa.ArrowInvalid):
        if (cast := cast_plainly(column, kind)) is not None:
            return cast
    try:
        encoded = column.dictionary_encode()
    except pa.ArrowNotImplementedError:
        return _one_by_one(column.to_pylist(), kind, refuse)
    distinct = to_python(encoded.dictionary, kind)
    keys = _one_by_one(distinct, kind, lambda at, why: refuse(pc.index(encoded.indices, at).as_py(), why))
    return keys.take(encoded.indices)


def convert_time(name: str, values: Any, first_row: int = 0) -> pa.Array:
    """In microseconds."""
    times = convert(name, values, "Timestamp", first_row).cast(pa.int64())
    if times.null_count:
        row = first_row + pc.index(times.is_null(), True).as_py()
        raise InvalidInput(f"row {row} of the labels, column {name}: the value is missing; fill it in or drop the row")
    if (row := _first_outside(times, TIME_US_MIN, TIME_US_MAX)) >= 0:
        raise InvalidInput(
            f"row {first_row + row} of the labels, column {name}: the time is not in the years 1 to 9999"
        )
    return times


def _find(name: str, names: Sequence[str], taken: Collection[str], fix: str) -> str:
    if (found := match(name, names, taken)) is None:
        raise InvalidInput(f"the labels have no column {name}, only {', '.join(names) or 'none'}; {fix}")
    return found


def cast_plainly(column: pa.Array, kind: str) -> pa.Array | None:
    """The conversions that Arrow does as a read would. It raises `ArrowInvalid` for a value that does not fit."""
    given, wanted = column.type, type_of(kind)
    is_text = pa.types.is_large_string(given)
    if kind == "Timestamp":
        if pa.types.is_timestamp(given) and given.unit == "ns":
            return pa.array(column.cast(pa.int64()).to_numpy() // 1000, TIME)
        if is_text:
            with suppress(pa.ArrowInvalid):
                return column.cast(TIME)
        if pa.types.is_timestamp(given):
            return column.cast(TIME)
        return column.cast(pa.timestamp("us")).cast(TIME) if is_text or pa.types.is_date(given) else None
    if pa.types.is_integer(wanted):
        # Larger floats are not exact, and Arrow would read hexadecimal text.
        is_exact = given == pa.float64() and pc.max(pc.abs(column)).as_py() < 2**53
        is_digits = is_text and pc.all(pc.ascii_is_decimal(column)).as_py()
        return column.cast(wanted) if pa.types.is_integer(given) or is_exact or is_digits else None
    is_same = given == wanted or (kind == "Binary" and pa.types.is_large_binary(given))
    return column.cast(wanted) if is_same or (kind == "String" and (is_text or pa.types.is_integer(given))) else None


def _one_by_one(values: list[Any], kind: str, refuse: Callable[[int, str], InvalidInput]) -> pa.Array:
    if kind in TIME_TYPES:
        values = [typed(value, kind) for value in values]
    keys, why = _native.convert_keys(kind, values)
    if why:
        raise refuse(len(keys), why)
    if kind.startswith("Int"):
        limits = np.iinfo(kind.lower())
        if (at := _first_outside(pa.array(keys, pa.int64()), limits.min, limits.max)) >= 0:
            raise refuse(at, f"{keys[at]} does not fit in {kind}")
    return pa.array(keys, type_of(kind))


def _first_outside(numbers: pa.Array, low: int, high: int) -> int:
    return int(pc.index(pc.or_(pc.less(numbers, low), pc.greater(numbers, high)), True).as_py())
