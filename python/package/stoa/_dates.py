"""Limits dates and timestamps to the years 1 to 9999, so that one value cannot fail the conversion of a whole table."""

from datetime import date, datetime

import pyarrow as pa

from ._imports import importing


def clamped(table: pa.Table) -> pa.Table:
    for at, kind in enumerate(table.schema.types):
        item = kind.value_type if pa.types.is_list(kind) else kind
        if pa.types.is_date32(item) or (pa.types.is_timestamp(item) and item.unit == "us"):
            column = pa.chunked_array([_clamp(chunk) for chunk in table.column(at).chunks], kind)
            table = table.set_column(at, table.field(at), column)
    return table


def _clamp(values: pa.Array) -> pa.Array:
    with importing:
        import pyarrow.compute as pc

    kind = values.type
    if pa.types.is_list(kind):
        children = [_clamp(values.values)]
        return pa.Array.from_buffers(kind, len(values), values.buffers()[:2], offset=values.offset, children=children)
    limits = date if pa.types.is_date32(kind) else datetime
    first, last = pa.scalar(limits.min, kind), pa.scalar(limits.max, kind)
    return pc.if_else(pc.less(values, first), first, pc.if_else(pc.greater(values, last), last, values))
