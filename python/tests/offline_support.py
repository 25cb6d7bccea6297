"""History tables for tests: synthetic ones, and those of the shared cluster."""

from dataclasses import replace

import pyarrow as pa

from stoa.offline._tables.schema import conform, encode_supplied
from stoa.offline._tables.state import State
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table

DAY_US = 86_400 * 10**6


def definition_of(features, keys=None, **more):
    """What `Group.definition` would return for features given as names and types."""
    plain = {"quantized": False, "dropped": False, "default": None}
    return {
        "id": 1,
        "name": "p/g@1",
        "entity": "e",
        "keys": list((keys or {"id": "Int64"}).items()),
        "event_time": "at",
        "ttl_us": None,
        "serve_last": False,
        "late_horizon_us": 7 * DAY_US,
        "schema_version": 1,
        "features": [{"name": name, "type": kind, **plain} for name, kind in features.items()],
    } | more


def create_table(location, definition):
    return Table.create(Storage(location), State("test", definition))


def append(table, rows):
    """Commits dicts as streamed rows. Each has the keys, `_event_time` and the features that it supplies."""
    positions = {feature.name: feature.position for feature in table.spec.features}
    complete = [
        {
            "_supplied": encode_supplied(positions[name] for name in row if name in positions),
            "_deleted": False,
            "_sequence": 0,
            "_arrival_time": row["_event_time"],
            "_order": order,
            "_source": "stream",
        }
        | row
        for order, row in enumerate(rows, table.state.order + 1)
    ]
    writer = table.writer()
    writer.write(pa.Table.from_pylist(complete, table.spec.schema))
    table.commit(replace(table.state, order=table.state.order + len(rows)), writer.close())


def all_rows(table):
    """Every row, by `_order`."""
    parts = [part for file in table.files for part in table.read(file)]
    return pa.concat_tables([conform(pa.table({}), table.spec.schema), *parts]).sort_by("_order")
