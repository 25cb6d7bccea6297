"""On-demand features of training sets. Both engines pass batches of joined rows to the evaluator that reads use."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ... import _native
from ..._arrow import record_batch, type_of
from ..._inputs import input_values
from .join import features_of

# As many as in the largest read, so that the same limits apply.
BATCH_ROWS = 4096


def inputs_of(view: Mapping[str, Any]) -> dict[str, str]:
    """The names and types of a view's request inputs."""
    return dict(view["on_demand"]["inputs"]) if view.get("on_demand") else {}


def outputs_of(view: Mapping[str, Any]) -> dict[str, str]:
    """The names and types of a view's on-demand features."""
    return {one["name"]: one["type"] for one in view["on_demand"]["features"]} if view.get("on_demand") else {}


class Evaluator:
    """It can be pickled for Spark's workers. `keys` and `stored` have the names and types of the columns it needs."""

    def __init__(self, view: Mapping[str, Any], *, keeps_inputs: bool = False) -> None:
        self._definition, features = view["on_demand"], features_of(view)
        self.inputs, self.outputs = inputs_of(view), outputs_of(view)
        self.kept_inputs = self.inputs if keeps_inputs else {}
        self.keys: dict[str, str] = dict(self._definition.get("keys", ()))
        self.stored = {name: features[name].type for one in self._definition["features"] for name in one["stored"]}

    def check_inputs(self, inputs: list[list[Any]], rows: int) -> None:
        """Raises if a read would refuse these results of `request_inputs`."""
        nulls = [(name, kind, *_encode(pa.nulls(rows), kind)) for name, kind in (self.keys | self.stored).items()]
        _native.evaluate(self._definition, nulls, inputs, [0] * rows)

    def evaluate(self, rows: pa.Table, inputs: Sequence[Iterator[Any]]) -> Iterator[pa.Table]:
        """Yields at least one part, with `_row`, the outputs and `kept_inputs`.

        `rows` has `_row`, `_time`, `keys` and `stored`. One value per row is taken from each of the `inputs`.
        """
        columns = self.keys | self.stored
        for name in (name for name, kind in self.keys.items() if kind == "String"):
            # As in reads, an empty key is null.
            keys = rows[name].cast(pa.large_string())
            keys = pc.if_else(pc.equal(keys, ""), pa.scalar(None, keys.type), keys)
            rows = rows.set_column(rows.column_names.index(name), name, keys)
        for start in range(0, max(len(rows), 1), BATCH_ROWS):
            part = rows.slice(start, BATCH_ROWS)
            stored = [(name, kind, *_encode(part[name].combine_chunks(), kind)) for name, kind in columns.items()]
            given = [
                input_values(name, kind, islice(values, len(part)))
                for (name, kind), values in zip(self.inputs.items(), inputs, strict=True)
            ]
            results = _native.evaluate(self._definition, stored, given, part["_time"].to_numpy().tolist())
            computed = pa.table(record_batch(results)).add_column(0, "_row", part["_row"])
            for (name, kind), values in zip(self.kept_inputs.items(), given, strict=False):
                computed = computed.append_column(name, record_batch(_native.input_column(name, kind, values))[0])
            yield computed


def _encode(column: pa.Array, kind: str) -> tuple[bytes, bytes]:
    """The length of each value, or -1 for null, and the values in Stoa's row encoding."""
    lengths, present = np.full(len(column), -1, "<i4"), column.drop_null()
    if not len(present):
        return lengths.tobytes(), b""
    if kind.startswith("Array"):
        data, sizes = _encode_arrays(present, kind[6:-1])
    elif kind == "String":
        values = present.cast(pa.large_binary())
        data, sizes = b"".join(values.to_pylist()), pc.binary_length(values).to_numpy()
    else:
        if kind.startswith("FixedArray"):
            values = present.flatten().cast(pa.float32())
        else:
            values = present.cast(pa.int8() if kind == "Bool" else type_of(kind))
        width = values.type.byte_width
        data = values.buffers()[1].slice(values.offset * width, len(values) * width).to_pybytes()
        sizes = len(data) // len(present)
    lengths[column.is_valid().to_numpy(zero_copy_only=False)] = sizes
    return lengths.tobytes(), data


def _encode_arrays(arrays: pa.Array, item_kind: str) -> tuple[bytes, Any]:
    """The encoded arrays, and the size of each."""
    lengths, data = _encode(arrays.flatten(), item_kind)
    sizes = np.frombuffer(lengths, "<i4")
    if item_kind == "String":
        # Each string follows its length.
        starts = np.repeat(np.cumsum(sizes) - sizes, 4)
        data = np.insert(np.frombuffer(data, np.uint8), starts, np.frombuffer(lengths, np.uint8)).tobytes()
        sizes = sizes + 4
    ends = np.append(0, np.cumsum(sizes))[np.cumsum(pc.list_value_length(arrays).to_numpy())]
    return data, np.diff(ends, prepend=0)
