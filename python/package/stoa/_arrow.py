"""Wraps the extension's buffers in pyarrow tables.

It is imported on first use, so that a service that only needs NumPy does not load pyarrow.
"""

from collections.abc import Iterator
from functools import cache
from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import DTypeLike, NDArray

from . import _native
from ._imports import prepare_conversions
from .errors import InvalidInput

_TIME = pa.timestamp("us", "UTC")


def table(answer: _native.Answer) -> pa.Table:
    names = [name for name, _ in answer.columns()]
    parts = [pa.table(_arrays(buffers), names) for buffers in answer.buffers()]
    # A feature may have been widened between two parts.
    return parts[0] if len(parts) == 1 else pa.concat_tables(parts, promote_options="permissive")


def record_batch(named: _native.NamedBuffers) -> pa.RecordBatch:
    names, buffers = named
    return pa.RecordBatch.from_arrays(_arrays(buffers), names)


def with_details(values: pa.Table, answer: _native.Answer, statuses: dict[str, list[str]]) -> pa.Table:
    groups = {group for _, group in answer.columns()}
    times = {group: pa.array(answer.event_times(group), _TIME) for group in groups}
    ages = {group: pa.array(answer.ages(group), pa.duration("us")) for group in groups}
    columns = {}
    for name, group in answer.columns():
        columns[name], columns[f"{name}.status"] = values[name], pa.array(statuses[name], pa.string())
        columns[f"{name}.event_time"], columns[f"{name}.age"] = times[group], ages[group]
    return pa.table(columns)


def matrix(values: pa.Table, dtype: DTypeLike, missing: float) -> NDArray[Any]:
    if np.dtype(dtype).kind != "f":
        raise InvalidInput(f"dtype must be a float, not {np.dtype(dtype)}; to_arrow() and to_pandas() keep all types")
    blocks = [np.empty((len(values), 0))]
    for name, chunks in zip(values.column_names, values.columns, strict=True):
        column = chunks.combine_chunks()
        absent = column.is_null().to_numpy(zero_copy_only=False)
        blocks.append(np.where(absent[:, None], missing, _numbers(name, column)))
    return np.concatenate(blocks, axis=1, dtype=dtype)


@cache
def type_of(kind: str) -> pa.DataType:
    if kind.startswith("Array<"):
        return pa.list_(type_of(kind.removeprefix("Array<")[:-1]))
    if kind.startswith("FixedArray<"):
        return pa.list_(pa.float32(), int(kind.split(",")[1][:-1]))
    if kind.startswith("Decimal128("):
        return pa.decimal128(38, int(kind.split("(")[1][:-1]))
    return _TIME if kind == "Timestamp" else pa.type_for_alias({"Json": "string", "Date": "date32"}.get(kind, kind))


def _arrays(columns: _native.Buffers) -> list[pa.Array]:
    prepare_conversions()
    rows, kinds, body, spans = columns
    whole = pa.py_buffer(body)
    buffers = iter([whole.slice(start, length) for start, length in spans])
    return [_array(type_of(kind), rows, next(buffers) or None, buffers) for kind in kinds]


def _array(kind: pa.DataType, rows: int, validity: pa.Buffer | None, buffers: Iterator[pa.Buffer]) -> pa.Array:
    own, children = [validity, *(next(buffers) for _ in range(kind.num_buffers - 1))], None
    if kind.num_fields:
        items = int(np.frombuffer(own[-1] or b"", np.int32)[-1]) if pa.types.is_list(kind) else rows * kind.list_size
        children = [_array(kind.value_type, items, None, buffers)]
    return pa.Array.from_buffers(kind, rows, own, children=children)


def _numbers(name: str, column: pa.Array) -> Any:
    kind, width = column.type, 1
    if pa.types.is_fixed_size_list(kind):
        column, width = column.values, kind.list_size
    elif pa.types.is_decimal(kind):
        # Casting a decimal directly does not always give the nearest float, but parsing its string does.
        column = column.cast(pa.string())
    elif not (pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_boolean(kind)):
        raise InvalidInput(f"{name} has non-numeric type {kind}; select numeric columns with to_numpy([...])")
    try:
        return column.cast(pa.float64()).to_numpy(zero_copy_only=False).reshape(-1, width)
    except pa.ArrowInvalid as error:
        raise InvalidInput(f"{name} has a value that does not fit in a float ({error}); use to_pandas()") from None
