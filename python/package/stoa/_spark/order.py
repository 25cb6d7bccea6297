"""Refuses a DataFrame in which nothing orders the different rows of a key.

The rules and messages are those of other frames, in connectors/files/src/source/order.rs.
"""

import pickle
from collections.abc import Iterator
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from .. import _native
from .._load_job import LoadToken
from .._write import WriteOptions, arguments_of, report_of, to_batch
from ..errors import InvalidInput
from . import shuffle
from .columns import Columns
from .credentials import Credentials
from .tasks import collect, task_errors


def order_refusal(
    group: _native.Group, token: LoadToken, names: list[str], columns: Columns, pieces: Any
) -> InvalidInput | None:
    """Runs a job over the cached `pieces`, unless event times or aggregates make any rows valid."""
    if group.event_time() or group.has_aggregates():
        return None
    if refusal := _refusal(group, pa.table([pa.nulls(1)] * len(names), names), token.options):
        return refusal
    # All rows of a key are in one bucket.
    buckets = pieces.where(f"bucket != {shuffle.RESULTS}").repartition("bucket").sortWithinPartitions("position")
    task = partial(_order_task, Credentials(token.link.settings), token.group, token.options, columns.exact_keys())
    refusals: list[InvalidInput] = collect(buckets.mapInArrow(task, shuffle.SCHEMA))
    return refusals[0] if refusals else None


def _order_task(
    credentials: Credentials, name: str, options: WriteOptions, keys: list[int], pieces: Iterator[pa.RecordBatch]
) -> Iterator[pa.RecordBatch]:
    suspects = (_with_repeated_keys(pa.concat_tables(runs), keys) for runs in shuffle.unpack(pieces).values())
    for rows in filter(len, suspects):
        with task_errors(), credentials.connect() as link:
            if refusal := _refusal(link.for_project(name).group(name), shuffle.without_ranks(rows), options):
                # Spark would retry a task that fails.
                yield shuffle.Packer(0).result(pickle.dumps(refusal))
                return


def _with_repeated_keys(rows: pa.Table, keys: list[int]) -> pa.Table:
    """The rows that share the columns at these positions with another row."""
    if not keys:
        return rows
    names = [f"key_{at}" for at in keys]
    numbered = pa.table([*(rows.column(at) for at in keys), pa.array(np.arange(len(rows)))], [*names, "row"])
    numbers = numbered.group_by(names).aggregate([("row", "list")])["row_list"]
    return rows.take(pc.list_flatten(numbers.filter(pc.greater(pc.list_value_length(numbers), 1))))


def _refusal(group: _native.Group, rows: pa.Table, options: WriteOptions) -> InvalidInput | None:
    arguments = arguments_of(options) | {"dry_run": False, "on_bad": "skip"}
    try:
        report_of(_native.convert_frame(group, to_batch(group, rows, options), arguments, _ignore, _ignore), {})
    except InvalidInput as refusal:
        return refusal
    return None


def _ignore(*_: object) -> None:
    pass
