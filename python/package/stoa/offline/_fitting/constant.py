"""Finds the encoders that give a model no information, by evaluating them on the rows of the fit."""

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from ... import _native
from ..._arrow import record_batch
from ...definitions import OnDemandFeature
from .._training.on_demand import _encode
from .columns import Column, table_text
from .distribution import Distribution

# This many of the longest strings stay within the evaluator's limit on results.
_BATCH_VALUES = 256
_TYPES = {"string": "String", "integer": "Int64", "float": "Float64"}


def is_constant(feature: OnDemandFeature, tables: Mapping[str, Sequence[Any]], column: Column) -> bool:
    """Whether the feature has at most one value other than null. It may use only this column and these tables."""
    entries = [[feature.name, feature.expression]]
    entries += [[f"table:{name}", table_text(values)] for name, values in tables.items()]
    definition, is_known = {"inputs": [], "features": [], "entries": entries}, False
    for found in column.samples():
        if _varies(definition, column, found):
            return False
        is_known = True
    return is_known


def _varies(definition: dict[str, Any], column: Column, found: Distribution) -> bool:
    kind = _TYPES[column.kind]
    results: set[str] = set()
    batches = len(found.values) // _BATCH_VALUES + 1
    for start in range(batches):
        # Each batch spans the whole range of values, so the first usually decides.
        values = pa.array([*found.values[start::batches].tolist(), *[None] * bool(found.nulls)])
        stored = [(column.name, kind, *_encode(values, kind))]
        outputs = record_batch(_native.evaluate(definition, stored, [], [0] * len(values)))[0]
        results.update(map(repr, outputs.drop_null().to_pylist()))
        if len(results) > 1:
            return True
    return False
