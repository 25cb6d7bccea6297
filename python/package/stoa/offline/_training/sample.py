"""Random keys of a feature group, from the online store and from its history."""

import random
from contextlib import suppress

import pyarrow as pa

from ..._arrow import record_batch
from ..._link import Link
from ...errors import Forbidden
from .._tables.schema import conform
from .._tables.table import Table

_SCAN_POINTS = 64
_FILES_MAX = 16


def sample_keys(link: Link, table: Table, count: int) -> pa.Table:
    """Up to `count` distinct keys. Each side can lack keys of the other, so half come from each."""
    schema = pa.schema(map(table.spec.schema.field, table.spec.keys))
    online, archived = [schema.empty_table()], [schema.empty_table()]
    # Listing keys needs more permissions than reading them.
    with suppress(Forbidden):
        scan = link.for_project(table.spec.name).scan(table.spec.name, None)
        for point in range(_SCAN_POINTS):
            scan.skip_to((point << 64) // _SCAN_POINTS)
            if (page := scan.peek()) is not None:
                online.append(conform(pa.Table.from_batches([record_batch(page)]), schema))
                scan.advance()
    files = random.sample(table.files, min(len(table.files), _FILES_MAX))
    archived += [_pick(part, count) for part in table.read_all(files, schema.names)]
    live, past = (_pick(_distinct(pa.concat_tables(side)), count) for side in (online, archived))
    half = (count + 1) // 2
    return _distinct(pa.concat_tables([live.slice(0, half), past, live.slice(half)])).slice(0, count)


def _pick(rows: pa.Table, count: int) -> pa.Table:
    return rows.take(pa.array(random.sample(range(len(rows)), min(count, len(rows))), pa.int64()))


def _distinct(rows: pa.Table) -> pa.Table:
    """Keeps the order of first occurrences."""
    numbered = rows.append_column("_at", pa.array(range(len(rows)), pa.int64()))
    return numbered.group_by(rows.column_names).aggregate([("_at", "min")]).sort_by("_at_min").select(rows.column_names)
