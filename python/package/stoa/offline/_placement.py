"""Which table under a destination belongs to a feature group."""

import re
from collections.abc import Mapping
from dataclasses import replace
from itertools import count
from typing import Any

from .._link import Link
from ..errors import Conflict, NotFound
from ._archiver import Options, log
from ._schema import GroupSpec
from ._state import HistoryGap, State
from ._storage import Storage
from ._table import CommitConflict, Table


def table_for(link: Link, options: Options, status: Mapping[str, Any]) -> Table:
    """Opens, creates or adopts the table. Tables of earlier feature groups with this name are left alone."""
    connection, name = link.connection(), status["group"]
    cluster, spec = connection.cluster_id(), GroupSpec(connection.group(name).definition())
    if spec.id != status["group_id"]:
        raise NotFound(f"{name} was recreated")
    earlier, stem = None, name.replace("@", "_v")
    # The tables before the reported one may have been deleted.
    reported = re.search(rf"/{re.escape(stem)}\.(\d+)$", status["location"])
    for number in count(int(reported[1]) if reported else 1):
        storage = Storage(options.to).child(stem + (f".{number}" if number > 1 else ""))
        try:
            table = Table(storage)
        except NotFound:
            break
        if (table.state.cluster, table.spec.id) == (cluster, spec.id):
            if table.state.position is None and storage.uri != status["location"] and name not in options.adopt:
                _check_not_elsewhere(storage, status)
            if name in options.adopt and not any(gap.cause == "adopted" for gap in table.state.gaps):
                log.warning("%s: --adopt has no effect, because it already has the table %s", name, storage)
            return table
        earlier = table
    if earlier and name in options.adopt:
        return _adopt(earlier, cluster, spec, connection.now_us())
    if name not in options.adopt:
        _check_not_elsewhere(storage, status)
    table = Table.create(storage, State(cluster, spec.definition))
    if (table.state.cluster, table.spec.id) != (cluster, spec.id):
        raise CommitConflict(f"another archiver created {storage}")
    return table


def _check_not_elsewhere(storage: Storage, status: Mapping[str, Any]) -> None:
    """A second table would lack everything that the first one has acknowledged."""
    if location := status["location"]:
        found = "which is missing; restore it" if location == storage.uri else f"so copy that table to {storage}"
        raise Conflict(f"its history is at {location}, {found}, or start a new table with --adopt {status['group']}")


def _adopt(table: Table, cluster: str, spec: GroupSpec, now_us: int) -> Table:
    old, new = ([(one.name, one.stored_type) for one in of.features] for of in (table.spec, spec))
    if list(table.spec.keys.items()) != list(spec.keys.items()) or old != new[: len(old)]:
        raise Conflict(
            f"cannot adopt {table.storage}: the feature group needs the same keys, and must start with the same "
            f"features ({', '.join(name for name, _ in old)})"
        )
    state = table.state
    gap = HistoryGap("adopted", state.complete_us, now_us)
    table.commit(replace(state, cluster=cluster, group=spec.definition, position=None, gaps=(*state.gaps, gap)))
    return table
