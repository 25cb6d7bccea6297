"""Hides erased events from the readers of a history table until the table is rewritten."""

import warnings
from collections.abc import Iterable
from typing import Any

import numpy as np
import pyarrow as pa

from ... import _native
from ..._link import Link
from ...errors import Forbidden, NotFound
from .._tables.row_converter import RowConverter
from .._tables.schema import TIME, GroupSpec
from .._tables.state import State
from .._tables.table import Matcher, Table
from .sweep import ListedKeys, arrival_us


def hide_erased(link: Link, tables: Iterable[Table]) -> None:
    """Sets `Table.hidden`, or warns. With no pending erasure, it costs one request per cluster."""
    sweeps: dict[str, _native.Sweep | None] = {}
    for table in tables:
        try:
            connection = link.for_project(table.spec.name)
        except NotFound:
            connection = link.connection()
        if (cluster := connection.cluster_id()) not in sweeps:
            # Every caller gets a ticket while any table is pending, but only writers learn which.
            new = _native.Sweep(connection)
            sweeps[cluster] = new if new.refresh() else None
        if sweep := sweeps[cluster]:
            table.hidden = _matcher(connection, sweep, table)


def _matcher(connection: _native.Connection, sweep: _native.Sweep, table: Table) -> Matcher | None:
    name, location = table.spec.name, table.storage.uri
    if work := next((one for one in sweep.tables() if one["location"] == location), None):
        if work["is_confirmed"]:
            return ListedKeys(sweep.keys(location), table.state)
        entity = table.spec.definition["entity"]
        cause = (
            f"a pending erasure has its key columns, but did not name {entity}; run `stoa forget --purge --include "
            f"{entity}` if it identifies the same people, or `stoa forget --purge --exclude-history {entity}` if not"
        )
    else:
        status = next((one for one in connection.histories() if one["group"] == name), None)
        if not status or status["may_archive"]:
            return None
        try:
            # Both need a role in the project. Without one this raises, whereas the erasure list would look empty.
            _native.list_loads(connection, name)
            return _BlockedKeys(connection.group(name), table.state)
        except Forbidden:
            cause = (
                f"an erasure is pending, and applying it needs a role in project {name.partition('/')[0]}; ask for the "
                "reader role, or have an administrator run `stoa forget --purge`"
            )
    warnings.warn(f"the history of {name} may include erased values: {cause}. Then repeat this call", stacklevel=5)
    return None


class _BlockedKeys:
    """Matches rows by the whole erasure list, for callers who cannot see which part of it is pending."""

    def __init__(self, group: _native.Group, state: State) -> None:
        spec = GroupSpec(group.definition())
        self._converter, self._state = RowConverter(spec, None, spec, group, {}), state
        self.columns = [*spec.keys, "_event_time", "_arrival_time", "_order"]

    def matches(self, spec: GroupSpec, rows: pa.Table) -> "np.ndarray[Any, Any]":
        # An event that arrived before the erasure is erased even if it is dated later.
        times = np.minimum(rows["_event_time"].cast(pa.int64()).to_numpy(), arrival_us(self._state, rows))
        keys = rows.select([*spec.keys, "_order"]).append_column("_event_time", pa.array(times, TIME))
        return ~np.isin(rows["_order"].to_numpy(), self._converter.without_erased(keys)["_order"].to_numpy())
