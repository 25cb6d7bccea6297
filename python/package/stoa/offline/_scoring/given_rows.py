"""The keys and inputs that the caller of a scoring set passes, converted as in a read."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa

from ..._arrow import type_of
from ..._columns import columns_of, common_index, in_memory, index_of, match
from ..._inputs import request_inputs, row_values
from ...errors import InvalidInput
from .._training.label_values import convert
from .._training.on_demand import Evaluator, inputs_of

# They are held in memory, and Spark sends them to every executor.
_ROWS_MAX = 10_000


def given_rows(view: Mapping[str, Any], other_keys: Any, inputs: Any) -> dict[str, pa.Array]:
    """Columns of equal length, by the view's names for its keys and inputs."""
    given, kinds = _key_columns(view, in_memory(other_keys)), inputs_of(view)
    index = common_index(given.values(), index_of(other_keys))
    keys = {name: _key_array(name, given[name], kind) for name, kind in view["keys"] if name in given}
    values = dict(zip(kinds, request_inputs(inputs, kinds, index), strict=True))
    columns = keys | values
    lengths = {len(column): name for name, column in columns.items() if len(column) != 1}
    if len(lengths) > 1:
        sizes = ", ".join(f"{name} has {rows}" for rows, name in lengths.items())
        raise InvalidInput(f"other_keys and inputs differ in length: {sizes}")
    if not 1 <= (rows := next(iter(lengths), 1)) <= _ROWS_MAX:
        raise InvalidInput(
            f"other_keys and inputs have {rows:,} rows; expected 1 to {_ROWS_MAX:,}, because each is combined with "
            "every key. For a list of keys, use training_set"
        )
    if values:
        Evaluator(view).check_inputs(list(values.values()), rows)
    arrays = keys | {name: _input_array(name, column, kinds[name]) for name, column in values.items()}
    return {name: array if len(array) == rows else array.take([0] * rows) for name, array in arrays.items()}


def _key_columns(view: Mapping[str, Any], given: Any) -> dict[str, Any]:
    if given is None:
        return {}
    kinds = dict(view["keys"])
    if (named := columns_of(given)) is None:
        raise InvalidInput("other_keys must name its columns; pass a dict, or a pandas, polars or Arrow frame")
    columns = dict(named)
    found = {name: column for name in kinds if (column := match(name, columns, kinds))}
    # A frame can have other columns. In a dict, they are mistakes that would change which keys are listed.
    unknown = [name for name in columns if name not in found.values()]
    if unknown and (isinstance(given, Mapping) or not found):
        raise InvalidInput(f"other_keys has {unknown[0]}, but {view['name']} is read by {', '.join(kinds)}")
    return {name: columns[column] for name, column in found.items()}


def _key_array(name: str, values: Any, kind: str) -> pa.Array:
    try:
        return convert(name, row_values(values, kind), kind)
    except InvalidInput as error:
        raise InvalidInput(str(error).replace("of the labels", "of other_keys", 1)) from None


def _input_array(name: str, values: list[Any], kind: str) -> pa.Array:
    """Strings that stand for values of another type stay strings, which the evaluator parses."""
    if kind in ("String", "Json") or not any(isinstance(value, str) for value in values):
        with suppress(pa.ArrowException):
            return pa.array(values, type_of(kind))
    try:
        return pa.array(values)
    except pa.ArrowException:
        raise InvalidInput(f"input {name} has values of several types; pass all of them as {kind}") from None
